//! Random walks, for spaces that are too large for an exhaustive search.
//!
//! Invariant: the bounds and the seed determine a walk completely, so it can be repeated.

use std::collections::BTreeSet;

use super::bounds::Bounds;
use super::catalogue::Catalogue;
use super::situation::{Move, Situation, Walker};
use super::{Counterexample, Explored, Progress, Sometimes};
use crate::draw::Draw;

/// Number of steps after which a walk continues from another state.
const STRETCH: u64 = 100;
/// Weight of steps that consume no bound, relative to those that do. Otherwise walks would use up all bounds at
/// their beginning.
const FREE: u64 = 8;

/// A visited state, with the step that led to it and the index of the state before.
struct Place {
    situation: Situation,
    from: Option<(usize, Move)>,
    depth: u64,
}

/// Takes `steps` random steps within the bounds, and checks every possible successor of each state. From time to
/// time the walk continues from an earlier state with a new shape: the leader, the order of terms, and the
/// length of logs with their durable and committed parts.
///
/// The result is never complete, and a counterexample need not have the fewest steps.
///
/// ```
/// use raft_sim::checks::explore::{Bounds, wander};
///
/// let found = wander(&Bounds::WIDEST, 17, 200);
/// assert!(found.counterexample.is_none() && found.sometimes.committed > 0);
/// ```
///
/// # Panics
///
/// If a bound is out of range.
pub fn wander(bounds: &Bounds, seed: u64, steps: u64) -> Explored {
    bounds.check();
    let catalogue = Catalogue::new(bounds.nodes);
    let mut walker = Walker::new(bounds, &catalogue);
    let mut places = vec![Place {
        situation: Situation::first(bounds.nodes, &catalogue),
        from: None,
        depth: 0,
    }];
    let mut draw = Draw::new(seed, 0);
    let mut prints = BTreeSet::new();
    let mut shapes = BTreeSet::new();
    let mut corners = vec![0];
    let mut progress = Progress::default();
    let mut sometimes = Sometimes::default();
    let mut here = 0;
    let mut broken = None;
    for step in 1..=steps {
        let from = &places[here].situation;
        let mut chosen = None;
        let mut weights = 0;
        walker.keep(from);
        walker.follow(from, |_, step, what| {
            progress.generated += 1;
            match what {
                Ok((print, to, happened)) => {
                    let weight = if to.spent == from.spent { FREE } else { 1 };
                    weights += weight;
                    if draw.below(weights) < weight {
                        chosen = Some((step, print, to.clone(), happened));
                    }
                }
                Err(violation) => broken = Some((step, violation)),
            }
        });
        if broken.is_some() {
            break;
        }
        let goes_on = !step.is_multiple_of(STRETCH);
        if let Some((step, print, situation, happened)) = chosen.filter(|_| goes_on) {
            sometimes.add(happened);
            progress.distinct += u64::from(prints.insert(print));
            let is_new = shapes.insert(walker.shape_of(&situation));
            let depth = places[here].depth + 1;
            progress.depth = progress.depth.max(depth);
            places.push(Place {
                situation,
                from: Some((here, step)),
                depth,
            });
            here = places.len() - 1;
            if is_new {
                corners.push(here);
            }
        } else {
            here = draw.pick(&corners);
        }
    }
    let broken = broken.map(|(step, violation)| (way_to(&places, here, step), violation));
    Explored {
        progress,
        is_closed: false,
        locals: catalogue.names_aside(walker.reached()),
        steps: catalogue.steps(),
        sometimes,
        counterexample: broken
            .map(|(way, violation)| Counterexample::new(&mut walker, &way, violation)),
    }
}

/// Returns all steps up to `last`, which was taken from the state at index `at`.
fn way_to(places: &[Place], mut at: usize, last: Move) -> Vec<(Situation, Move)> {
    let mut way = vec![(places[at].situation.clone(), last)];
    while let Some((from, step)) = places[at].from {
        way.push((places[from].situation.clone(), step));
        at = from;
    }
    way.reverse();
    way
}
