//! A runtime with its own storage, and its conformance test.
//!
//! `cargo run -p raft-sim --example own_runtime`
//!
//! The storage is a journal of the writes that a node requests. The journal stands for a file: what was written since the last
//! sync is lost with the power. For a log in production, use `raft_core::wal::Wal`, which also compacts the log and detects
//! damage. The example `redb_log` has the parts that this one leaves out, such as snapshots.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "this node takes no snapshots, so the other actions do not occur or are for logs and metrics"
)]

use std::collections::VecDeque;
use std::time::Instant;

use raft_core::{
    Action, Boot, Bytes, Event, Index, Input, Node, Options, Outcome, Payload, Persist, RequestId,
    Restored, Span, Status, Time,
};
use raft_sim::conformance::{self, Capability, Out, Runtime};

/// A record of the journal.
enum Record {
    /// The node started.
    Boot,
    Write(Persist),
}

#[derive(Default)]
struct Journal {
    records: Vec<Record>,
    /// The number of records that survive a loss of power.
    synced: usize,
}

impl Journal {
    fn sync(&mut self) {
        self.synced = self.records.len();
    }

    /// Adds the stored state to that of a new node.
    fn restore(&self, new: &Restored) -> Restored {
        let mut restored = new.clone();
        restored.boot = Boot(0);
        for record in &self.records {
            let write = match record {
                Record::Boot => {
                    restored.boot = restored.boot.next();
                    continue;
                }
                Record::Write(write) => write,
            };
            if let Some(hard_state) = &write.hard_state {
                restored.hard_state = **hard_state;
            }
            // The entries replace all that the log has from the index of the first one on.
            let Some(first) = write.entries.first() else {
                continue;
            };
            let from = first.id.index;
            restored.terms.truncate(from);
            restored.tail.retain(|entry| entry.id.index < from);
            restored.configurations.retain(|(index, _)| *index < from);
            for entry in write.entries.iter() {
                restored.terms.append(entry.id);
                restored.tail.push(entry.clone());
                if let Payload::Configuration(configuration) = &entry.payload {
                    let configuration = (entry.id.index, configuration.clone());
                    restored.configurations.push(configuration);
                }
            }
        }
        restored
    }
}

/// The driver of one node. It does one thing at a time.
#[derive(Default)]
struct Driver {
    journal: Journal,
    options: Options,
    node: Option<Node>,
    actions: VecDeque<Action>,
    /// Reports the last write once it is synced.
    written: Option<Input>,
    /// The state machine.
    applied: Vec<Bytes>,
    /// The reads that the node has confirmed, each with the entry that has to be applied first.
    reads: VecDeque<(RequestId, Index)>,
}

impl Driver {
    fn node(&mut self) -> &mut Node {
        self.node.as_mut().expect("the node runs")
    }

    fn carry_out(&mut self, at: Time, action: Action, out: &mut Out) {
        match action {
            Action::Send(envelope) => out.send(*envelope),
            Action::Persist(write) => {
                self.written = Some(write.persisted());
                self.journal.records.push(Record::Write(write));
            }
            Action::Apply { entries } => {
                let mut index = Index(0);
                for entry in entries.iter() {
                    if let Payload::Command(command) = &entry.payload {
                        self.applied.push(command.clone());
                    }
                    index = entry.id.index;
                }
                self.handle(Event {
                    at,
                    input: Input::Applied { index },
                });
            }
            Action::Resolve {
                request,
                outcome: Outcome::Committed(_),
            } => out.acknowledge(request),
            Action::Resolve {
                request,
                outcome: Outcome::ReadReady(index),
            } => self.reads.push_back((request, index)),
            _ => {}
        }
    }

    /// Answers the reads whose entries are applied. An earlier answer could miss an acknowledged command.
    fn answer_reads(&mut self, out: &mut Out) {
        while let Some(&(request, index)) = self.reads.front()
            && index <= self.status().last_applied
        {
            out.answer(request, self.applied.len());
            self.reads.pop_front();
        }
    }
}

impl Runtime for Driver {
    fn parts(&self) -> &[Capability] {
        &[
            Capability::Membership,
            Capability::LeasePromises,
            Capability::Reads,
        ]
    }

    fn configure(&mut self, options: Options) {
        self.options = options;
    }

    fn start(&mut self, at: Time, new: &Restored, seed: u128) -> Result<(), String> {
        self.journal.records.push(Record::Boot);
        self.journal.sync();
        let restored = self.journal.restore(new);
        let node = Node::new(at, self.options, restored, seed);
        self.node = Some(node.map_err(|error| error.to_string())?);
        Ok(())
    }

    fn status(&self) -> Status<'_> {
        self.node.as_ref().expect("the node runs").status()
    }

    fn next_deadline(&self) -> Option<Time> {
        self.node.as_ref()?.next_deadline()
    }

    fn handle(&mut self, event: Event) {
        self.node().handle(event);
    }

    fn step(&mut self, at: Time, out: &mut Out) -> bool {
        if let Some(action) = self.actions.pop_front() {
            self.carry_out(at, action, out);
            self.answer_reads(out);
            return true;
        }
        // One sync covers all writes of this round. Report them as durable only afterwards.
        if let Some(input) = self.written.take() {
            self.journal.sync();
            self.handle(Event { at, input });
            return true;
        }
        let mut actions = Vec::new();
        self.node().drain(&mut actions);
        self.actions.extend(actions);
        !self.actions.is_empty()
    }

    fn applied(&self) -> &[Bytes] {
        &self.applied
    }

    fn lose_power(&mut self, pattern: u64) {
        let mut journal = std::mem::take(&mut self.journal);
        // Some of the last records may have reached the disk, but none without those before it.
        let unsynced = (journal.records.len() - journal.synced) as u64;
        let survive = usize::try_from(pattern % (unsynced + 1)).expect("it is a number of records");
        journal.records.truncate(journal.synced + survive);
        *self = Self {
            journal,
            options: self.options,
            ..Self::default()
        };
    }
}

fn main() {
    #[expect(clippy::disallowed_methods, reason = "a runtime needs a clock")]
    let begun = Instant::now();
    let clock = || Time(0) + Span::from(begun.elapsed());
    conformance::check_clock(clock);
    conformance::check(0..50, |_| Driver::default());
    println!("50 runs without a mistake");
}
