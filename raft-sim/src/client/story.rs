//! Chooses the calls that the story of a shrunk failure shows.
//!
//! The client makes its calls whatever the shrinker does. Most of them repeat others, and have
//! nothing to do with the call faults that are left.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::Time;

/// A story with so few calls shows all of them.
const FEW_CALLS: usize = 4;

/// The lines of a site in a story.
#[derive(Default)]
pub(super) struct Story {
    pub(super) calls: Vec<ToldCall>,
    pub(super) others: Vec<(Time, String)>,
}

pub(super) struct ToldCall {
    pub(super) at: Time,
    pub(super) client: usize,
    /// The request and its result. Calls of a client are alike if these differ only in numbers.
    pub(super) summary: String,
    /// The end of its call fault, if it has one. A call that breaks an invariant counts as having one.
    pub(super) disturbs_until: Option<Time>,
    pub(super) line: String,
}

impl Story {
    /// Removes the calls that do not matter, and returns their number. These stay:
    ///
    /// - each call with a fault, and the next one of its client;
    /// - of calls that are alike, the last one, and the first one during each call fault;
    /// - also their very first one, if the failure needs no call fault.
    pub(super) fn shorten(&mut self) -> usize {
        let calls = &self.calls;
        if calls.len() <= FEW_CALLS {
            return 0;
        }
        let mut periods = Vec::new();
        let mut kept = BTreeSet::new();
        let mut alike = BTreeMap::<_, Vec<usize>>::new();
        for (place, call) in calls.iter().enumerate() {
            let key = (call.client, without_numbers(&call.summary));
            alike.entry(key).or_default().push(place);
            if let Some(until) = call.disturbs_until {
                periods.push(call.at..=until);
                let mut own =
                    (place..calls.len()).filter(|next| calls[*next].client == call.client);
                kept.extend([own.next(), own.next()].into_iter().flatten());
            }
        }
        if periods.is_empty() {
            periods.push(Time(0)..=Time(u64::MAX));
        }
        for places in alike.values() {
            kept.extend(places.last());
            for period in &periods {
                kept.extend(
                    places
                        .iter()
                        .find(|place| period.contains(&calls[**place].at)),
                );
            }
        }
        let removed = calls.len() - kept.len();
        let mut places = 0..;
        self.calls
            .retain(|_| places.next().is_some_and(|place| kept.contains(&place)));
        removed
    }

    pub(super) fn lines(self) -> impl Iterator<Item = (Time, String)> {
        let calls = self.calls.into_iter().map(|call| (call.at, call.line));
        calls.chain(self.others)
    }
}

/// Removes the numbers from a text, apart from 0, which often stands for a refusal.
fn without_numbers(text: &str) -> String {
    let parts = text
        .as_bytes()
        .chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
    let kept = parts.filter(|part| *part == b"0" || !part[0].is_ascii_digit());
    String::from_utf8_lossy(&Vec::from_iter(kept).concat()).into_owned()
}
