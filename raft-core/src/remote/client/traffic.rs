//! Sends requests on the links, and receives the answers.
//!
//! A drain calls `send`, and the inputs of the driver call `written` and `received`. An `Ask` is a request in progress, and an attempt is
//! one transmission of it. `Terms` are the content of the server's welcome, and a channel is the part of a link for one group.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::Display;

use bytes::{Bytes, BytesMut};

use super::error::{Cause, Failed};
use super::identity::are_different;
use super::interface::ClientOutput;
use super::link::Attempt;
use super::polls::NO_CHECKSUM;
use super::sessions::Sessions;
use super::task::{Kind, Question, invalid_reply};
use super::{Ask, Client, Sent, Stage, group_of};
use crate::remote::format::calls::{AdminRequest, Call, MemberList, WAIT_MAX, encode, take};
use crate::remote::format::frame::take_frame;
use crate::remote::format::messages::{
    ANSWER_BYTES_MAX, Answer, PING, Refusal, Request, Terms, Welcome,
};
use crate::remote::format::reason::Reason;
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::replica::Position;
use crate::{ClusterId, RequestId};

/// The length of the serial number of a command, which a call may use besides the limit for requests.
const SERIAL_BYTES: usize = 32;

impl Client {
    /// Moves queued requests into the output of a link, up to the limits of the server, and tells the driver if there is new output.
    pub(super) fn send(&mut self, id: LinkId) {
        while let Some(request) = self.links.get_mut(&id).and_then(|link| link.next_request()) {
            if let Err(failed) = self.send_attempt(id, request) {
                self.failed(request, failed);
            }
        }
        if let Some(link) = self.links.get_mut(&id)
            && !link.output.is_empty()
            && !link.is_writing
        {
            link.is_writing = true;
            self.outputs.push(ClientOutput::Write(id));
        }
    }

    /// Removes the bytes that the driver has written from the output of a link. A count beyond the output only empties it.
    pub(super) fn written(&mut self, id: LinkId, count: usize) {
        if count == 0 {
            return;
        }
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.output.advance(count);
        if link.output.is_empty() {
            link.is_writing = false;
        } else {
            // A large upload makes progress, so a late answer is no sign of a dead server. Only a partial write counts:
            // otherwise each small request or ping would keep the link from counting as silent.
            link.uploaded = self.now;
        }
        // Requests may have waited for room in the output.
        if !link.turns.is_empty() {
            self.sending.insert(id);
        }
    }

    /// Handles bytes from a server: first its welcome, then all complete answers. Closes the link after a refusal or an invalid message.
    pub(super) fn received(&mut self, id: LinkId, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.input.extend_from_slice(bytes);
        // Any bytes are a sign of life.
        link.heard = self.now;
        link.pinged = None;
        // A welcome or an answer may allow queued requests to be sent.
        self.sending.insert(id);

        if link.terms.is_none()
            && let Err(failed) = self.take_welcome(id)
        {
            return self.disconnect(id, &failed);
        }

        // Each message may close the link, so it is looked up again.
        while let Some(link) = self.links.get_mut(&id)
            && link.terms.is_some()
        {
            match next_answer(&mut link.input) {
                Ok(Some((number, answer))) => self.take_answer(id, number, answer),
                Ok(None) => return,
                Err(why) => return self.disconnect(id, &Failed::broken(why)),
            }
        }
    }

    /// Puts an attempt at a request into the output of a link, and starts its timer. If the request needs the server's cluster and that
    /// is not known, the attempt only asks for it. An error means that this server must not get the request; nothing was sent.
    fn send_attempt(&mut self, id: LinkId, request: RequestId) -> Result<(), Failed> {
        let number = self.next_number();
        let half_patience = self.half_patience();
        let question = self.question_before(id, request);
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
        ask.check_node(terms)?;

        let asks_cluster = question.is_some();
        let message = match question {
            Some(Question::Position) => Request::Call(encode(&Call::Position, &[])),
            Some(Question::Roster) => {
                let call = Call::Roster {
                    known: NO_CHECKSUM,
                    wait: half_patience.min(WAIT_MAX),
                };
                Request::Call(encode(&call, &[]))
            }
            None => ask.message(&group_of(&mut self.groups, ask.group).sessions),
        };
        check_size(&message, terms)?;

        let counts_for_limits = asks_cluster || !ask.kind.is_poll();
        let attempt = Attempt {
            request,
            group: ask.group,
            cluster,
            bytes: counts_for_limits.then_some(message.bytes() as u64),
            question,
        };
        link.begin_attempt(number, attempt, message);
        ask.unanswered += 1;
        // The first cluster that gets a change of the members is the only one that may get it again.
        if ask.kind.is_change() && !asks_cluster {
            ask.cluster = cluster;
        }

        // The patience begins after the time for which a server may keep a poll or an order.
        let expected = if asks_cluster {
            self.now
        } else {
            self.now + ask.kind.wait()
        };
        let sent = Sent {
            link: id,
            attempt: number,
            overdue: expected + ask.patience,
            asks_cluster,
            is_withdrawn: false,
        };
        self.set_stage(request, Stage::Sent(sent), expected + half_patience);
        Ok(())
    }

    /// Returns how to ask for the cluster of a server, if that is necessary before it gets this
    /// request.
    fn question_before(&mut self, id: LinkId, request: RequestId) -> Option<Question> {
        let ask = self.asks.get_mut(&request)?;
        let question = ask.kind.question()?;
        if ask.checked_at.take() == Some(id) {
            return None;
        }
        let link = self.links.get_mut(&id)?;
        let channel = link.channels.get_mut(&ask.group)?;

        // The server may have changed its cluster since it named that one. Only a new answer fails
        // the request.
        if are_different(channel.cluster, ask.expected_cluster(&self.homes)) {
            channel.cluster = ClusterId::NONE;
        }
        let stays = !self.options.follows_recovery;
        // A host does not check the cluster of a status, so the client does so each time. The
        // question must not name a cluster, or the host would refuse it.
        if stays && ask.group.is_some() && ask.kind.is_status() {
            channel.cluster = ClusterId::NONE;
        }
        if channel.cluster != ClusterId::NONE {
            return None;
        }

        // The welcome of a host does not name the replica's cluster, nor does that of a starting
        // server.
        let may_be_foreign = if ask.group.is_some() {
            stays
        } else {
            link.named_cluster == ClusterId::NONE
                && (stays || self.groups[&None].servers.knows_cluster())
        };
        (may_be_foreign || ask.needs_cluster()).then_some(question)
    }

    /// Handles the answer to the attempt with this number. A reply ends the request, whichever of its attempts it belongs to. A failure
    /// counts only for the latest attempt.
    fn take_answer(&mut self, id: LinkId, number: u64, answer: Answer) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        // The result of a withdrawal does not end the attempt, which still gets its own answer.
        if let Answer::Withdrawn(withdrawal) = answer {
            if let Some(attempt) = link.attempts.get(&number).copied() {
                self.withdrawn(attempt.request, number, withdrawal);
            }
            return;
        }
        // A host sends the ports of all hosts unasked, with the id of a ping.
        let server = link.server;
        if number == PING
            && link.group.is_some()
            && let Answer::Reply(list) = answer
        {
            return self.learn_hosts(id, list);
        }

        let Some(attempt) = link.end_attempt(number, &answer, self.now) else {
            return;
        };
        let outcome = match answer {
            Answer::Reply(reply) if attempt.question.is_some() => {
                self.cluster_named(id, number, attempt, reply)
            }
            // Only polls have no size.
            Answer::Reply(reply) if attempt.bytes.is_none() => self
                .check_roster(id, attempt, &reply)
                .and_then(|()| self.replied(server, attempt, reply)),
            Answer::Reply(reply) => self.replied(server, attempt, reply),
            Answer::Registered(session) => {
                let group = group_of(&mut self.groups, attempt.group);
                group.sessions.opened(attempt.cluster, session);
                self.with_room.insert(attempt.group);
                self.replied(server, attempt, Bytes::new())
            }
            Answer::Failed(failure, why) => {
                Err(Failed::new(failure, Reason::of_failure(&why).into()))
            }
            Answer::OtherCluster => {
                // The next request that needs the cluster asks for it again, unless the channel has learned the new one meanwhile.
                if let Some(channel) = link.channels.get_mut(&attempt.group)
                    && channel.cluster == attempt.cluster
                {
                    channel.cluster = ClusterId::NONE;
                }
                Err(Failed::refusal(Failure::NotDone, Refusal::LeftCluster))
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

    /// Handles the reply to an attempt that only asked for a server's cluster: stores the cluster in the channel, and queues the request
    /// that has waited for it. Returns an error if the server must not get that request.
    fn cluster_named(
        &mut self,
        id: LinkId,
        number: u64,
        attempt: Attempt,
        mut reply: Bytes,
    ) -> Result<(), Failed> {
        let named = if attempt.question == Some(Question::Roster) {
            take::<MemberList>(&mut reply).map(|roster| roster.cluster)
        } else {
            let cluster = take::<Position>(&mut reply).map(|position| position.cluster);
            cluster.filter(|cluster| *cluster != ClusterId::NONE)
        };
        let cluster = named.ok_or_else(|| Failed::refusal(Failure::NotHere, invalid_reply()))?;
        self.check_cluster(id, cluster)?;
        self.homes.meet(attempt.group, cluster);
        if let Some(link) = self.links.get_mut(&id)
            && let Some(channel) = link.channels.get_mut(&attempt.group)
        {
            channel.cluster = cluster;
        }

        let is_awaited = self.latest(attempt.request, number).is_some();
        let Some(ask) = self.asks.get_mut(&attempt.request).filter(|_| is_awaited) else {
            return Ok(());
        };
        ask.check_cluster(&self.homes, cluster)?;
        let is_blank = cluster == ClusterId::NONE;
        let why = "the node is in no cluster";
        if is_blank && ask.cluster != ClusterId::NONE {
            return Err(Failed::refusal(Failure::NotHere, why));
        }
        // It may be about to join one, or its roster may lag.
        if is_blank && !ask.kind.works_without_cluster() {
            return Err(Failed::refusal(Failure::NotDone, why));
        }
        // In these cases, the channel would not keep the request from asking again.
        if is_blank || ask.kind.is_status() {
            ask.checked_at = Some(id);
        }
        self.advance(attempt.request);
        Ok(())
    }

    /// Checks the cluster in a reply if that is a roster, before the client follows it.
    fn check_roster(&mut self, id: LinkId, attempt: Attempt, reply: &Bytes) -> Result<(), Failed> {
        if let Some(ask) = self.asks.get(&attempt.request)
            && ask.kind.is_roster()
            && let Some(roster) = take::<MemberList>(&mut reply.clone())
        {
            return self.check_cluster(id, roster.cluster);
        }
        Ok(())
    }
}

impl Ask {
    /// Returns whether the client has to know the cluster of a server before it sends this request there. A new session and a change of
    /// the members become bound to that cluster, and a request that is bound already must be checked against it.
    fn needs_cluster(&self) -> bool {
        matches!(self.kind, Kind::Register)
            || self.kind.is_change()
            || self.cluster != ClusterId::NONE
    }

    /// Returns the message for an attempt at this request.
    fn message(&self, sessions: &Sessions) -> Request {
        match &self.kind {
            Kind::Register => Request::Register,
            Kind::End(session) => Request::End(*session),
            Kind::Query(consistency, query) => Request::Query(*consistency, query.clone()),
            // An order for a host carries its bytes itself. They are not encoded with the call, and follow it like those of other calls.
            Kind::Call(call @ Call::Order(_, AdminRequest::Host(rest)), _)
            | Kind::Call(call, rest) => Request::Call(encode(call, rest)),
            Kind::Command(command) => {
                let serial = self
                    .serial
                    .expect("a command has a serial number before it is queued");
                Request::Command(sessions.again(self.cluster, serial), command.clone())
            }
        }
    }

    /// Checks that an order that names a node goes only to that node. An error fails only this
    /// attempt, and the link stays open.
    fn check_node(&self, terms: &Terms) -> Result<(), Failed> {
        if let Kind::Call(Call::Order(Some(node), _), _) = self.kind
            && terms.node != node
        {
            return Err(Failed::new(Failure::NotHere, Cause::OtherNode(node)));
        }
        Ok(())
    }
}

/// Refuses a request for good if it exceeds the limit in the server's welcome. The server would close the connection for it.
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
        return Err(Failed::new(Failure::Refused, Cause::Refusal(why)));
    }
    Ok(())
}

/// Removes the next complete answer, and returns it with the number of its attempt. An error says why the connection ends.
/// Of a refusal, only the text counts here: the caller treats it as a broken connection, whatever its code is.
fn next_answer(input: &mut BytesMut) -> Result<Option<(u64, Answer)>, String> {
    fn invalid(error: impl Display) -> String {
        format!("the server sent an invalid answer: {error}")
    }

    let Some(body) = take_frame(input, ANSWER_BYTES_MAX).map_err(invalid)? else {
        return Ok(None);
    };
    // A server that ends a connection gives its reason in the form of a welcome.
    if Welcome::is_one(&body) {
        return match Welcome::decode(body).map_err(invalid)? {
            Welcome::Refused { why, .. } => Err(why),
            Welcome::Accepted(_) | Welcome::Cluster(_) => Err("the server began again".to_string()),
        };
    }
    Answer::decode(body).map(Some).map_err(invalid)
}
