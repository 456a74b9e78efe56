//! Known states of single nodes, and the steps between them, each computed once.
//!
//! A step of the cluster is a step of one node. A cluster has many states, but each of its nodes has few, so
//! most steps are known already. The real `Node` computes each new one.

use std::hash::{Hash, Hasher as _};
use std::sync::{Arc, Mutex, PoisonError};

use raft_core::collections::set_of;
use raft_core::{Index, Members, Payload, RoleKind, Time};

use super::host::{Cause, Host, Parcel, Said};
use super::names::{EPOCH, Names, Tokens, mix, namings, place_of};
use super::table::Table;
use crate::judge::{Invariant, Violation};
use crate::panics;

/// An entry of a log, reduced to the parts that are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) term: u64,
    /// Hash of this entry and all before it.
    pub(super) chain: u64,
    /// Number of the request with this command; 0 if it has none.
    pub(super) request: u8,
}

/// State of a node with its disk and clock.
#[derive(Debug)]
pub(super) struct Local {
    pub(super) id: u32,
    pub(super) host: Host,
    now: Time,
    /// Fingerprints, one for each renaming.
    pub(super) prints: Box<[u64]>,
    pub(super) term: u64,
    pub(super) leads: bool,
    /// Whether the node has a leader and received a message from it recently.
    pub(super) follows: bool,
    /// Whether a snapshot would include further entries.
    pub(super) has_new: bool,
    pub(super) log: Box<[Link]>,
    /// The durable log. It may differ from `log`, not only in length.
    pub(super) durable: Box<[Link]>,
    pub(super) commit: usize,
    /// Voters, in both halves of a joint configuration.
    pub(super) voters: [Vec<usize>; 2],
    /// The leader's match index for each node.
    pub(super) matches: Vec<(usize, usize)>,
}

/// A message. Equal messages have the same id.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) id: u32,
    pub(super) to: usize,
    pub(super) parcel: Parcel,
    pub(super) prints: Box<[u64]>,
    /// Whether it is a reply.
    pub(super) is_answer: bool,
}

/// Result of an event on a node.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) to: Arc<Local>,
    pub(super) sent: Vec<Arc<Message>>,
    /// The voters before the step, if the node may have committed entries before it replaced them.
    pub(super) replaced: Option<[Vec<usize>; 2]>,
    /// The outputs, without the messages.
    pub(super) said: Said,
    pub(super) elected: bool,
    /// Whether the log changed.
    pub(super) writes: bool,
    /// Whether entries were removed from the log.
    pub(super) cuts: bool,
    /// Whether the commit index advanced.
    pub(super) commits: bool,
}

/// Behavior of the disk and the process after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum After {
    /// All writes become durable immediately.
    Settled,
    /// All writes become durable, and the process restarts.
    Ended,
    /// The writes stay pending.
    Waiting,
    /// Some writes become durable, but the node is not notified, and the process restarts.
    Crashed(u8),
}

impl After {
    pub(super) const fn restarts(self) -> bool {
        matches!(self, Self::Ended | Self::Crashed(_))
    }
}

impl Cause {
    fn key(self, after: After, local: u32) -> u64 {
        let cause = match self {
            Self::Message(id) => u64::from(id),
            Self::Ticked => 1 << 32,
            Self::Written => 2 << 32,
            Self::Asked(wish) => 3 << 32 | wish.number(),
            Self::Waited => 4 << 32,
            Self::Deserted => 5 << 32,
        };
        let after = match after {
            After::Settled => 0,
            After::Waiting => 1,
            After::Ended => 2,
            After::Crashed(durable) => 3 + u64::from(durable),
        };
        mix(mix(mix(5, local.into()), cause), after)
    }
}

/// Items in order of insertion, with an index by fingerprint.
#[derive(Debug)]
struct Shelf<T> {
    things: Vec<Arc<T>>,
    places: Table,
}

impl<T> Default for Shelf<T> {
    fn default() -> Self {
        Self {
            things: Vec::new(),
            places: Table::new(),
        }
    }
}

impl<T> Shelf<T> {
    fn find(&self, print: u64) -> Option<Arc<T>> {
        let place = usize::try_from(self.places.get(print)?).ok()?;
        self.things.get(place).cloned()
    }

    /// Returns the item with this fingerprint. If it is new, `make` creates it with its id.
    fn find_or_put(&mut self, print: u64, make: impl FnOnce(u32) -> T) -> Arc<T> {
        self.find(print).unwrap_or_else(|| {
            let thing = Arc::new(make(u32::try_from(self.things.len()).unwrap_or(u32::MAX)));
            self.put(print, &thing);
            thing
        })
    }

    /// Adds an item, unless one with the same fingerprint exists.
    fn put(&mut self, print: u64, thing: &Arc<T>) {
        if self.places.insert(print, self.things.len() as u64) {
            self.things.push(Arc::clone(thing));
        }
    }
}

/// All known states, messages and steps.
#[derive(Debug, Default)]
struct Shelves {
    locals: Shelf<Local>,
    messages: Shelf<Message>,
    steps: Shelf<Step>,
}

/// The shared catalogue. Each thread accesses it through its own [`Reader`].
#[derive(Debug)]
pub(super) struct Catalogue {
    pub(super) namings: Vec<Names>,
    shelves: Mutex<Shelves>,
}

fn links<'a>(entries: impl IntoIterator<Item = &'a raft_core::Entry>) -> Box<[Link]> {
    let mut chain = 7;
    let links = entries.into_iter().map(|entry| {
        chain = mix(chain, Tokens::of(entry, EPOCH).finish());
        let request = match &entry.payload {
            Payload::Command(command) => command.first().copied().unwrap_or(0),
            Payload::Noop | Payload::Configuration(_) => 0,
        };
        Link {
            term: entry.id.term.0,
            chain,
            request,
        }
    });
    links.collect()
}

impl Catalogue {
    pub(super) fn new(nodes: u8) -> Self {
        Self {
            namings: namings(nodes),
            shelves: Mutex::default(),
        }
    }

    fn shelves(&self) -> std::sync::MutexGuard<'_, Shelves> {
        self.shelves.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of computed steps.
    pub(super) fn steps(&self) -> usize {
        self.shelves().steps.things.len()
    }

    /// Returns the number of distinct states of single nodes up to a renaming, and a hash of them all.
    pub(super) fn names_aside(&self, ids: impl Iterator<Item = usize>) -> (u64, u64) {
        let shelves = self.shelves();
        let prints = ids.filter_map(|id| shelves.locals.things[id].prints.iter().min().copied());
        let prints = set_of(prints);
        let all = prints.iter().fold(19, |all, print| mix(all, *print));
        (prints.len() as u64, all)
    }

    /// Returns the fingerprint of a value at a time, for each renaming.
    fn prints(&self, value: &impl Hash, now: Time) -> Box<[u64]> {
        let tokens = Tokens::of(value, now);
        self.namings
            .iter()
            .map(|naming| tokens.named(naming))
            .collect()
    }

    /// Returns the state of a node. Adds it if it is new.
    pub(super) fn local(&self, host: Host, now: Time) -> Arc<Local> {
        let prints = self.prints(&host, now);
        let known = self.shelves().locals.find(prints[0]);
        if let Some(known) = known {
            return known;
        }
        let status = host.node.status();
        let length = |index: Index| usize::try_from(index.0).unwrap_or(usize::MAX);
        let matches = status
            .peers()
            .map(|(peer, at, _)| (place_of(peer), length(at)));
        let matches = matches.collect();
        let places = |members: &Members| members.iter().map(|member| place_of(*member)).collect();
        let voters = [&status.configuration.voters, &status.configuration.outgoing].map(places);
        let term = status.term.0;
        let commit = length(status.commit_index);
        let leads = status.role == RoleKind::Leader;
        let due = host.node.next_deadline().unwrap_or(now);
        let follows = !leads && status.leader.is_some() && due.0 - now.0.min(due.0) > 1;
        let log = links(&host.log());
        let durable = links(&host.store.entries);
        self.shelves().locals.find_or_put(prints[0], |id| Local {
            id,
            now,
            prints,
            term,
            leads,
            follows,
            has_new: host.has_new(),
            log,
            durable,
            commit,
            voters,
            matches,
            host,
        })
    }

    fn message(&self, parcel: Parcel) -> Arc<Message> {
        let prints = self.prints(&parcel, EPOCH);
        let messages = &mut self.shelves().messages;
        messages.find_or_put(prints[0], |id| Message {
            id,
            to: place_of(parcel.envelope.to),
            is_answer: parcel.envelope.body.is_answer(),
            parcel,
            prints,
        })
    }

    fn work_out(&self, from: &Local, cause: Cause, parcel: Option<&Parcel>, after: After) -> Step {
        let mut host = from.host.clone();
        let mut now = from.now;
        let said = panics::caught(|| {
            let mut said = host.happen(&mut now, cause, parcel);
            if let After::Crashed(durable) = after {
                said.and(host.crash(now, durable));
            }
            let settles = matches!(after, After::Settled | After::Ended);
            while settles && host.writes() > 0 && said.violation.is_none() {
                said.and(host.happen(&mut now, Cause::Written, None));
            }
            if after == After::Ended {
                said.and(host.crash(now, 0));
            }
            said
        });
        let mut said = said.unwrap_or_else(|text| {
            host = from.host.clone();
            Said {
                violation: Some(from.host.broken(Invariant::NothingPanics, text)),
                ..Said::default()
            }
        });
        let to = self.local(host, now);
        let alone = || broken_alone(from, &to).filter(|_| !after.restarts());
        said.violation = said.violation.or_else(alone);
        let sent = std::mem::take(&mut said.sent).into_iter();
        let was_leader = from.leads && from.term == to.term;
        Step {
            elected: to.leads && !was_leader,
            writes: to.log != from.log,
            cuts: !to.log.starts_with(&from.log),
            commits: to.commit > from.commit,
            replaced: (to.voters != from.voters && to.commit <= from.log.len())
                .then(|| from.voters.clone()),
            to,
            sent: sent.map(|parcel| self.message(parcel)).collect(),
            said,
        }
    }
}

/// Checks the invariants that concern a single node.
fn broken_alone(from: &Local, to: &Local) -> Option<Violation> {
    let committed = &from.log[..from.commit.min(from.log.len())];
    if to.commit < from.commit || !to.log.starts_with(committed) {
        let before = from.commit;
        let commit = to.commit;
        let length = to.log.len();
        let text = format!(
            "entries up to {before} were committed, but the commit index is {commit}, in a log of {length} entries"
        );
        return Some(to.host.broken(Invariant::CommittedStays, text));
    }
    if from.leads && to.leads && from.term == to.term && !to.log.starts_with(&from.log) {
        let text = "a leader replaces entries of its log".to_string();
        return Some(to.host.broken(Invariant::LeaderAppendOnly, text));
    }
    None
}

/// A thread's cache of the catalogue, which avoids locking.
#[derive(Debug)]
pub(super) struct Reader<'a> {
    catalogue: &'a Catalogue,
    locals: Vec<Option<Arc<Local>>>,
    messages: Vec<Option<Arc<Message>>>,
    steps: Shelf<Step>,
}

impl Step {
    /// Returns whether the step changed nothing.
    pub(super) fn is_nothing(&self, from: &Local) -> bool {
        self.to.id == from.id
            && self.sent.is_empty()
            && self.said.refused == 0
            && self.said.read.is_none()
            && self.said.violation.is_none()
    }
}

impl<'a> Reader<'a> {
    pub(super) fn new(catalogue: &'a Catalogue) -> Self {
        Self {
            catalogue,
            locals: Vec::new(),
            messages: Vec::new(),
            steps: Shelf::default(),
        }
    }

    pub(super) fn local(&mut self, id: u32) -> Arc<Local> {
        let fetch = || Arc::clone(&self.catalogue.shelves().locals.things[id as usize]);
        look(&mut self.locals, id, fetch)
    }

    pub(super) fn message(&mut self, id: u32) -> Arc<Message> {
        let fetch = || Arc::clone(&self.catalogue.shelves().messages.things[id as usize]);
        look(&mut self.messages, id, fetch)
    }

    /// Returns the result of an event on a node. Computes it if it is new.
    pub(super) fn step(&mut self, from: &Local, cause: Cause, after: After) -> Arc<Step> {
        let key = cause.key(after, from.id);
        if let Some(known) = self.steps.find(key) {
            return known;
        }
        let known = self.catalogue.shelves().steps.find(key);
        let step = known.unwrap_or_else(|| {
            let message = if let Cause::Message(id) = cause {
                Some(self.message(id))
            } else {
                None
            };
            let parcel = message.as_ref().map(|message| &message.parcel);
            let step = Arc::new(self.catalogue.work_out(from, cause, parcel, after));
            self.catalogue.shelves().steps.put(key, &step);
            step
        });
        self.steps.put(key, &step);
        step
    }
}

fn look<T>(shelf: &mut Vec<Option<Arc<T>>>, id: u32, fetch: impl FnOnce() -> Arc<T>) -> Arc<T> {
    let place = id as usize;
    if shelf.len() <= place {
        shelf.resize_with(place + 1, || None);
    }
    Arc::clone(shelf[place].get_or_insert_with(fetch))
}
