//! Sends requests on the links, and receives the answers.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::Display;

use bytes::{Bytes, BytesMut};

use super::error::{Cause, Failed};
use super::interface::ClientOutput;
use super::link::Attempt;
use super::sessions::Sessions;
use super::task::{Kind, invalid_reply};
use super::{Ask, Client, Sent, Stage, group_of};
use crate::remote::format::calls::{Call, Order, encode, take};
use crate::remote::format::frame::take_frame;
use crate::remote::format::messages::{
    ANSWER_BYTES_MAX, Answer, PING, Refusal, Request, Terms, Welcome,
};
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::replica::Position;
use crate::{ClusterId, RequestId};

/// The length of the serial number of a command, which a call may use besides the limit for requests.
const SERIAL_BYTES: usize = 32;

impl Client {
    /// Sends queued requests, up to the limits of the server.
    pub(super) fn send(&mut self, id: LinkId) {
        while let Some(request) = self.links.get_mut(&id).and_then(|link| link.next_request()) {
            if let Err(failed) = self.send_attempt(id, request) {
                self.failed(request, failed);
            }
        }
        if let Some(link) = self.links.get_mut(&id)
            && !link.output.is_empty()
            && !core::mem::replace(&mut link.is_writing, true)
        {
            self.outputs.push(ClientOutput::Write(id));
        }
    }

    pub(super) fn written(&mut self, id: LinkId, count: usize) {
        let Some(link) = self.links.get_mut(&id).filter(|_| count > 0) else {
            return;
        };
        link.output.advance(count);
        if link.output.is_empty() {
            link.is_writing = false;
        } else {
            link.uploaded = self.now;
        }
        if !link.turns.is_empty() {
            self.sending.insert(id);
        }
    }

    pub(super) fn received(&mut self, id: LinkId, bytes: &[u8]) {
        let Some(link) = self.links.get_mut(&id).filter(|_| !bytes.is_empty()) else {
            return;
        };
        link.input.extend_from_slice(bytes);
        link.heard = self.now;
        link.pinged = None;
        self.sending.insert(id);
        if link.terms.is_none()
            && let Err(failed) = self.take_welcome(id)
        {
            return self.disconnect(id, &failed);
        }
        while let Some(link) = self.links.get_mut(&id).filter(|link| link.terms.is_some()) {
            match next_answer(&mut link.input) {
                Ok(Some((number, answer))) => self.take_answer(id, number, answer),
                Ok(None) => return,
                Err(why) => {
                    return self.disconnect(id, &Failed(Failure::NotDone, Cause::Broken(why)));
                }
            }
        }
    }

    fn send_attempt(&mut self, id: LinkId, request: RequestId) -> Result<(), Failed> {
        let number = self.next_number();
        let half = self.half_patience();
        let ask = self
            .asks
            .get_mut(&request)
            .expect("a request leaves its queue when it ends");
        let link = self
            .links
            .get_mut(&id)
            .expect("the request is from this link");
        let terms = link.terms.as_ref().expect("requests wait for the welcome");
        let cluster = link.channels[&ask.group].cluster;
        ask.check_server(terms, cluster)?;
        // Hosts name no cluster in their welcome, and servers that have just started. Those before format 1.2 cannot be asked.
        let asks_cluster =
            ask.needs_cluster() && cluster == ClusterId::NONE && terms.member.is_some();
        let message = if asks_cluster {
            Request::Call(encode(&Call::Position, &[]))
        } else {
            ask.message(&group_of(&mut self.groups, ask.group).sessions)
        };
        check_size(&message, terms)?;
        let bytes = (asks_cluster || !ask.kind.is_poll()).then_some(message.bytes() as u64);
        link.begin_attempt(
            number,
            Attempt {
                request,
                group: ask.group,
                cluster,
                bytes,
                asks_cluster,
            },
            message,
        );
        if ask.kind.is_change() && !asks_cluster {
            ask.cluster = cluster;
        }
        let expected = if asks_cluster {
            self.now
        } else {
            self.now + ask.kind.wait()
        };
        let overdue = expected + ask.patience;
        ask.unanswered += 1;
        self.set_stage(
            request,
            Stage::Sent(Sent {
                link: id,
                attempt: number,
                overdue,
                asks_cluster,
                is_withdrawn: false,
            }),
            expected + half,
        );
        Ok(())
    }

    fn take_answer(&mut self, id: LinkId, number: u64, answer: Answer) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        if let Answer::Withdrawn(withdrawal) = answer {
            if let Some(attempt) = link.attempts.get(&number).copied() {
                self.withdrawn(attempt.request, number, withdrawal);
            }
            return;
        }
        let server = link.server;
        if number == PING
            && link.group.is_some()
            && let Answer::Reply(list) = answer
        {
            return self.learn_hosts(server, list);
        }
        let Some(attempt) = link.end_attempt(number, &answer, self.now) else {
            return;
        };
        let outcome = match answer {
            Answer::Reply(reply) if attempt.asks_cluster => {
                self.cluster_named(id, number, attempt, reply)
            }
            Answer::Reply(reply) => self.replied(server, attempt, reply),
            Answer::Registered(session) => {
                group_of(&mut self.groups, attempt.group)
                    .sessions
                    .opened(attempt.cluster, session);
                self.with_room.insert(attempt.group);
                self.replied(server, attempt, Bytes::new())
            }
            Answer::Failed(failure, why) => {
                // The cause may explain another request, whose outcome is known.
                let cause = why.trim_start_matches("the outcome is not known: ");
                Err(Failed(failure, Cause::Refusal(cause.to_string())))
            }
            Answer::OtherCluster => {
                if let Some(channel) = link
                    .channels
                    .get_mut(&attempt.group)
                    .filter(|channel| channel.cluster == attempt.cluster)
                {
                    channel.cluster = ClusterId::NONE;
                }
                Err(Failed(
                    Failure::NotDone,
                    Cause::Refusal(Refusal::LeftCluster.to_string()),
                ))
            }
            Answer::Withdrawn(_) => unreachable!("it ends no attempt"),
        };
        if let Err(failed) = outcome
            && self.latest(attempt.request, number).is_some()
        {
            self.failed(attempt.request, failed);
        }
        self.attempt_over(attempt.request);
    }

    /// Takes the cluster of a server from its position, and queues the request that has waited for it.
    fn cluster_named(
        &mut self,
        id: LinkId,
        number: u64,
        attempt: Attempt,
        mut reply: Bytes,
    ) -> Result<(), Failed> {
        let position =
            take::<Position>(&mut reply).filter(|position| position.cluster != ClusterId::NONE);
        let position = position.ok_or_else(|| {
            Failed(
                Failure::NotHere,
                Cause::Refusal(invalid_reply().to_string()),
            )
        })?;
        let channel = self
            .links
            .get_mut(&id)
            .and_then(|link| link.channels.get_mut(&attempt.group));
        if let Some(channel) = channel.filter(|channel| channel.cluster == ClusterId::NONE) {
            channel.cluster = position.cluster;
        }
        if self.latest(attempt.request, number).is_some() {
            self.advance(attempt.request);
        }
        Ok(())
    }
}

impl Ask {
    /// Returns whether the client has to know the cluster of a server before it sends this request there.
    fn needs_cluster(&self) -> bool {
        matches!(self.kind, Kind::Register)
            || self.kind.is_change()
            || self.cluster != ClusterId::NONE
    }

    fn message(&self, sessions: &Sessions) -> Request {
        match &self.kind {
            Kind::Register => Request::Register,
            Kind::End(session) => Request::End(*session),
            Kind::Query(consistency, query) => Request::Query(*consistency, query.clone()),
            Kind::Call(call @ Call::Order(_, Order::Host(rest)), _) | Kind::Call(call, rest) => {
                Request::Call(encode(call, rest))
            }
            Kind::Command(command) => {
                let serial = self
                    .serial
                    .expect("a command has a serial number before it is queued");
                Request::Command(sessions.again(self.cluster, serial), command.clone())
            }
        }
    }

    /// Checks that this request may be sent to a server, which belongs to the cluster `found`.
    fn check_server(&self, terms: &Terms, found: ClusterId) -> Result<(), Failed> {
        if matches!(self.kind, Kind::Call(..)) && terms.member.is_none() {
            let why = "the server runs an earlier release of this library, which lacks this call: upgrade it";
            return Err(Failed(Failure::NotHere, Cause::Refusal(why.to_string())));
        }
        if let Kind::Call(Call::Order(Some(node), _), _) = self.kind
            && terms.node() != Some(node)
        {
            return Err(Failed(Failure::NotHere, Cause::OtherNode(node)));
        }
        // Servers before format 1.2 name no cluster, and may be members of the same one as later servers.
        let expected = self.cluster;
        if expected == found || expected == ClusterId::NONE || found == ClusterId::NONE {
            return Ok(());
        }
        // A command goes on in a new session, unless an earlier attempt may have taken effect.
        let failure = if self.kind.is_command() {
            Failure::SessionEnded
        } else {
            Failure::NotHere
        };
        Err(Failed(failure, Cause::OtherCluster { expected, found }))
    }
}

fn check_size(request: &Request, terms: &Terms) -> Result<(), Failed> {
    let spare = if matches!(request, Request::Call(_)) {
        SERIAL_BYTES
    } else {
        0
    };
    let bytes = request.bytes().saturating_sub(spare);
    let limit = terms.request_bytes_max;
    if bytes as u64 > limit {
        let why = format!("a request of {bytes} bytes exceeds the server's limit of {limit}");
        return Err(Failed(Failure::Refused, Cause::Refusal(why)));
    }
    Ok(())
}

/// Removes the next complete answer. An error says why the connection ends.
fn next_answer(input: &mut BytesMut) -> Result<Option<(u64, Answer)>, String> {
    fn invalid(error: impl Display) -> String {
        format!("the server sent an invalid answer: {error}")
    }
    match take_frame(input, ANSWER_BYTES_MAX).map_err(invalid)? {
        Some(body) if Welcome::is_one(&body) => {
            Err(match Welcome::decode(body).map_err(invalid)? {
                Welcome::Refused { why, .. } => why,
                Welcome::Accepted(_) => "the server began again".to_string(),
            })
        }
        Some(body) => Answer::decode(body).map(Some).map_err(invalid),
        None => Ok(None),
    }
}
