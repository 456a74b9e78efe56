//! The operations of the clients, and the verdict on them.
//!
//! A group has several keys, one after the other, which keeps the texts short. Linearizability is local, so the history of
//! a group is linearizable if that of each key is.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use raft_core::{GroupId, NodeId};
use raft_sim::history::{Call, ModelKind, Operation, Value, Verdict, check, to_json_lines};

use super::process::Process;
use super::program::{Answer, Order};

/// The operations on a group before it changes to the next key.
const OPERATIONS_EACH: u64 = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Append,
    Read,
    /// A read of all keys of the group.
    ReadAll,
}

/// The outcomes of the operations at one host.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub(super) writes: u64,
    pub(super) reads: u64,
    pub(super) unknown_writes: u64,
    /// Refusals because of a full disk.
    pub(super) full: u64,
}

#[derive(Default)]
pub(super) struct Seen {
    operations: Vec<Operation>,
    /// The number of operations that were begun, in all groups and in each.
    begun: u64,
    begun_in: BTreeMap<GroupId, u64>,
    pub(super) tallies: BTreeMap<NodeId, Tally>,
    /// The number of other refusals and of reads without a result, by their message without numbers.
    failures: BTreeMap<String, u64>,
    /// For each group, when its latest acknowledged write was invoked.
    pub(super) written: BTreeMap<GroupId, u64>,
    /// For each replica, when its latest successful read of all keys was invoked.
    pub(super) read_all: BTreeMap<(GroupId, NodeId), u64>,
}

/// An operation that has begun.
#[derive(Clone, Copy)]
struct Begun {
    /// It also serves as the id of the client, because operations overlap freely.
    number: u64,
    kind: Kind,
    host: NodeId,
    group: GroupId,
    key: u64,
    invoked: u64,
}

impl Begun {
    fn text(self) -> String {
        format!("{};", self.number)
    }

    fn operation(self, key: u64, call: Call, returned: Option<u64>) -> Operation {
        let key = format!("group {}, key {key}", self.group);
        Operation::new(self.number, key, call, self.invoked, returned)
    }
}

impl Seen {
    /// Records an outcome. A refused write is left out, so the history is not linearizable if a read finds it.
    fn end(&mut self, begun: Begun, answer: Answer, now: u64) {
        let tally = self.tallies.entry(begun.host).or_default();
        let append = |returned| begun.operation(begun.key, Call::Append(begun.text()), returned);
        match (begun.kind, answer) {
            (Kind::Append, Answer::Done) => {
                tally.writes += 1;
                self.operations.push(append(Some(now)));
                let written = self.written.entry(begun.group).or_default();
                *written = begun.invoked.max(*written);
            }
            (Kind::Append, Answer::Unknown(_)) => {
                tally.unknown_writes += 1;
                self.operations.push(append(None));
            }
            (Kind::Read | Kind::ReadAll, Answer::Texts(mut texts)) => {
                tally.reads += 1;
                let mut first = begun.key;
                if begun.kind == Kind::ReadAll {
                    first = 0;
                    let replica = (begun.group, begun.host);
                    self.read_all.insert(replica, begun.invoked);
                }
                for key in first..=begun.key {
                    let read = Call::Read(texts.remove(&key).map_or(Value::Null, Value::Text));
                    self.operations.push(begun.operation(key, read, Some(now)));
                }
                assert!(texts.is_empty(), "nobody wrote {texts:?}");
            }
            (_, Answer::Full) => tally.full += 1,
            (_, Answer::Refused(mut message) | Answer::Unknown(mut message)) => {
                message.retain(|letter| !letter.is_ascii_digit());
                *self.failures.entry(message).or_default() += 1;
            }
            (kind, answer) => panic!("{kind:?} is answered with {answer:?}"),
        }
    }

    pub(super) fn total(&self, counter: impl Fn(&Tally) -> u64) -> u64 {
        self.tallies.values().map(counter).sum()
    }

    /// Checks that the history is linearizable. Otherwise saves it in a folder.
    pub(super) fn judge(&self, folder: &Path) {
        if let Verdict::NotLinearizable(found) = verdict(&self.operations) {
            let file = folder.join("history.jsonl");
            std::fs::write(&file, to_json_lines(&self.operations)).unwrap();
            let file = file.display();
            panic!("{found}\n`raft-sim check --model kv {file}` shows the history");
        }
    }

    /// Checks the check: it must refuse the history of a key whose latest acknowledged write no read has seen.
    pub(super) fn judge_with_a_lost_write(&self) {
        let mut latest_first = self.operations.iter().rev();
        let (key, lost) = latest_first
            .find_map(|operation| match &operation.call {
                Call::Append(text) if operation.returned.is_some() => Some((&operation.key, text)),
                _ => None,
            })
            .unwrap();
        let of_key = self
            .operations
            .iter()
            .filter(|operation| operation.key == *key);
        let mut operations: Vec<Operation> = of_key.cloned().collect();
        for operation in &mut operations {
            if let Call::Read(Value::Text(text)) = &operation.call {
                let kept: String = text
                    .split_inclusive(';')
                    .filter(|appended| appended != lost)
                    .collect();
                let kept = Some(kept).filter(|kept| !kept.is_empty());
                operation.call = Call::Read(kept.map_or(Value::Null, Value::Text));
            }
        }
        let is_noticed = matches!(verdict(&operations), Verdict::NotLinearizable(_));
        assert!(is_noticed, "the loss of {lost} in {key} is not noticed");
    }
}

/// Returns the exact verdict: without a time limit it is never `Unknown`.
fn verdict(operations: &[Operation]) -> Verdict {
    check(operations, ModelKind::Kv, || false)
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} acknowledged writes, {} reads, {} writes of unknown outcome, {} refusals by full disks",
            self.total(|tally| tally.writes),
            self.total(|tally| tally.reads),
            self.total(|tally| tally.unknown_writes),
            self.total(|tally| tally.full),
        )?;
        let mut failures = self.failures.iter();
        failures.try_for_each(|(message, count)| write!(f, "\n  {count} times: {message}"))
    }
}

/// Runs operations and records them.
#[derive(Clone)]
pub(super) struct History {
    start: Instant,
    seen: Arc<Mutex<Seen>>,
}

impl History {
    #[expect(clippy::disallowed_methods, reason = "the history has real times")]
    pub(super) fn new() -> Self {
        Self {
            start: Instant::now(),
            seen: Arc::default(),
        }
    }

    /// Returns the time in microseconds.
    pub(super) fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap()
    }

    pub(super) fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap()
    }

    pub(super) fn tally(&self, host: NodeId) -> Tally {
        self.seen().tallies.get(&host).copied().unwrap_or_default()
    }

    /// Begins an operation on the present key of a group.
    pub(super) fn begin(&self, process: &Process, group: GroupId, kind: Kind) {
        let mut seen = self.seen();
        seen.begun += 1;
        let count = seen.begun_in.entry(group).or_default();
        *count += 1;
        let begun = Begun {
            key: *count / OPERATIONS_EACH,
            number: seen.begun,
            kind,
            host: process.node,
            group,
            invoked: self.now(),
        };
        drop(seen);
        let order = match kind {
            Kind::Append => Order::Append(group, begun.key, begun.text()),
            Kind::Read => Order::Read(group, Some(begun.key)),
            Kind::ReadAll => Order::Read(group, None),
        };
        let history = self.clone();
        process.send(&order, move |answer| {
            let now = history.now();
            history.seen().end(begun, answer, now);
        });
    }
}
