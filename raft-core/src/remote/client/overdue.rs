//! Requests without an answer: is the server dead, is its node stuck, or does this very request hang?
//!
//! A ping after half the patience tells whether the port is alive. After the whole patience, the request is withdrawn. The port
//! answers that by itself, so it does so even if its node hangs.
//!
//! Invariant: a request that the program's code is executing goes to no other server while its port answers. It would stop one
//! node after another. A query that was found executing goes to none afterwards either: it may be why the server was restarted.

use alloc::format;

use super::error::{Cause, Failed, TaskError};
use super::{Client, Sent, Stage, group_of};
use crate::RequestId;
use crate::remote::format::messages::{Request, Withdrawal};
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;

const NO_ANSWER: Failed = Failed(Failure::Unknown, Cause::Silence);
const NOT_SENT: Failed = Failed(Failure::NotDone, Cause::Silence);

impl Client {
    /// Handles the links and requests whose time has come.
    pub(super) fn run_timers(&mut self) {
        while let Some((_, link)) = self
            .opening
            .first()
            .copied()
            .filter(|(due, _)| *due <= self.now)
        {
            self.disconnect(link, &NOT_SENT);
        }
        while let Some((_, id)) = self
            .timers
            .first()
            .copied()
            .filter(|(due, _)| *due <= self.now)
        {
            let ask = &self.asks[&id];
            let has_time = self.now < ask.attempts.until();
            match ask.stage {
                Stage::Queued(link) | Stage::Sent(Sent { link, .. })
                    if self.links[&link].is_silent(self.half_patience(), self.now) =>
                {
                    self.leave_silent(link);
                }
                Stage::Paused if has_time => self.advance(id),
                Stage::Queued(link) if has_time => self.check_queued(id, link),
                Stage::Sent(sent) if has_time => self.check_sent(id, sent),
                Stage::Sent(sent) => {
                    self.ping(sent.link);
                    self.failed(id, NO_ANSWER);
                }
                Stage::Executed => self.end(
                    id,
                    Err(TaskError::ReplyLost(ask.lost.clone().unwrap_or_default())),
                ),
                Stage::Paused | Stage::Queued(_) | Stage::NoSession => {
                    self.end_unless_again(id, Failure::NotDone, None)
                }
            }
        }
    }

    /// Handles the answer to a withdrawal.
    pub(super) fn withdrawn(&mut self, id: RequestId, attempt: u64, withdrawal: Withdrawal) {
        let (Some(sent), Some(ask)) = (self.latest(id, attempt), self.asks.get_mut(&id)) else {
            return;
        };
        match withdrawal {
            Withdrawal::Released => {
                // All nodes may be slower than the patience, and a withdrawn query has no late reply.
                ask.patience = ask.patience.times(2);
                self.failed(id, NO_ANSWER);
            }
            Withdrawal::Executing => {
                ask.has_hung = ask.kind.is_query();
                let address = &self.links[&sent.link].address;
                ask.refusal = Some(format!(
                    "the state machine at {address} is still executing this request; it was sent to no further node, which it would \
                     probably block, too"
                ));
                self.steer_away(id);
            }
            Withdrawal::Delayed => {
                ask.stage = Stage::Sent(Sent {
                    is_withdrawn: false,
                    ..sent
                })
            }
        }
    }

    fn ping(&mut self, id: LinkId) {
        let half = self.half_patience();
        if let Some(link) = self.links.get_mut(&id) {
            link.ping(half, self.now);
            self.sending.insert(id);
        }
    }

    /// Takes a request to the next server if it waits behind others that get no replies.
    fn check_queued(&mut self, id: RequestId, link_id: LinkId) {
        let link = &self.links[&link_id];
        let channel = &link.channels[&self.asks[&id].group];
        let patience = self.options.patience;
        let is_stuck = link.terms.is_some()
            && channel.served + patience <= self.now
            && !link.is_moving(patience, self.now);
        self.ping(link_id);
        if is_stuck {
            self.failed(id, NOT_SENT);
        } else {
            self.set_stage(id, Stage::Queued(link_id), self.now + patience);
        }
    }

    fn check_sent(&mut self, id: RequestId, mut sent: Sent) {
        self.ping(sent.link);
        let half = self.half_patience();
        let kind = &self.asks[&id].kind;
        let link = self
            .links
            .get_mut(&sent.link)
            .expect("requests leave a link before it ends");
        let may_hang = !sent.asks_cluster && (kind.is_query() || kind.is_command());
        if self.now < sent.overdue || sent.is_withdrawn {
            // It waits on.
        } else if may_hang && link.is_recent() {
            sent.is_withdrawn = true;
            link.put(sent.attempt, &Request::Withdraw(half));
        } else if link.is_moving(self.options.patience, self.now) {
            // The request or its answer may be behind a large message.
        } else if may_hang && kind.is_query() {
            // An older port cannot tell. Its node fails the queries that have not begun within its request timeout.
            self.steer_away(id);
        } else {
            return self.failed(id, NO_ANSWER);
        }
        self.set_stage(id, Stage::Sent(sent), self.now + half);
    }

    /// Sends new requests to another server than the one that keeps this request.
    fn steer_away(&mut self, id: RequestId) {
        let ask = &self.asks[&id];
        let group = group_of(&mut self.groups, ask.group);
        if group.server == ask.server {
            group.server = group.servers.next(ask.server, &mut ask.tried.clone());
        }
    }
}
