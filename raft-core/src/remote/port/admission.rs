//! The beginning and the end of a client's connection.
//!
//! A client begins with a hello, and gets a welcome or a refusal. A server has one replica, and a host has those of many groups. A roster
//! is a node's cluster and its list of the members. The backend is the driver's access to passwords and replicas.
//!
//! Invariant: a connection is served for at most a second after the backend has stopped accepting its password.

use alloc::string::ToString;

use bytes::BytesMut;

use super::Shared;
use super::connection::{Connection, Stage};
use super::interface::{Access, Backend, PortOutput};
use crate::remote::format::calls::MemberList;
use crate::remote::format::frame::put_frame;
use crate::remote::format::messages::{Answer, Hello, PING, Refusal, Terms, Welcome};
use crate::remote::format::send_buffer::SendBuffer;
use crate::remote::retry::Failure;
use crate::{Span, Time};

/// The places beyond the limit for clients that only administrators get.
const ADMINS_MAX: usize = 8;
/// The number of members whose addresses always fit into a welcome.
const WELCOME_MEMBERS_MAX: usize = 60;
/// The interval at which the passwords of all connections are checked again.
const PASSWORD_CHECK: Span = Span::from_millis(1_000);

impl Connection {
    /// Answers the question for the cluster, which a client asks before it sends its password.
    pub(super) fn name_cluster(&mut self, shared: &mut Shared, backend: &mut impl Backend) {
        let unknown = |failure, why: &str| Welcome::Refused {
            failure,
            why: why.to_string(),
        };
        let answer = match shared.options.host_cluster {
            Some(cluster) => Welcome::Cluster(cluster),
            None => match &shared.topic(None, backend).roster {
                Ok(Some(roster)) => Welcome::Cluster(roster.cluster),
                // To name no cluster would get this server the password of any.
                Ok(None) => unknown(Failure::NotDone, "the server is starting"),
                Err(absence) => unknown(absence.failure(), &absence.to_string()),
            },
        };
        put_frame(&mut self.output.bytes, |out| answer.put(out));
    }

    /// Answers a hello: checks its password, the limit for clients and its group, and sends the welcome. An error is the reason to
    /// refuse the client.
    pub(super) fn admit(
        &mut self,
        hello: Hello,
        shared: &mut Shared,
        backend: &mut impl Backend,
    ) -> Result<(), Refusal> {
        self.group = hello.group;
        self.password = hello.password;

        let access = backend.access(&self.password);
        let clients_max = shared.options.clients_max;
        let places = match access {
            Access::Denied if self.password.is_empty() => return Err(Refusal::NoPassword),
            Access::Denied => return Err(Refusal::WrongPassword),
            Access::Open | Access::Client => clients_max,
            Access::Admin => clients_max.saturating_add(ADMINS_MAX),
        };
        if shared.clients >= places {
            return Err(Refusal::Full(clients_max));
        }
        let may_use_reserve = access == Access::Admin && shared.clients_on_reserve < ADMINS_MAX;
        if self.is_on_reserve && !may_use_reserve {
            return Err(Refusal::NoDescriptors(shared.clients));
        }
        let roster = self.first_roster(shared, backend)?;

        if access == Access::Open && !self.password.is_empty() {
            shared.outputs.push(PortOutput::UnusedPassword(self.link));
        }
        self.stage = Stage::Client;
        self.cluster = roster.cluster;
        self.check_password_at = next_check(shared.now);
        shared.clients += 1;
        shared.clients_on_reserve += usize::from(self.is_on_reserve);

        let options = &shared.options;
        let welcome = Welcome::Accepted(Terms {
            request_bytes_max: options.request_bytes_max,
            requests_max: options.requests_max,
            waiting_bytes_max: options.waiting_bytes_max as u64,
            node: options.node,
            roster,
            group: self.group,
            host_cluster: options.host_cluster,
        });
        put_frame(&mut self.output.bytes, |out| welcome.put(out));
        self.tell_hosts(shared);
        Ok(())
    }

    /// Sends the client ports of all hosts if they are news. The client then knows them before any refusal for a group that has moved.
    pub(super) fn tell_hosts(&mut self, shared: &Shared) {
        if self.stage == Stage::Client && !shared.hosts.is_empty() && !self.knows_hosts {
            self.knows_hosts = true;
            let message = [&shared.hosts[..], &shared.connectivity].concat();
            self.answer(PING, &Answer::Reply(message.into()));
        }
    }

    /// Refuses the client if its check is due, and the backend no longer accepts its password.
    pub(super) fn check_password_again(&mut self, shared: &mut Shared, backend: &impl Backend) {
        if self.check_password_at <= shared.now {
            self.check_password_at = next_check(shared.now);
            if backend.access(&self.password) == Access::Denied {
                self.refuse(&Refusal::RemovedPassword, shared);
            }
        }
    }

    /// Gives up the client's requests, and tells it why the connection ends. The connection stays open, so that it can read that.
    /// Only the first refusal is sent.
    pub(super) fn refuse(&mut self, refusal: &Refusal, shared: &mut Shared) {
        if matches!(self.stage, Stage::Refused { .. }) {
            return;
        }
        self.abandon(shared);
        if matches!(refusal, Refusal::Excess(_)) {
            // The unread answers are the memory that has to be freed. A frame that was sent in part stays, or the refusal would be
            // unreadable.
            self.output.drop_whole_frames();
        } else if matches!(refusal, Refusal::Tls(_)) {
            // This refusal is sent without encryption, and no answer may go with it.
            self.output = SendBuffer::default();
        }
        self.output.bytes.extend_from_slice(&refusal.answer());
        shared
            .outputs
            .push(PortOutput::Refused(self.link, refusal.to_string()));
    }

    /// Gives up all requests of the client, frees their memory and the client's place, and marks the connection as refused. Commands
    /// that a replica has go on, and get no answer.
    /// Also runs when any connection is removed.
    pub(super) fn abandon(&mut self, shared: &mut Shared) {
        if self.stage == Stage::Client {
            shared.clients -= 1;
            shared.clients_on_reserve -= usize::from(self.is_on_reserve);
        }
        shared.set_lack(self.link, None);
        if self.poll_bytes > 0 {
            shared.topics.forget(self.link);
        }
        for pending in core::mem::take(&mut self.pending).values() {
            pending.cancel_query();
        }

        self.stage = Stage::Refused { since: shared.now };
        self.check_password_at = Time::NEVER;
        self.intake.buffer = BytesMut::new();
        self.next = None;
        self.turns.clear();
        self.admitted = 0;
        self.pending_bytes = 0;
        self.poll_bytes = 0;
    }

    /// Returns the roster for the welcome, which is empty at a host. Refuses a client that mistakes a host for a server or the other
    /// way round.
    fn first_roster(
        &self,
        shared: &mut Shared,
        backend: &mut impl Backend,
    ) -> Result<MemberList, Refusal> {
        let is_host = shared.options.is_host();
        match self.group {
            None if is_host => return Err(Refusal::NoGroup),
            Some(_) if !is_host => return Err(Refusal::NoHost),
            None | Some(_) => {}
        }
        // The connection serves all groups, so it does not depend on the one in the hello.
        if is_host {
            return Ok(MemberList::default());
        }

        match shared.topic(self.group, backend).roster.clone() {
            Ok(Some(mut roster)) => {
                roster.members.truncate(WELCOME_MEMBERS_MAX);
                Ok(roster)
            }
            Err(absence) if absence.failure() == Failure::NotHere => {
                Err(Refusal::NoReplica(absence.to_string()))
            }
            // A replica that is starting or restarting is no reason to refuse the client. The welcome then names no cluster.
            Ok(_) | Err(_) => Ok(MemberList::default()),
        }
    }
}

/// Returns the next multiple of [`PASSWORD_CHECK`] after now. All connections are checked at the same time, so that the port wakes
/// up once for them.
fn next_check(now: Time) -> Time {
    Time(now.0 - now.0 % PASSWORD_CHECK.0) + PASSWORD_CHECK
}
