//! Breadth-first search, which finds a violation with the fewest steps.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use super::bounds::Bounds;
use super::catalogue::Catalogue;
use super::course::Course;
use super::situation::{Move, Situation, Walker};
use super::story::Story;
use super::table::Table;
use super::{Counterexample, Explored, Limits, Progress, Sometimes};
use crate::judge::Violation;

/// Number of tables of fingerprints, to reduce lock contention.
const TABLES: usize = 256;
/// Approximate size of the blocks of states that threads process, in words.
const BLOCK_WORDS: usize = 1 << 16;

/// Fingerprints of all known states, each with the fingerprint of its predecessor.
struct Known(Vec<Mutex<Table>>);

impl Known {
    fn table(&self, print: u64) -> MutexGuard<'_, Table> {
        let table = &self.0[usize::try_from(print).unwrap_or(usize::MAX) % TABLES];
        table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a state. Returns false if it is known.
    fn add(&self, print: u64, from: u64) -> bool {
        self.table(print).insert(print, from)
    }

    /// Returns the path from the initial state to a state.
    fn way_to(&self, print: u64) -> Vec<u64> {
        let from = |print: &u64| self.table(*print).get(*print).filter(|from| *from != 0);
        let mut way: Vec<u64> = std::iter::successors(Some(print), from).collect();
        way.reverse();
        way
    }
}

/// A violation, with the fingerprint of the state and the step that led to it.
type Broken = (u64, Move, Violation);

/// Results of one thread in one layer.
#[derive(Default)]
struct Found {
    blocks: Vec<Vec<u32>>,
    distinct: u64,
    generated: u64,
    sometimes: Sometimes,
    broken: Option<Broken>,
}

/// Processes blocks of a layer, the states with the same distance from the initial one, until none is left. `next` is
/// the first block that no thread has taken.
fn work(walker: &mut Walker<'_>, known: &Known, layer: &[Vec<u32>], next: &AtomicUsize) -> Found {
    let mut found = Found::default();
    let mut from = Situation::default();
    let mut block = Vec::new();
    let nodes = usize::from(walker.bounds.nodes);
    while let Some(words) = layer.get(next.fetch_add(1, Ordering::Relaxed)) {
        let mut place = 0;
        while place < words.len() {
            place += from.take(nodes, &words[place..]);
            walker.keep(&from);
            walker.follow(&from, |own, step, what| {
                found.generated += 1;
                match what {
                    Ok((print, to, sometimes)) => {
                        found.sometimes.add(sometimes);
                        if known.add(print, own) {
                            found.distinct += 1;
                            to.put(nodes, &mut block);
                        }
                    }
                    Err(violation) => first(&mut found.broken, (own, step, violation)),
                }
            });
            if block.len() > BLOCK_WORDS {
                found.blocks.push(std::mem::take(&mut block));
            }
        }
    }
    if !block.is_empty() {
        found.blocks.push(block);
    }
    found
}

/// Keeps the smaller of two violations, so that the result does not depend on the timing of threads.
fn first(kept: &mut Option<Broken>, other: Broken) {
    let order = |broken: &Broken| (broken.0, broken.2.invariant);
    if kept.as_ref().is_none_or(|kept| order(&other) < order(kept)) {
        *kept = Some(other);
    }
}

/// Explores all states within the bounds. Calls `tell` after each layer of the search.
///
/// # Panics
///
/// If a bound is out of range.
pub fn explore(bounds: &Bounds, limits: Limits, mut tell: impl FnMut(Progress)) -> Explored {
    bounds.check();
    let catalogue = Catalogue::new(bounds.nodes);
    let known = Known((0..TABLES).map(|_| Mutex::new(Table::new())).collect());
    let start = Situation::first(bounds.nodes, &catalogue);
    let mut blocks = vec![Vec::new()];
    start.put(bounds.nodes.into(), &mut blocks[0]);
    let walkers = (0..limits.threads.max(1)).map(|_| Walker::new(bounds, &catalogue));
    let mut walkers: Vec<Walker<'_>> = walkers.collect();
    known.add(walkers[0].print_of(&start), 0);
    let mut progress = Progress::default();
    let mut sometimes = Sometimes::default();
    let mut broken = None;
    while !blocks.is_empty() && broken.is_none() && progress.distinct < limits.situations {
        let next = AtomicUsize::new(0);
        let ended: Vec<_> = thread::scope(|scope| {
            let spawn = |walker| scope.spawn(|| work(walker, &known, &blocks, &next));
            let threads: Vec<_> = walkers.iter_mut().map(spawn).collect();
            threads.into_iter().map(|thread| thread.join()).collect()
        });
        blocks = Vec::new();
        for found in ended {
            let found = found.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            blocks.extend(found.blocks);
            progress.distinct += found.distinct;
            progress.generated += found.generated;
            sometimes.add(found.sometimes);
            if let Some(other) = found.broken {
                first(&mut broken, other);
            }
        }
        // The initial state counts with the first layer.
        progress.distinct += u64::from(progress.depth == 0);
        progress.depth += 1;
        tell(progress);
    }
    Explored {
        progress,
        is_closed: blocks.is_empty() && broken.is_none(),
        locals: catalogue.names_aside(walkers.iter().flat_map(Walker::reached)),
        steps: catalogue.steps(),
        sometimes,
        counterexample: broken.map(|broken| tell_course(&mut walkers[0], &known, start, broken)),
    }
}

/// Repeats the steps to a violation and records them.
fn tell_course(
    walker: &mut Walker<'_>,
    known: &Known,
    start: Situation,
    (from, last, violation): Broken,
) -> Counterexample {
    let way = known.way_to(from);
    let mut course = Vec::new();
    let mut here = start;
    for wanted in &way[1..] {
        let mut next = None;
        walker.follow(&here, |_, step, what| {
            if let Some((_, to, _)) = what.ok().filter(|(print, ..)| print == wanted) {
                next.get_or_insert_with(|| (step, to.clone()));
            }
        });
        let Some((step, to)) = next else {
            break;
        };
        course.push((here, step));
        here = to;
    }
    // The path may have been found with renamed nodes, so search for the step again.
    let mut end = None;
    walker.follow(&here, |_, step, what| {
        if what.is_err_and(|other| other.invariant == violation.invariant) {
            end.get_or_insert(step);
        }
    });
    course.push((here, end.unwrap_or(last)));
    Counterexample::new(walker, &course, violation)
}

impl Counterexample {
    /// Creates a counterexample from its steps, each with the state before it.
    pub(super) fn new(
        walker: &mut Walker<'_>,
        steps: &[(Situation, Move)],
        violation: Violation,
    ) -> Self {
        let mut story = Story::default();
        let mut course = Course::new(walker.bounds.nodes);
        for (here, step) in steps {
            story.tell(walker, here, *step);
            course.tell(walker, here, *step);
        }
        Self {
            steps: steps.len() as u64,
            violation,
            trace: story.trace,
            schedule: course.schedule,
        }
    }
}
