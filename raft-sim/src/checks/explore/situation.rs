//! States of the whole cluster in compact form: the ids of node states and of messages in flight. Includes the
//! checks that concern several nodes.

use std::sync::Arc;

use super::Sometimes;
use super::bounds::Bounds;
use super::catalogue::{After, Catalogue, Link, Local, Reader, Step};
use super::host::{Cause, Host, Wish};
use super::names::{EPOCH, NODES_MAX, Names, mix};
use crate::judge::{Invariant, Violation};

const NODES: usize = NODES_MAX as usize;
/// Maximum number of terms for which the leader is recorded.
pub(super) const TERMS_MAX: u8 = 7;

/// Maximum number of entries for which the term of the commit is recorded.
const ENTRIES: usize = 8;

/// Events whose number is bounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bounded {
    Timeout,
    Heartbeat,
    Duplicate,
    Crash,
    SlowWrite,
    Command,
    Read,
    Transfer,
    Removal,
    Snapshot,
    Silence,
}

impl Bounded {
    /// Returns the bound that an event on a node consumes; `again` is that of [`Move`].
    const fn of(cause: Cause, again: bool, leads: bool) -> Option<Self> {
        Some(match cause {
            Cause::Message(_) if again => Self::Duplicate,
            Cause::Message(_) | Cause::Written | Cause::Waited => return None,
            Cause::Ticked if leads => Self::Heartbeat,
            Cause::Ticked => Self::Timeout,
            Cause::Deserted => Self::Silence,
            Cause::Asked(Wish::Command(_)) => Self::Command,
            Cause::Asked(Wish::Read) => Self::Read,
            Cause::Asked(Wish::Transfer(_)) => Self::Transfer,
            Cause::Asked(Wish::Removal(_)) => Self::Removal,
            Cause::Asked(Wish::Snapshot) => Self::Snapshot,
        })
    }
}

/// Number of events so far, in three bits for each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Spent(u64);

impl Spent {
    fn of(self, what: Bounded) -> u8 {
        u8::try_from(self.0 >> (3 * what as u32) & 7).unwrap_or(0)
    }

    fn add(&mut self, what: Bounded, count: u8) {
        self.0 += u64::from(count) << (3 * what as u32);
    }
}

/// History that no node knows, needed to check invariants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Ghost {
    /// Leader of each term, in four bits: its index plus 1, or 0.
    leaders: u32,
    /// Id of the node state with the longest committed log; `length` is the length of the committed part.
    committed: u32,
    length: u8,
    /// Term of the node that first committed each entry, in four bits.
    terms: u32,
    /// Rejected requests, one bit each.
    refused: u8,
    /// Number of committed entries when the read was requested.
    shown: u8,
}

impl Ghost {
    /// Returns the term in which an entry was first committed; entries are numbered from 0.
    fn term_of(&self, place: usize) -> u64 {
        if place < ENTRIES {
            u64::from(self.terms >> (4 * place) & 15)
        } else {
            u64::MAX
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Situation {
    locals: [u32; NODES],
    pub(super) spent: Spent,
    ghost: Ghost,
    /// Ids of messages in flight, sorted. Equal messages may occur several times.
    messages: Vec<u32>,
}

/// A step of the cluster: an event on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) node: usize,
    pub(super) cause: Cause,
    pub(super) after: After,
    /// Whether the message stays in flight and can arrive again.
    pub(super) again: bool,
}

impl Situation {
    /// Returns the initial state of a new cluster.
    pub(super) fn first(nodes: u8, catalogue: &Catalogue) -> Self {
        let mut first = Self::default();
        for (slot, place) in first.locals.iter_mut().zip(0..nodes) {
            *slot = catalogue.local(Host::new(place, nodes), EPOCH).id;
        }
        first
    }

    /// Appends the state to a block of words.
    pub(super) fn put(&self, nodes: usize, out: &mut Vec<u32>) {
        out.push(u32::try_from(self.messages.len()).unwrap_or(u32::MAX));
        out.extend_from_slice(&self.locals[..nodes]);
        let ghost = &self.ghost;
        let rest = u32::from_le_bytes([ghost.length, ghost.refused, ghost.shown, 0]);
        let known = [ghost.leaders, ghost.committed, ghost.terms, rest];
        let [a, b, c, d, rest @ ..] = self.spent.0.to_le_bytes();
        out.extend([[a, b, c, d], rest].map(u32::from_le_bytes));
        out.extend_from_slice(&known);
        out.extend_from_slice(&self.messages);
    }

    /// Reads a state from the beginning of `words`. Returns the number of words.
    pub(super) fn take(&mut self, nodes: usize, words: &[u32]) -> usize {
        let messages = words[0] as usize;
        self.locals[..nodes].copy_from_slice(&words[1..=nodes]);
        let [leaders, committed, terms, rest] = [3, 4, 5, 6].map(|place| words[nodes + place]);
        let spent = [1, 2].map(|place| u64::from(words[nodes + place]));
        self.spent = Spent(spent[0] | spent[1] << 32);
        let [length, refused, shown, _] = rest.to_le_bytes();
        self.ghost = Ghost {
            leaders,
            committed,
            length,
            terms,
            refused,
            shown,
        };
        let end = nodes + 7 + messages;
        self.messages.clear();
        self.messages.extend_from_slice(&words[nodes + 7..end]);
        end
    }
}

/// Computes the successors of a state. Each thread has its own.
#[derive(Debug)]
pub(super) struct Walker<'a> {
    pub(super) bounds: &'a Bounds,
    /// The bounds of events.
    allowed: Spent,
    namings: &'a [Names],
    pub(super) reader: Reader<'a>,
    here: Vec<Arc<Local>>,
    /// Sums of the fingerprints in the current state, one for each renaming.
    sums: Vec<u64>,
    next: Situation,
    next_sums: Vec<u64>,
    moves: Vec<Move>,
    /// Node states that occur in visited states of the cluster, by id.
    reached: Vec<bool>,
}

impl<'a> Walker<'a> {
    pub(super) fn new(bounds: &'a Bounds, catalogue: &'a Catalogue) -> Self {
        let mut allowed = Spent::default();
        for (what, most) in bounds.events() {
            allowed.add(what, most);
        }
        Self {
            bounds,
            allowed,
            namings: &catalogue.namings,
            reader: Reader::new(catalogue),
            here: Vec::new(),
            sums: Vec::new(),
            next: Situation::default(),
            next_sums: Vec::new(),
            moves: Vec::new(),
            reached: Vec::new(),
        }
    }

    /// Returns a coarse hash of a state, independent of the names of nodes and the values of terms.
    pub(super) fn shape_of(&mut self, situation: &Situation) -> u64 {
        self.look(situation);
        let mut terms: Vec<u64> = self.here.iter().map(|local| local.term).collect();
        let links = self.here.iter().flat_map(|local| &local.log);
        terms.extend(links.map(|link| link.term));
        terms.sort_unstable();
        terms.dedup();
        let rank = |term| terms.partition_point(|other| *other < term) as u64;
        let shapes = self.here.iter().map(|local| {
            let commit = local.commit as u64;
            let durable = local.durable.len() as u64;
            let state = [u64::from(local.leads), rank(local.term), commit, durable];
            let log = local.log.iter().map(|link| rank(link.term));
            state.into_iter().chain(log).fold(0, mix)
        });
        let mut shapes: Vec<u64> = shapes.collect();
        shapes.sort_unstable();
        shapes.into_iter().fold(0, mix)
    }

    /// Marks the node states of a visited state.
    pub(super) fn keep(&mut self, situation: &Situation) {
        for id in &situation.locals[..self.bounds.nodes.into()] {
            let place = *id as usize;
            if self.reached.len() <= place {
                self.reached.resize(place + 1, false);
            }
            self.reached[place] = true;
        }
    }

    pub(super) fn reached(&self) -> impl Iterator<Item = usize> {
        let reached = self.reached.iter().enumerate();
        reached.filter_map(|(id, reached)| reached.then_some(id))
    }

    fn look(&mut self, from: &Situation) {
        self.here.clear();
        self.sums.clear();
        self.sums.resize(self.namings.len(), 0);
        for id in &from.locals[..self.bounds.nodes.into()] {
            let local = self.reader.local(*id);
            add(&mut self.sums, &local.prints);
            self.here.push(local);
        }
        for id in &from.messages {
            add(&mut self.sums, &self.reader.message(*id).prints);
        }
    }

    fn find_moves(&mut self, from: &Situation) {
        let nodes = self.bounds.nodes;
        self.moves.clear();
        for equal in from.messages.chunk_by(|one, other| one == other) {
            let to = self.reader.message(equal[0]).to;
            let cause = Cause::Message(equal[0]);
            self.add_moves(from, to, cause, false);
            self.add_moves(from, to, cause, true);
        }
        for node in 0..self.here.len() {
            let local = &self.here[node];
            let leads = local.leads;
            let follows = local.follows;
            let has_new = local.has_new;
            let waits = local.host.writes() > 0;
            let mut add = |cause| self.add_moves(from, node, cause, false);
            add(Cause::Ticked);
            if waits {
                add(Cause::Written);
            }
            if follows {
                add(Cause::Waited);
            }
            if has_new {
                add(Cause::Asked(Wish::Snapshot));
            }
            if leads || follows {
                add(Cause::Asked(Wish::Read));
            }
            if leads {
                let command = from.spent.of(Bounded::Command) + 1;
                add(Cause::Deserted);
                add(Cause::Asked(Wish::Command(command)));
                let others = (0..nodes).filter(|other| usize::from(*other) != node);
                others.for_each(|other| add(Cause::Asked(Wish::Transfer(other))));
                (0..nodes).for_each(|other| add(Cause::Asked(Wish::Removal(other))));
            }
        }
    }

    /// Adds the steps of an event, if the bounds allow it. A process can crash only directly after a step of its own:
    /// steps of other nodes in between would lead to the same states.
    fn add_moves(&mut self, from: &Situation, node: usize, cause: Cause, again: bool) {
        let may = |what| from.spent.of(what) < self.allowed.of(what);
        if !Bounded::of(cause, again, self.here[node].leads).is_none_or(may) {
            return;
        }
        let waiting = self.reader.step(&self.here[node], cause, After::Waiting);
        let writes = u8::try_from(waiting.to.host.writes()).unwrap_or(u8::MAX);
        let mut add = |after| {
            self.moves.push(Move {
                node,
                cause,
                after,
                again,
            });
        };
        add(if writes == 0 || cause == Cause::Written {
            After::Waiting
        } else {
            After::Settled
        });
        if writes > 0 && cause != Cause::Written && may(Bounded::SlowWrite) {
            add(After::Waiting);
        }
        if may(Bounded::Crash) {
            (0..writes).for_each(|durable| add(After::Crashed(durable)));
            add(After::Ended);
        }
    }

    /// Returns the fingerprint of a state.
    pub(super) fn print_of(&mut self, situation: &Situation) -> u64 {
        self.look(situation);
        let sums = std::mem::take(&mut self.sums);
        let print = self.print(situation, &sums);
        self.sums = sums;
        print
    }

    /// Calls `each` for every possible step, with the fingerprint of `from`, and with the next state or the
    /// violation.
    pub(super) fn follow(
        &mut self,
        from: &Situation,
        mut each: impl FnMut(u64, Move, Result<(u64, &Situation, Sometimes), Violation>),
    ) {
        let own = self.print_of(from);
        self.find_moves(from);
        let moves = std::mem::take(&mut self.moves);
        for step in &moves {
            if let Some(what) = self.go(from, *step) {
                let what = what.map(|(print, sometimes)| (print, &self.next, sometimes));
                each(own, *step, what);
            }
        }
        self.moves = moves;
    }

    /// Returns the state of the node that a step concerns, and the result of the step.
    pub(super) fn steps_of(&mut self, from: &Situation, step: Move) -> (Arc<Local>, Arc<Step>) {
        let was = self.reader.local(from.locals[step.node]);
        let done = self.reader.step(&was, step.cause, step.after);
        (was, done)
    }

    /// Executes a step. Returns `None` if it leaves the bounds.
    fn go(&mut self, from: &Situation, step: Move) -> Option<Result<(u64, Sometimes), Violation>> {
        let node = step.node;
        let was = Arc::clone(&self.here[node]);
        let done = self.reader.step(&was, step.cause, step.after);
        if let Some(violation) = &done.said.violation {
            return Some(Err(violation.clone()));
        }
        if done.to.term > self.bounds.terms.into() {
            return None;
        }
        let mut next = std::mem::take(&mut self.next);
        next.clone_from(from);
        next.locals[node] = done.to.id;
        spend(&mut next.spent, step, &was, &done.to);
        let mut sums = std::mem::take(&mut self.next_sums);
        sums.clone_from(&self.sums);
        subtract(&mut sums, &was.prints);
        add(&mut sums, &done.to.prints);
        if let Cause::Message(id) = step.cause
            && !step.again
            && let Ok(place) = next.messages.binary_search(&id)
        {
            next.messages.remove(place);
            let message = self.reader.message(id);
            subtract(&mut sums, &message.prints);
        }
        for message in &done.sent {
            let place = next.messages.partition_point(|other| *other < message.id);
            next.messages.insert(place, message.id);
            add(&mut sums, &message.prints);
        }
        self.here[node] = Arc::clone(&done.to);
        if !self.bounds.keep_answers {
            self.forget(&mut next.messages, &mut sums, node, &done);
        }
        // Check the state before a restart: other nodes may have received messages from it.
        let before = match step.after {
            After::Ended => self.reader.step(&was, step.cause, After::Settled),
            After::Crashed(_) => self.reader.step(&was, step.cause, After::Waiting),
            After::Settled | After::Waiting => Arc::clone(&done),
        };
        self.here[node] = Arc::clone(&before.to);
        let judged = self.judge(&mut next.ghost, step, &before);
        let print = self.print(&next, &sums);
        self.here[node] = Arc::clone(&was);
        self.next_sums = sums;
        self.next = next;
        let crashes = step.after.restarts();
        let sometimes = Sometimes {
            elected: done.elected.into(),
            replaced: u64::from(done.elected && from.ghost.leaders != 0),
            committed: done.commits.into(),
            cut: u64::from(done.cuts && !crashes),
            lost: u64::from(done.cuts && crashes),
            installed: done.said.installed.into(),
        };
        Some(judged.map(|()| (print, sometimes)))
    }

    /// Removes replies without effect from the network. Most have none because the requester has moved on. A
    /// late one could make a leader send earlier, but other events cause the same. `tests/long/explorer.rs` compares
    /// the results.
    fn forget(&mut self, messages: &mut Vec<u32>, sums: &mut [u64], node: usize, done: &Step) {
        let is_new = |id: u32| done.sent.iter().any(|message| message.id == id);
        messages.retain(|id| {
            let message = self.reader.message(*id);
            if !message.is_answer || (message.to != node && !is_new(*id)) {
                return true;
            }
            let to = &self.here[message.to];
            let step = self.reader.step(to, Cause::Message(*id), After::Waiting);
            if step.is_nothing(to) {
                subtract(sums, &message.prints);
                return false;
            }
            true
        });
    }

    /// Returns the fingerprint of a state. It is the same for all renamings, and never 0.
    fn print(&mut self, next: &Situation, sums: &[u64]) -> u64 {
        let ghost = &next.ghost;
        // The last entry and its term identify the whole log.
        let last = match usize::from(ghost.length) {
            0 => 0,
            length => self.reader.local(ghost.committed).log[length - 1].term,
        };
        let rest = [ghost.length, ghost.refused, ghost.shown].map(u64::from);
        let rest = rest.into_iter().fold(last, |rest, some| rest << 8 | some);
        let alike = mix(mix(mix(11, next.spent.0), ghost.terms.into()), rest);
        let named = self.namings.iter().zip(sums).map(|(names, sum)| {
            let mut sum = sum.wrapping_add(alike);
            for term in 0..TERMS_MAX {
                let leader = ghost.leaders >> (4 * term) & 15;
                if leader > 0 {
                    let name = names[leader as usize - 1];
                    sum = sum.wrapping_add(mix(13 + u64::from(term), name.into()));
                }
            }
            mix(17, sum)
        });
        named.min().unwrap_or(1).max(1)
    }

    /// Checks the invariants that concern several nodes.
    fn judge(&mut self, ghost: &mut Ghost, step: Move, done: &Step) -> Result<(), Violation> {
        let to = &done.to;
        let refused = done.said.refused;
        let broken = |invariant, text: String| Err(to.host.broken(invariant, text));
        if refused > 0 {
            ghost.refused |= 1 << refused;
            let committed = self.reader.local(ghost.committed);
            let mut committed = committed.log.iter().take(ghost.length.into());
            if committed.any(|link| link.request == refused) {
                let text = format!("request {refused} is rejected, although it was committed");
                return broken(Invariant::RefusedHasNoEffect, text);
            }
        }
        if step.cause == Cause::Asked(Wish::Read) {
            ghost.shown = ghost.length;
        }
        if done.said.read.is_some_and(|read| read < ghost.shown) {
            let text = format!(
                "a read misses some of the {} entries that were committed when it was requested",
                ghost.shown
            );
            return broken(Invariant::Linearizability, text);
        }
        let differing = || {
            self.here
                .iter()
                .find_map(|other| differing_term(&to.log, &other.log))
        };
        if done.writes
            && let Some(term) = differing()
        {
            let text = format!("its log and another node's differ in an entry of term {term}");
            return broken(Invariant::LogMatching, text);
        }
        let known = usize::from(ghost.length);
        if done.elected {
            self.judge_election(ghost, step.node, to)?;
        }
        if done.commits {
            let own = &to.log[..to.commit];
            let both = known.min(to.commit);
            if both > 0 && self.reader.local(ghost.committed).log[both - 1] != own[both - 1] {
                let text = format!("entry {both} differs from the one committed before");
                return broken(Invariant::StateMachineSafety, text);
            }
            if to.commit > known {
                self.judge_commit(ghost, done)?;
            }
        }
        if to.leads {
            for (peer, matched) in to.matches.iter().filter(|(_, matched)| *matched > 0) {
                let other = &self.here[*peer];
                let number = peer + 1;
                let is_durable = other.durable.get(matched - 1) == to.log.get(matched - 1);
                if other.term == to.term && !is_durable {
                    let text = format!(
                        "counts {matched} entries for node {number} that are not durable there"
                    );
                    return broken(Invariant::CountedIsDurable, text);
                }
            }
        }
        Ok(())
    }

    fn judge_election(
        &mut self,
        ghost: &mut Ghost,
        node: usize,
        to: &Local,
    ) -> Result<(), Violation> {
        let known = usize::from(ghost.length);
        let term = to.term;
        let shift = 4 * (term - 1);
        let leader = ghost.leaders >> shift & 15;
        let own = u32::try_from(node + 1).unwrap_or(u32::MAX);
        if leader > 0 && leader != own {
            let text = format!("term {term} has two leaders");
            return Err(to.host.broken(Invariant::OneLeaderPerTerm, text));
        }
        ghost.leaders |= own << shift;
        // The leader must have all entries committed in earlier terms.
        let needed = (0..known).take_while(|place| ghost.term_of(*place) < term);
        let committed = self.reader.local(ghost.committed);
        check_complete(to, &committed.log[..needed.count()])
    }

    fn judge_commit(&self, ghost: &mut Ghost, done: &Step) -> Result<(), Violation> {
        let to = &done.to;
        let commit = done.to.commit;
        let committed = &to.log[..commit];
        let has = |place: &&usize| self.here[**place].durable.get(commit - 1) == committed.last();
        let count = |voters: &Vec<usize>| (voters.iter().filter(has).count(), voters.len());
        let is_few = |(have, all): &(usize, usize)| *all > 0 && *have <= all / 2;
        let lacking = |sets: &[Vec<usize>; 2]| sets.iter().map(count).find(is_few);
        let replaced = done.replaced.as_ref();
        if let Some((have, all)) = lacking(&to.voters)
            && replaced.is_none_or(|sets| lacking(sets).is_some())
        {
            let text =
                format!("entry {commit} is committed, but durable on only {have} of {all} voters");
            return Err(to.host.broken(Invariant::QuorumCommits, text));
        }
        let mut requests = committed.iter().map(|link| link.request);
        if let Some(request) =
            requests.find(|request| *request > 0 && ghost.refused >> request & 1 == 1)
        {
            let text = format!("request {request} is committed, although it was rejected");
            return Err(to.host.broken(Invariant::RefusedHasNoEffect, text));
        }
        for later in self
            .here
            .iter()
            .filter(|other| other.leads && other.term > to.term)
        {
            check_complete(later, committed)?;
        }
        for place in usize::from(ghost.length)..to.commit.min(ENTRIES) {
            ghost.terms |= u32::try_from(to.term).unwrap_or(15) << (4 * place);
        }
        ghost.committed = to.id;
        ghost.length = u8::try_from(to.commit).unwrap_or(u8::MAX);
        Ok(())
    }
}

/// Returns the term of the last entry with the same index and term in both logs, if the logs differ up to there.
fn differing_term(one: &[Link], other: &[Link]) -> Option<u64> {
    let (one, other) = one.iter().zip(other).rfind(|(a, b)| a.term == b.term)?;
    (one != other).then_some(one.term)
}

/// Checks that a leader has the last of these committed entries, and therefore all.
fn check_complete(leader: &Local, committed: &[Link]) -> Result<(), Violation> {
    let term = leader.term;
    let last = committed.len();
    if last == 0 || leader.log.get(last - 1) == committed.last() {
        return Ok(());
    }
    let text = format!("leads term {term} without the committed entry {last}");
    Err(leader.host.broken(Invariant::LeaderCompleteness, text))
}

fn spend(spent: &mut Spent, step: Move, was: &Local, to: &Local) {
    let cause = Bounded::of(step.cause, step.again, was.leads);
    let waits = step.cause != Cause::Written && to.host.writes() > 0;
    let after = match step.after {
        After::Settled => None,
        After::Waiting => waits.then_some(Bounded::SlowWrite),
        After::Ended | After::Crashed(_) => Some(Bounded::Crash),
    };
    for what in cause.into_iter().chain(after) {
        spent.add(what, 1);
    }
}

fn add(sums: &mut [u64], prints: &[u64]) {
    for (sum, print) in sums.iter_mut().zip(prints) {
        *sum = sum.wrapping_add(*print);
    }
}

fn subtract(sums: &mut [u64], prints: &[u64]) {
    for (sum, print) in sums.iter_mut().zip(prints) {
        *sum = sum.wrapping_sub(*print);
    }
}
