//! Where `EVAL` and other routines become a log entry: the writes of a job form one transaction.
//!
//! Invariant: a reply leaves the node only after a transaction with the keys that it depends on, or from a fresh state.

use std::collections::BTreeSet;

use raft_core::replica::Stale;
use raft_core::{Rejection, Span, Time};
use raft_threaded::ClientError;
use raft_threaded::front::Answer;

use super::client::{Claim, Origin, Queue, Stage};
use super::jobs::{Running, SHORT};
use super::outcome::Outcome;
use super::{BUSY_WAITING, Routines, View};
use crate::compute::overlay::Stop;
use crate::execute::{Finished, Run};
use crate::parse::{Reads, Routine};
use crate::port::commands::consistency;
use crate::port::errors::refuse;
use crate::resp::Reply;
use crate::store::{KvCommand, KvReply, Watched};

/// The time after a routine has used an undeclared key, in which others probably do so, too.
const WHOLE_TIME: Span = Span::from_millis(1_000);

/// Routines whose writes are proposed together.
#[derive(Debug)]
pub(super) struct Group {
    number: u64,
    pub(super) queue: Queue,
    pub(super) is_at_leader: bool,
    runs: Vec<(Claim, Vec<Run>)>,
    watched: Watched,
    proposed: Time,
}

impl Routines {
    /// Goes on with the result of a job.
    pub(super) fn finished(&mut self, job: Running, finished: Finished, view: &View<'_>) {
        let mut runs = finished.runs.into_iter();
        let mut stop = finished.stop;
        let mut watched = finished.watched;
        let steps = finished.steps;
        let mut group = Vec::new();
        let mut is_void = false;
        for &(claim, calls) in &job.claims {
            let runs: Vec<Run> = runs.by_ref().take(calls).collect();
            let stop = stop.take_if(|_| runs.len() < calls);
            if self.claimed(claim).is_none() {
                // The client was told that its routine had no effect.
                is_void |= !runs.is_empty();
                continue;
            }
            if view.is_wrong {
                self.fail_claimed(claim.origin, &refuse(&Rejection::WrongState.into()));
                self.release(claim.origin);
                continue;
            }
            if !view.serves(claim.origin) {
                is_void |= !runs.is_empty();
                self.decline(claim.origin);
                continue;
            }
            if let Some(stop) = stop {
                self.stopped(claim.origin, runs.len(), stop, &job, view);
            }
            if runs.is_empty() {
                self.release(claim.origin);
                continue;
            }
            if job.queue == Queue::Long
                && view.now - job.began < SHORT.processor
                && let Some(client) = self.clients.get_mut(&claim.origin)
            {
                // Other arguments, or a busy machine, caused the earlier long run.
                client.tasks[0].is_long = false;
                self.slow.note(&client.tasks[0].routine, false);
            }
            group.push((claim.origin, runs));
        }
        if steps.is_empty() || is_void || group.is_empty() {
            for (origin, runs) in group {
                if steps.is_empty() {
                    self.complete_without_writes(origin, runs, job.age);
                }
                self.release(origin);
            }
            return;
        }
        self.last_number += 1;
        let number = self.last_number;
        let runs = group.into_iter().map(|(origin, runs)| {
            let mut left = 0..runs.len();
            let claim = self.claim(origin, Stage::Proposed, |_| left.next().is_some());
            (claim, runs)
        });
        view.store.renew(&mut watched.0);
        let group = Group {
            number,
            queue: job.queue,
            is_at_leader: view.leads(),
            runs: runs.collect(),
            watched: watched.clone(),
            proposed: view.now,
        };
        self.under_way.add(number, job.queue, &steps);
        self.proposals
            .push((group, KvCommand::All { watched, steps }));
    }

    /// Prepares the next run of the client's task at this place, or answers it if there is to be none. A task that is not
    /// the first just runs again, because it saw writes that may not be executed.
    fn stopped(
        &mut self,
        origin: Origin,
        place: usize,
        stop: Stop,
        job: &Running,
        view: &View<'_>,
    ) {
        let long_time = self.long_time();
        let Some(client) = self.clients.get_mut(&origin) else {
            return;
        };
        let task = &mut client.tasks[place];
        let is_final = place == 0 && task.is_fresh;
        let error = match stop {
            Stop::Missing => return self.whole_until = view.now + WHOLE_TIME,
            Stop::Fresh => return task.needs_fresh = true,
            Stop::Oversized if place == 0 => return self.decline(origin),
            Stop::Oversized => return,
            Stop::Slow if job.queue != Queue::Long => {
                task.is_long = true;
                self.slow.note(&task.routine, true);
                return self.route_again(job.queue);
            }
            Stop::Slow if job.limits.elapsed < long_time => BUSY_WAITING.to_string(),
            Stop::Slow => format!(
                "ERR the script or transaction exceeds the limit of {} ms; it had no effect",
                long_time.0 / 1_000_000
            ),
            // Something else may have ended the worker.
            Stop::Crashed(_) if !(task.has_crashed && is_final) => {
                return (task.has_crashed, task.needs_fresh) = (true, true);
            }
            Stop::Crashed(cause) => format!(
                "ERR the worker that ran the script failed: {cause}; the script had no effect"
            ),
            Stop::Refused(_) => unreachable!("a refusal is a reply"),
        };
        self.fail(origin, Reply::Error(error));
    }

    /// Lets the clients in a queue choose again, because their script may be one that has turned out to be long.
    fn route_again(&mut self, queue: Queue) {
        let waiting = self.ready.range((queue, 0)..=(queue, u64::MAX));
        for (place, origin) in Vec::from_iter(waiting.map(|(place, origin)| (*place, *origin))) {
            self.ready.remove(&place);
            self.release(origin);
        }
    }

    /// Answers routines of a job that wrote nothing. One whose state may be old runs again once that is confirmed, and so
    /// do all that follow it.
    fn complete_without_writes(&mut self, origin: Origin, runs: Vec<Run>, age: Option<Span>) {
        for Run { reply, keys, .. } in runs {
            let client = self.clients.get_mut(&origin);
            let Some(task) = client.and_then(|client| client.tasks.front_mut()) else {
                return;
            };
            if !task.is_fresh && !keys.is_empty() {
                task.needs_fresh = true;
                return;
            }
            let reply = match (task.reads, &*task.routine) {
                (Some(Reads::Stale(_)), Routine::Stale(_)) => {
                    consistency::told(Stale { reply, age })
                }
                (Some(Reads::Stale(age_max)), _) => {
                    let nothing = Stale {
                        reply: Reply::Null,
                        age,
                    };
                    if let error @ Reply::Error(_) = consistency::within(age_max, nothing) {
                        self.fail(origin, error);
                        continue;
                    }
                    reply
                }
                (Some(Reads::Fresh(_)) | None, _) => reply,
            };
            self.answer(origin, Outcome::decode(reply));
        }
    }

    /// Goes on with the result of a transaction.
    pub(super) fn applied(&mut self, group: Group, result: Result<Answer<KvReply>, ClientError>) {
        self.ended_since = Some(group.proposed);
        let steps = match result {
            Ok(Answer::Reply(found)) if found.reply != Reply::NullArray => Ok(found.reply),
            Ok(_) => return self.failed.push(group),
            Err(error) => Err(refuse(&error)),
        };
        self.under_way.remove(group.number);
        for (claim, runs) in group.runs {
            if self.claimed(claim).is_none() {
                continue;
            }
            for run in runs {
                match &steps {
                    Ok(steps) => self.answer(claim.origin, Outcome::decode(run.completed(steps))),
                    Err(error) => self.fail(claim.origin, error.clone()),
                }
            }
            self.release(claim.origin);
        }
    }

    /// Takes back the routines of a transaction that was not executed. Those that have read what others changed run
    /// separately from the others.
    pub(super) fn give_back(&mut self, mut group: Group, view: &View<'_>) {
        self.under_way.remove(group.number);
        view.store.renew(&mut group.watched.0);
        let watched = group.watched.0.iter();
        let changed = watched.filter(|(key, version)| view.store.version(key) != *version);
        let changed = BTreeSet::from_iter(changed.map(|(key, _)| key));
        for (claim, runs) in &group.runs {
            let Some(client) = self.claimed(*claim) else {
                continue;
            };
            let mut keys = runs.iter().flat_map(|run| &run.keys);
            let is_contended = keys.any(|key| changed.contains(key));
            for (place, task) in client.claimed_tasks().enumerate() {
                // The entry was applied after the routine arrived.
                task.is_fresh = true;
                // A follower runs the first one alone, and then offers the others to the leader.
                task.is_contended = is_contended && (place == 0 || view.leads());
            }
            self.release(claim.origin);
        }
    }
}
