//! Requests without an answer: is the server dead, is its node stuck, or does this very request hang?
//!
//! A ping after half the patience tells whether the port is alive. After the whole patience, the request is withdrawn. The port
//! answers that by itself, so it does so even if its node hangs.
//!
//! The patience is an option, 2 s by default. The program's code is the user's state machine. `Client::failed` fails only the present
//! attempt: the request goes on to the next server if the retry rules and its deadline allow that.
//!
//! Invariant: a request that the program's code is executing goes to no other server while its port answers. It would stop one
//! node after another. A query that was found executing goes to none afterwards either: it may be why the server was restarted.

use alloc::format;

use super::error::{Failed, TaskError};
use super::{Client, Sent, Stage, group_of};
use crate::RequestId;
use crate::remote::format::messages::{Request, Withdrawal};
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;

impl Client {
    /// Handles the links and requests whose time has come, at each drain. A link has a timer only until its welcome.
    pub(super) fn run_timers(&mut self) {
        // Each handler removes the timer or sets a later one, or leads to a stage that does.
        while let Some(link) = self.opening.first_due(self.now) {
            self.disconnect(link, &Failed::NOT_SENT);
        }
        while let Some(id) = self.timers.first_due(self.now) {
            self.request_due(id);
        }
    }

    /// Handles the timer of a request: the end of its pause, a look at its progress, or its deadline.
    fn request_due(&mut self, id: RequestId) {
        let ask = &self.asks[&id];
        let has_time = self.now < ask.attempts.until();
        match ask.stage {
            // The port has not answered a ping. All requests on that link go on to other servers.
            Stage::Queued(link) | Stage::Sent(Sent { link, .. })
                if self.links[&link].is_silent(self.half_patience(), self.now) =>
            {
                self.leave_silent(link);
            }

            Stage::Paused if has_time => self.advance(id),
            Stage::Queued(link) if has_time => self.check_queued(id, link),
            Stage::Sent(sent) if has_time => self.check_sent(id, sent),

            // In all further cases, the deadline of the request has passed.
            Stage::Sent(sent) => {
                // The ping lets later requests find a dead port, even if each has too short a timeout to wait for the answer.
                self.ping(sent.link);
                self.failed(id, Failed::NO_ANSWER);
            }
            Stage::Executed => {
                // A server has reported that the request took effect, and no earlier attempt has brought the reply.
                let why = ask.lost.clone().unwrap_or_default();
                self.end(id, Err(TaskError::ReplyLost(why)));
            }
            Stage::Queued(link) if self.links[&link].terms.is_none() => {
                // With a timeout below the patience, no request would otherwise leave a server that
                // sends no welcome.
                self.steer_away(id);
                self.end_unless_again(id, Failure::NotDone, None);
            }
            Stage::Paused | Stage::Queued(_) | Stage::NoSession => {
                self.end_unless_again(id, Failure::NotDone, None);
            }
        }
    }

    /// Handles the answer to the withdrawal of an attempt. Ignores it if the request no longer waits for that attempt.
    ///
    /// `Released`: the program's code does not have the request. `Executing`: it has. `Delayed`: the request has only just reached the
    /// port, or waits there for this client to read.
    pub(super) fn withdrawn(&mut self, id: RequestId, attempt: u64, withdrawal: Withdrawal) {
        let (Some(sent), Some(ask)) = (self.latest(id, attempt), self.asks.get_mut(&id)) else {
            return;
        };
        match withdrawal {
            Withdrawal::Released => {
                // All nodes may be slower than the patience, and a withdrawn query has no late reply.
                ask.patience = ask.patience.times(2);
                self.failed(id, Failed::NO_ANSWER);
            }
            Withdrawal::Executing => {
                // The request stays at this server, and only new ones go elsewhere.
                ask.has_hung = ask.kind.is_query();
                let address = &self.links[&sent.link].address;
                ask.refusal = Some(format!(
                    "the state machine at {address} is still executing this request; it was sent to no further node, which it would \
                     probably block, too"
                ));
                self.steer_away(id);
            }
            Withdrawal::Delayed => {
                // The node is not at fault. The next look at the request withdraws it again.
                ask.stage = Stage::Sent(Sent {
                    is_withdrawn: false,
                    ..sent
                })
            }
        }
    }

    /// Asks the port of a link for a sign of life, unless there was one within half the patience.
    fn ping(&mut self, id: LinkId) {
        let half = self.half_patience();
        if let Some(link) = self.links.get_mut(&id) {
            link.ping(half, self.now);
            self.sending.insert(id);
        }
    }

    /// Looks at a request that has been queued for the patience. It goes to the next server if it waits behind others that get no
    /// replies, and otherwise waits as long again.
    fn check_queued(&mut self, id: RequestId, link_id: LinkId) {
        let link = &self.links[&link_id];
        let channel = &link.channels[&self.asks[&id].group];
        let patience = self.options.patience;
        // A link without a welcome has its own deadline, and a large message may delay all replies.
        let is_stuck = link.terms.is_some()
            && channel.served + patience <= self.now
            && !link.is_moving(patience, self.now);
        self.ping(link_id);
        if is_stuck {
            self.failed(id, Failed::NOT_SENT);
        } else {
            self.set_stage(id, Stage::Queued(link_id), self.now + patience);
        }
    }

    /// Looks at an attempt without an answer, which happens once in half the patience. Pings its port. If the attempt is overdue,
    /// withdraws a query or a command. Any other request waits or goes to the next server.
    fn check_sent(&mut self, id: RequestId, mut sent: Sent) {
        self.ping(sent.link);
        let half_patience = self.half_patience();
        let kind = &self.asks[&id].kind;
        let link = self
            .links
            .get_mut(&sent.link)
            .expect("requests leave a link before it ends");
        // Only these run the program's code, which could block the next node, too.
        let may_hang = !sent.asks_cluster && (kind.is_query() || kind.is_command());

        let needs_decision = sent.overdue <= self.now && !sent.is_withdrawn;
        if needs_decision {
            if may_hang {
                // The port's answer tells whether the request may move on. It keeps one that has only just arrived.
                sent.is_withdrawn = true;
                link.put(sent.attempt, &Request::Withdraw(half_patience));
            } else if link.is_moving(self.options.patience, self.now) {
                // The request or its answer may be behind a large message, so it waits on.
            } else {
                self.failed(id, Failed::NO_ANSWER);
                return;
            }
        }
        self.set_stage(id, Stage::Sent(sent), self.now + half_patience);
    }

    /// Sends new requests to another server than the one that keeps this request.
    fn steer_away(&mut self, id: RequestId) {
        let ask = &self.asks[&id];
        let group = group_of(&mut self.groups, ask.group);
        if group.server == ask.server {
            // The request itself stays, so its own round must not change.
            let mut tried = ask.tried.clone();
            group.server = group
                .servers
                .next(ask.server, &mut tried, ask.ranks(&self.hosts));
        }
    }
}
