//! When a host repeats a warning about space, and how it names the largest groups.

use std::cmp::Reverse;

use raft_core::collections::sort_by_key;
use raft_core::{GroupId, Span, Time};

/// The pause between two warnings of one shortage.
const REMINDER: Span = Span::from_millis(600_000);
/// The pause before a warning of another shortage. The space may cross its threshold with each snapshot.
const PAUSE: Span = Span::from_millis(60_000);
/// The number of groups that a warning names.
const NAMED_MAX: usize = 3;

/// The state of one kind of warning.
#[derive(Debug, Default)]
pub(super) struct Warning {
    logged: Option<Time>,
    /// Whether there was enough space at some time since.
    has_recovered: bool,
}

impl Warning {
    /// Takes a measurement, and returns whether to log the warning now.
    pub(super) fn is_due(&mut self, now: Time, is_short: bool) -> bool {
        if !is_short {
            self.has_recovered = true;
            return false;
        }
        let pause = if self.has_recovered { PAUSE } else { REMINDER };
        let is_due = self.logged.is_none_or(|logged| logged + pause <= now);
        if is_due {
            self.logged = Some(now);
            self.has_recovered = false;
        }
        is_due
    }
}

/// Names the groups with the most bytes, the largest first.
pub(super) fn largest(groups: impl Iterator<Item = (GroupId, u64)>) -> String {
    let mut groups: Vec<(GroupId, u64)> = groups.collect();
    sort_by_key(&mut groups, |(_, bytes)| Reverse(*bytes));
    let named = groups.iter().take(NAMED_MAX);
    let named = named.map(|(group, bytes)| format!("group {group} with {bytes} bytes"));
    named.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which a warning is logged, with a measurement in each.
    fn logged(seconds: u64, is_short: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut warning = Warning::default();
        let at = |second| Time(0) + Span::from_millis(1_000 * second);
        let is_due = |second: &u64| warning.is_due(at(*second), is_short(*second));
        (0..seconds).filter(is_due).collect()
    }

    #[test]
    fn a_warning_is_rare_even_if_the_shortage_comes_and_goes() {
        assert_eq!(logged(1_300, |second| second >= 5), [5, 605, 1_205]);
        assert_eq!(logged(150, |second| second % 2 == 0), [0, 60, 120]);
        assert_eq!(logged(700, |second| second != 9), [0, 60, 660]);
    }

    #[test]
    fn the_three_largest_groups_are_named() {
        let groups = [(1, 5), (2, 70), (3, 0), (4, 9)];
        let named = largest(
            groups
                .map(|(group, bytes)| (GroupId(group), bytes))
                .into_iter(),
        );
        let expected = "group 2 with 70 bytes, group 4 with 9 bytes, group 1 with 5 bytes";
        assert_eq!(named, expected);
    }
}
