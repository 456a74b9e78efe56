//! Comparison of the replicas' states while they run.
//!
//! The leader regularly names the last entry of its log. Each replica freezes its state right after that entry, hashes it
//! in parallel, and sends the hash to all members. So each of them learns whose state differs, if one does.
//!
//! Nothing is logged. A replica that is down, misses a message or has passed the entry is left out this time, and members
//! with earlier programs ignore the messages.
//!
//! Invariant: only states after the same entry and in the same encoding are compared, so replicas with equal states never
//! cause an alert.

mod initial_mark;
pub(super) mod initial_state;
mod stored_verdict;
mod wrong_state;

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use crate::action::{Action, Alert};
use crate::collections::VecMap;
use crate::membership::change::Laggards;
use crate::membership::configuration::Configuration;
use crate::message::{Body, Session};
use crate::primitives::{Boot, ClusterId, Index, Member, NodeId, Span, Time};
use crate::quorum::Tally;

use super::apply::frozen::{FrozenState, StateHash};
use super::{Output, Replica, StateMachine};

/// The number of comparisons whose hashes are kept, because some replicas are slower than others.
const ROUNDS_MAX: usize = 4;
/// A leader waits this many times as long as it took to hash its state, so hashing takes at most 1 % of a processor.
const PAUSE: u64 = 100;
/// The early comparisons for a member whose state is not known. They are limited, because the member may never take part.
const EARLY_COMPARISONS_MAX: u8 = 3;

/// Members whose states differ, although they applied the same entries.
///
/// It is printed as a sentence without an end.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Divergence {
    /// The entry after which the states were compared.
    pub index: Index,
    /// The last entry after which they were equal, as far as this replica knows. All states begin equal, so it is 0 at
    /// first. The cause is an entry between the two, or damage since.
    pub equal: Index,
    /// The members whose states differ from that of the majority, or all of them if no state has a majority.
    pub differ: Vec<Member>,
    /// The members with the state of a majority of the voters, if there is one. The others are then wrong.
    pub majority: Vec<Member>,
}

/// The finding that a member's state is wrong. It lasts until that state is replaced or found equal.
#[derive(Clone, Debug)]
pub(super) struct Verdict {
    pub(super) divergence: Divergence,
    /// The boot of the member that was reminded last.
    pub(super) boot: Boot,
    /// When to remind the member again; if it is this replica, when to ask for a comparison again.
    pub(super) again: Time,
    /// The number of pre-votes of that boot that were ignored.
    pub(super) ignored_pre_votes: u8,
}

fn nodes_of(members: &[Member]) -> Option<Laggards> {
    let nodes: Vec<NodeId> = members.iter().map(|member| member.node).collect();
    Laggards::new(&nodes)
}

/// Formats members as `node 3` or `nodes 1 and 2`.
fn names(members: &[Member]) -> String {
    nodes_of(members).map_or_else(String::new, |nodes| nodes.to_string())
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index = self.index;
        let equal = self.equal;
        let differ = names(&self.differ);
        if self.majority.is_empty() || self.differ.len() > 1 {
            write!(f, "after entry {index}, the states of {differ} differ")?;
        } else {
            write!(f, "after entry {index}, the state of {differ} differs")?;
        }
        if !self.majority.is_empty() {
            write!(f, " from that of {}", names(&self.majority))?;
        }
        if equal == index {
            f.write_str("; an earlier comparison after the same entry found no difference")
        } else if equal > Index(0) {
            write!(f, "; after entry {equal}, they were equal")
        } else {
            Ok(())
        }
    }
}

/// The comparisons in which a replica takes part.
#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    interval: Span,
    /// The encoding of this replica's images.
    encoding: u32,
    /// When this replica begins the next comparison if it leads.
    due: Time,
    /// The end of the pause after the last hash, before which no comparison begins early.
    rested: Time,
    /// The entry that the leader named, until the state machine is at hand.
    wanted: Option<Index>,
    /// The entry after which the state is being hashed, and since when.
    hashing: Option<(Index, Time)>,
    /// The hashes after each entry.
    rounds: VecMap<Index, VecMap<Member, u64>>,
    /// The entry after which hashes differ while others are missing, and how long to wait for these.
    open: Option<(Index, Time)>,
    /// The last entry after which each member's state was equal to that of others.
    equal: VecMap<Member, Index>,
    /// For members without such an entry: the number of early comparisons, and the earliest time of another.
    early: VecMap<Member, (u8, Time)>,
    divergence: Option<Divergence>,
    pub(super) verdicts: VecMap<Member, Verdict>,
    /// Whether the verdict about this replica is from before its start, and no comparison has confirmed it since.
    is_recalled: bool,
    /// The end of the last snapshot that replaced this replica's state. Comparisons before it concern the old state.
    replaced: Index,
}

impl Comparison {
    fn new(interval: Span, encoding: u32, due: Time) -> Self {
        Self {
            interval,
            encoding,
            due,
            ..Self::default()
        }
    }

    /// Returns the time of the next work without an input.
    pub(super) fn next_deadline(&self, leads: bool) -> Option<Time> {
        let begins = leads && self.hashing.is_none();
        let begins = begins.then_some(self.due);
        begins.into_iter().chain(self.open.map(|open| open.1)).min()
    }

    /// Returns when to remind another member of its verdict. An idle group has no other timer that would repeat a lost reminder.
    pub(super) fn next_reminder(&self, own: Member) -> Option<Time> {
        let others = self.verdicts.iter().filter(|(member, _)| **member != own);
        others.map(|(_, verdict)| verdict.again).min()
    }

    /// Begins the next comparison as early as the cost of hashing allows.
    pub(super) fn hasten(&mut self) {
        self.due = self.due.min(self.rested);
    }

    /// Hastens a comparison if nothing is known of the state of a member that has answered this leader. A restart of all members
    /// may have erased a verdict about it.
    pub(super) fn hasten_for(&mut self, member: Member, now: Time, pause: Span) {
        if self.equal.contains_key(&member) || self.verdicts.contains_key(&member) {
            return;
        }
        let (count, again) = self.early.get_or_default(member);
        if *count < EARLY_COMPARISONS_MAX && *again <= now {
            *count += 1;
            *again = now + pause;
            self.hasten();
        }
    }

    /// Forgets what is known of this replica's state, which a snapshot up to `index` replaces.
    pub(super) fn replace(&mut self, own: Member, index: Index) {
        self.replaced = index;
        self.rounds.clear();
        self.verdicts.remove(&own);
        self.divergence.take_if(|known| known.differ.contains(&own));
    }

    /// Records the hash of a member's state.
    fn add(&mut self, index: Index, member: Member, hash: u64) {
        if index >= self.replaced {
            self.rounds.get_or_default(index).insert(member, hash);
        }
        while self.rounds.len() > ROUNDS_MAX {
            self.rounds.pop_first();
        }
    }

    /// Compares the hashes after an entry. If some differ and others are missing, it waits for these until a deadline:
    /// they may show which states are right.
    fn judge(
        &mut self,
        index: Index,
        now: Time,
        configuration: &Configuration,
        patience: Span,
    ) -> Option<Alert> {
        let members = configuration.members();
        self.equal.retain(|member, _| members.contains(member));
        self.early.retain(|member, _| members.contains(member));
        let hashes = self.rounds.get(&index).into_iter().flatten();
        let mut groups: VecMap<u64, Vec<Member>> = VecMap::new();
        for (member, hash) in hashes.filter(|(member, _)| members.contains(member)) {
            groups.get_or_default(*hash).push(*member);
        }
        let groups: Vec<Vec<Member>> = groups.into_values().collect();
        let compared: usize = groups.iter().map(Vec::len).sum();
        if groups.len() > 1 && compared < members.len() && !self.has_waited(index, now, patience) {
            return None;
        }
        self.open.take_if(|(open, _)| *open == index);
        let decides = |group: &&Vec<Member>| {
            let tally = configuration.tally(|member| Some(group.contains(&member)));
            tally == Tally::Won
        };
        let mut agreeing = groups.iter().filter(|group| group.len() > 1);
        let majority = agreeing.clone().find(decides).cloned().unwrap_or_default();
        self.verdicts.retain(|member, verdict| {
            !majority.contains(member) || verdict.divergence.index > index
        });
        let agreeing = agreeing.find(|group| groups.len() == 1 || **group == majority);
        let agreeing = agreeing.map_or(&[][..], Vec::as_slice);
        for member in agreeing {
            let equal = self.equal.get_or_default(*member);
            *equal = index.max(*equal);
        }
        if groups.len() < 2 {
            let is_over = |known: &mut Divergence| {
                known.index <= index && known.differ.iter().all(|member| agreeing.contains(member))
            };
            self.divergence.take_if(is_over);
            return None;
        }
        let is_judged = |member| self.verdicts.contains_key(member);
        let unjudged = groups.iter().filter(|group| !group.iter().all(is_judged));
        if majority.is_empty() && unjudged.count() < 2 {
            // Too few members took part, and earlier verdicts explain the difference.
            return None;
        }
        let mut differ = groups.concat();
        differ.retain(|member| !majority.contains(member));
        differ.sort_unstable();
        self.differ(index, differ, majority)
    }

    /// Returns whether hashes that are missing after an entry have had time to arrive.
    fn has_waited(&mut self, index: Index, now: Time, patience: Span) -> bool {
        match self.open {
            Some((open, until)) if open == index => until <= now,
            Some(_) | None => {
                self.open = Some((index, now + patience));
                false
            }
        }
    }

    /// Records a difference. Returns an alert if it is new.
    fn differ(
        &mut self,
        index: Index,
        differ: Vec<Member>,
        majority: Vec<Member>,
    ) -> Option<Alert> {
        let equal_at = |member| self.equal.get(member).copied().unwrap_or_default();
        let equal = differ.iter().map(equal_at).min()?;
        let known = self.divergence.as_ref();
        if equal > index || known.is_some_and(|known| known.index > index) {
            // A slow replica answered an earlier comparison.
            return None;
        }
        // A reminder names only its sender, so the comparison that follows it has news.
        let is_new = known.is_none_or(|known| known.differ != differ || known.majority.len() == 1);
        let nodes = nodes_of(&differ)?;
        let divergence = Divergence {
            index,
            equal,
            differ,
            majority,
        };
        let is_decided = !divergence.majority.is_empty();
        for member in divergence.differ.iter().filter(|_| is_decided) {
            let known = self.verdicts.get(member);
            let verdict = Verdict {
                divergence: divergence.clone(),
                boot: known.map_or(Boot(0), |known| known.boot),
                again: known.map_or(Time(0), |known| known.again),
                ignored_pre_votes: known.map_or(0, |known| known.ignored_pre_votes),
            };
            self.verdicts.insert(*member, verdict);
        }
        self.divergence = Some(divergence);
        self.is_recalled &= !is_decided;
        is_new.then_some(Alert::StatesDiffer {
            nodes,
            index,
            equal,
        })
    }
}

impl<S: StateMachine> Replica<S> {
    /// Compares the state with those of the other members at this interval, or never with 0.
    pub(crate) fn compare_states(&mut self, interval: Span) {
        let known = self.comparison.take();
        if let Some(encoding) = self.canonical.filter(|_| interval > Span(0)) {
            let comparison = self.comparison.insert(known.unwrap_or_default());
            comparison.interval = interval;
            comparison.encoding = encoding;
            comparison.due = self.now + interval;
        }
        self.follow_verdict();
    }

    /// Takes part in the comparisons of others without beginning any, if they are off. The others ignore the requests of a
    /// member that they know to be wrong, so it has to learn the cause, and to be able to prove them wrong.
    pub(super) fn compare_on_request(&mut self) {
        if self.comparison.is_none() {
            let encoding = self.canonical.unwrap_or_default();
            let comparison = Comparison::new(Span(u64::MAX), encoding, Time::NEVER);
            self.comparison = Some(comparison.into());
        }
    }

    /// Returns a state to hash, if there is one.
    pub(crate) fn take_frozen(&mut self) -> Option<FrozenState<S::Image>> {
        let comparison = self.comparison.as_mut()?;
        let frozen = self.executor.as_mut()?.freezer.frozen.take()?;
        comparison.hashing = Some((frozen.index, self.now));
        Some(*frozen)
    }

    /// Handles the hash of this replica's state, and sends it to all members.
    pub(crate) fn hashed(&mut self, at: Time, hash: StateHash) {
        self.now = self.now.max(at);
        let StateHash { index, hash } = hash;
        let Some(comparison) = &mut self.comparison else {
            return;
        };
        let Some((_, since)) = comparison.hashing.take_if(|(hashing, _)| *hashing == index) else {
            return;
        };
        let took = self.now - since;
        let pause = Span(took.0.saturating_mul(PAUSE));
        comparison.rested = self.now + pause;
        comparison.due = comparison.due.max(comparison.rested);
        let encoding = comparison.encoding;
        if let Some(hash) = hash {
            self.tell_members(&Body::StateHash {
                index,
                encoding,
                hash,
            });
            self.add_hash(index, self.node.status().identity.member, hash);
        }
    }

    /// Returns which states differ, as of the latest comparison. It ends when they are equal again, or when the members
    /// with other states have been removed or replaced. While this replica is wrong, it is the comparison that found that.
    pub(crate) fn divergence(&self) -> Option<&Divergence> {
        let comparison = self.comparison.as_ref()?;
        if let Some(verdict) = comparison.verdicts.get(&self.node.identity().member) {
            return Some(&verdict.divergence);
        }
        let divergence = comparison.divergence.as_ref()?;
        let configuration = self.node.status().configuration;
        let is_member = |member: &&Member| configuration.contains(**member);
        let present = |members: &[Member]| members.iter().filter(is_member).count();
        let differ = present(&divergence.differ);
        let majority = present(&divergence.majority);
        (differ > 0 && differ + majority > 1).then_some(divergence)
    }

    /// Returns the last entry after which the state of this replica was equal to that of other members.
    pub(crate) fn compared(&self) -> Option<Index> {
        let equal = &self.comparison.as_ref()?.equal;
        equal.get(&self.node.status().identity.member).copied()
    }

    /// Returns whether this replica takes part in comparisons. A new member may hear of them before it hears its leader.
    pub(super) fn compares(&self) -> bool {
        self.comparison.is_some() && self.node.status().identity.cluster != ClusterId::NONE
    }

    /// Handles a message about the states of replicas.
    pub(super) fn receive_comparison(&mut self, from: Member, body: &Body) {
        let status = self.node.status();
        let own = status.identity.member;
        let leader = status.leader;
        let is_member = status.configuration.contains(from);
        let Some(comparison) = &mut self.comparison else {
            return;
        };
        if let Body::CompareStates { index } = *body {
            if leader == Some(from) {
                comparison.wanted = Some(index);
                comparison.due = comparison.due.max(self.now + comparison.interval);
            } else if leader == Some(own) && is_member {
                comparison.hasten();
            }
        } else if let Body::StateHash {
            index,
            encoding,
            hash,
        } = *body
            && encoding == comparison.encoding
        {
            self.add_hash(index, from, hash);
        } else if let Body::StateWrong { index } = *body
            && is_member
            && !self.is_wrong
            && index >= comparison.replaced
            && comparison.equal.get(&own) < Some(&index)
        {
            // A later comparison without a majority has not ended the verdict.
            comparison.divergence.take_if(|known| known.index > index);
            let alert = comparison.differ(index, Vec::from([own]), Vec::from([from]));
            self.judged(alert);
        }
    }

    fn add_hash(&mut self, index: Index, member: Member, hash: u64) {
        if let Some(comparison) = &mut self.comparison
            && self.node.status().configuration.contains(member)
        {
            comparison.add(index, member, hash);
            self.judge_states(index);
        }
    }

    fn judge_states(&mut self, index: Index) {
        let configuration = self.node.status().configuration;
        let comparison = self.comparison.as_mut();
        let alert = comparison.and_then(|comparison| {
            // The next comparison ends the wait.
            let patience = Span(comparison.interval.0 / 2).min(self.options.request_timeout);
            comparison.judge(index, self.now, configuration, patience)
        });
        self.judged(alert);
    }

    fn judged(&mut self, alert: Option<Alert>) {
        let alert = alert.map(|alert| Output::Action(Action::Alert(alert)));
        self.begun.extend(alert);
        self.follow_verdict();
    }

    fn tell_members(&mut self, body: &Body) {
        let status = self.node.status();
        let own = status.identity.member;
        for member in status.configuration.members() {
            if member != own {
                self.node.say(member, Session::default(), body.clone());
            }
        }
    }

    /// Begins a comparison if one is due, and requests the state that it needs.
    pub(super) fn drive_comparison(&mut self) {
        self.repeat_verdicts();
        let now = self.now;
        let leads = self.node.leads().is_some();
        let Some(comparison) = &mut self.comparison else {
            return;
        };
        let is_hashing = comparison.hashing.is_some();
        if leads && !is_hashing && comparison.due <= now {
            comparison.due = now + comparison.interval;
            let status = self.node.status();
            let index = status.last.index;
            // The only member has nothing to compare its state with.
            if status.configuration.members().len() > 1 {
                comparison.wanted = Some(index);
                self.tell_members(&Body::CompareStates { index });
            }
        }
        let Some(comparison) = &mut self.comparison else {
            return;
        };
        let open = comparison.open.filter(|(_, until)| *until <= now);
        if let Some(executor) = &mut self.executor
            && let Some(index) = comparison.wanted.take()
            && !is_hashing
            && self.canonical.is_some()
        {
            executor.freeze_after(index);
        }
        if let Some(executor) = self.at_hand() {
            executor.freeze_now();
        }
        if let Some((index, _)) = open {
            self.judge_states(index);
        }
    }

    /// Forgets all comparisons, because the node has joined another cluster.
    pub(super) fn forget_comparisons(&mut self) {
        if let Some(comparison) = &mut self.comparison {
            let interval = comparison.interval;
            let encoding = comparison.encoding;
            **comparison = Comparison::new(interval, encoding, self.now + interval);
            self.follow_verdict();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The comparisons of a cluster, which wait for missing hashes until time 10.
    struct Subject {
        comparison: Comparison,
        members: Configuration,
    }

    impl Subject {
        fn new(members: u64) -> Self {
            Self {
                comparison: Comparison::new(Span(100), 1, Time(100)),
                members: Configuration::of_voters((1..=members).map(Member::of)),
            }
        }

        /// Records the hash of a node after an entry. Returns the nodes of the alert, if there is one.
        fn hear(&mut self, index: u64, node: u64, hash: u64) -> Option<String> {
            self.comparison.add(Index(index), Member::of(node), hash);
            self.judge(index, 0)
        }

        fn judge(&mut self, index: u64, now: u64) -> Option<String> {
            let comparison = &mut self.comparison;
            let alert = comparison.judge(Index(index), Time(now), &self.members, Span(10))?;
            let Alert::StatesDiffer { nodes, .. } = alert else {
                panic!("expected a difference, found {alert}");
            };
            Some(nodes.to_string())
        }

        fn text(&self) -> String {
            let divergence = self.comparison.divergence.as_ref();
            divergence.map(ToString::to_string).unwrap_or_default()
        }
    }

    #[test]
    fn the_majority_shows_which_state_is_wrong() {
        let mut subject = Subject::new(3);
        for node in 1..=3 {
            assert_eq!(subject.hear(5, node, 7), None);
        }
        assert_eq!(subject.hear(9, 2, 8), None);
        assert_eq!(subject.hear(9, 1, 7), None);
        assert_eq!(subject.hear(9, 3, 7).as_deref(), Some("node 2"));
        let expected = "after entry 9, the state of node 2 differs from that of nodes 1 and 3; after entry 5, they were \
                        equal";
        assert_eq!(subject.text(), expected);
        assert_eq!(subject.comparison.next_deadline(false), None);
    }

    #[test]
    fn a_difference_is_reported_even_if_a_member_never_answers() {
        let mut subject = Subject::new(3);
        assert_eq!(subject.hear(9, 1, 7), None);
        assert_eq!(subject.hear(9, 2, 8), None);
        assert_eq!(subject.comparison.next_deadline(false), Some(Time(10)));
        assert_eq!(subject.judge(9, 9), None);
        assert_eq!(subject.judge(9, 10).as_deref(), Some("nodes 1 and 2"));
        assert_eq!(
            subject.text(),
            "after entry 9, the states of nodes 1 and 2 differ"
        );
        assert_eq!(subject.comparison.next_deadline(false), None);
        // It answers after all, and shows which of them is wrong.
        assert_eq!(subject.hear(9, 3, 8).as_deref(), Some("node 1"));
    }

    #[test]
    fn a_difference_ends_when_the_states_are_equal_again() {
        let mut subject = Subject::new(3);
        assert_eq!(subject.hear(5, 1, 7), None);
        assert_eq!(subject.hear(5, 2, 8), None);
        assert!(subject.hear(5, 3, 7).is_some());
        assert_eq!(subject.hear(9, 1, 7), None);
        assert_eq!(subject.hear(9, 3, 7), None);
        assert!(!subject.text().is_empty());
        assert_eq!(subject.hear(9, 2, 7), None);
        assert_eq!(subject.text(), "");
        // A late answer to the earlier comparison.
        assert_eq!(subject.hear(5, 1, 9), None);
        assert_eq!(subject.text(), "");
    }

    #[test]
    fn the_number_of_comparisons_in_memory_is_limited() {
        let mut subject = Subject::new(2);
        for index in 1..100 {
            assert_eq!(subject.hear(index, 1, index), None);
            assert!(subject.comparison.rounds.len() <= ROUNDS_MAX);
        }
        // Its own hash has been dropped, so nothing is compared.
        assert_eq!(subject.hear(1, 2, 0), None);
        assert_eq!(subject.comparison.next_deadline(false), None);
    }
}
