//! Converts the steps of the explorer to a schedule, and plays it in the simulator with real logs and the
//! complete invariant checker.

use raft_core::{NodeId, Span, Time};

use super::catalogue::After;
use super::host::{Cause, Wish, options};
use super::names::ELECTION_TIMEOUT;
use super::situation::{Move, Situation, Walker};
use crate::analysis::schedule::Schedule;
use crate::events::order::AdminCommand;
use crate::events::recorder::named;
use crate::events::step::{Line, Sent, Step};
use crate::simulation::register_setup;
use crate::workload::Request;
use crate::workload::registers::{RegisterCommand, RegisterQuery, Registers};
use crate::world::player::Player;

/// Limit of disk operations after one step of a node.
const WORK_MAX: usize = 100;

/// A schedule that is built while it is played.
pub(super) struct Course {
    pub(super) schedule: Schedule,
    player: Player<Registers>,
    /// Messages in flight, by the explorer's id.
    sent: Vec<(u32, Sent)>,
}

impl Course {
    pub(super) fn new(nodes: u8) -> Self {
        let mut schedule = Schedule::empty();
        schedule.plan.nodes = nodes.into();
        schedule.plan.options = options();
        let player = Player::new(register_setup(&schedule.plan));
        let mut course = Self {
            schedule,
            player,
            sent: Vec::new(),
        };
        for node in 1..=u64::from(nodes) {
            course.happen(Step::Start { node: NodeId(node) });
        }
        course
    }

    fn happen(&mut self, step: Step) {
        let acts = step.is_input();
        self.play(step, None, acts);
    }

    fn play(&mut self, step: Step, at: Option<Time>, acts: bool) {
        let line = Line { step, at, acts };
        let requests = &self.schedule.requests;
        // A panic ends the schedule, and may be the violation that it shows.
        self.player
            .watch(|player| player.play(&line, &|op, _| requests.get(&op).cloned()));
        self.schedule.lines.push(line);
    }

    fn ask(&mut self, node: NodeId, wish: Wish) {
        let op = wish.number();
        let request = match wish {
            Wish::Command(number) => Request::Command(RegisterCommand::set(0, number.into())),
            Wish::Read => Request::Query(RegisterQuery::of(0)),
            Wish::Transfer(to) => {
                let to = Some(NodeId(u64::from(to) + 1));
                let order = AdminCommand::Transfer { to };
                return self.happen(Step::Order { node, order });
            }
            Wish::Removal(gone) => {
                let gone = NodeId(u64::from(gone) + 1);
                let order = AdminCommand::Remove { node: gone };
                return self.happen(Step::Order { node, order });
            }
            Wish::Snapshot => return self.happen(Step::Snapshot { node }),
        };
        self.schedule.requests.insert(op, request);
        self.happen(Step::Request { node, op });
    }

    /// Adds and plays a step of the explorer.
    pub(super) fn tell(&mut self, walker: &mut Walker<'_>, from: &Situation, step: Move) {
        let (was, done) = walker.steps_of(from, step);
        let node = was.host.number();
        match step.cause {
            Cause::Message(id) => {
                if let Some(place) = self.sent.iter().position(|(other, _)| *other == id) {
                    let message = self.sent[place].1.clone();
                    if !step.again {
                        self.sent.remove(place);
                    }
                    self.happen(Step::Deliver { message });
                }
            }
            Cause::Ticked => self.happen(Step::Timeout { node }),
            Cause::Waited => {
                // Advances the clock to just before the election timeout, if that is the next deadline.
                let now = self.player.world.now;
                let far = now + Span(ELECTION_TIMEOUT.0 / 2);
                let due = self.player.world.next_deadline(node);
                let due = due.filter(|due| *due > far);
                let at = Some(due.map_or(now + ELECTION_TIMEOUT, |due| Time(due.0 - 1)));
                self.play(Step::Drain { node }, at, false);
            }
            Cause::Deserted => {
                let at = self.player.world.now + Span(2 * ELECTION_TIMEOUT.0);
                self.play(Step::Timeout { node }, Some(at), true);
            }
            Cause::Written => self.happen(Step::Disk { node }),
            Cause::Asked(wish) => self.ask(node, wish),
        }
        match step.after {
            After::Settled | After::Ended => self.work(node, true),
            // Operations that concern only snapshots complete immediately.
            After::Waiting => self.work(node, false),
            After::Crashed(durable) => {
                (0..durable).for_each(|_| self.happen(Step::Disk { node }));
            }
        }
        for message in &done.sent {
            let latest = Sent {
                nth: u32::MAX,
                ..named(&message.parcel.told())
            };
            let sent = self.player.sent_like(&latest);
            self.sent.extend(sent.map(|sent| (message.id, sent)));
        }
        // The explorer has no steps for these messages.
        while let Some(message) = self.player.extensions.pop_front() {
            self.happen(Step::Deliver { message });
        }
        if step.after.restarts() {
            self.happen(Step::LosePower { node, pattern: 0 });
            self.happen(Step::Start { node });
        }
    }

    /// Completes the pending operations on snapshots, and those on the log if `settles`.
    fn work(&mut self, node: NodeId, settles: bool) {
        for _ in 0..WORK_MAX {
            if self.player.world.snapshot_lane_is_busy(node) {
                self.happen(Step::Snapshots { node });
            } else if settles && self.player.world.lane_is_busy(node) {
                self.happen(Step::Disk { node });
            } else {
                return;
            }
        }
    }
}
