//! Sends the password on a new link, but not to another cluster that has taken over an address.
//!
//! A client that has a password and knows its cluster first asks the server for its own. That costs
//! one round trip. The answer is not authenticated: it prevents mistakes, and TLS prevents attacks.
//!
//! Invariant: a server that names another cluster gets no password.

use bytes::Bytes;

use super::error::Failed;
use super::link::Link;
use super::task::Kind;
use super::{Client, Stage, group_of};
use crate::ClusterId;
use crate::remote::format::calls::Call;
use crate::remote::format::frame::put_frame;
use crate::remote::format::messages::{Hello, Welcome};
use crate::remote::link_id::LinkId;

impl Client {
    /// Sends the hello on a link that has just been opened, or the question before it.
    pub(super) fn greet(&mut self, id: LinkId, password: Bytes) {
        let link = self.links.get_mut(&id).expect("the link is opening");
        let knows_cluster = if link.group.is_some() {
            self.host_cluster.is_some()
        } else {
            // A client that follows a recovery has no home, but may know members.
            self.homes.of(None) != ClusterId::NONE || self.groups[&None].servers.knows_cluster()
        };
        if knows_cluster && link.may_ask_cluster && !password.is_empty() {
            link.withheld = Some(password);
            self.send_hello(id, Bytes::new());
        } else {
            self.send_hello(id, password);
        }
    }

    /// Sends the password if the client may use the cluster that the server has named. After an
    /// error, the link has to be closed.
    pub(super) fn send_password(&mut self, id: LinkId, found: ClusterId) -> Result<(), Failed> {
        let link = self.links.get_mut(&id).expect("the link is opening");
        let Some(password) = link.withheld.take() else {
            let why = "the server answered a question that was not asked";
            return Err(Failed::broken(why.into()));
        };
        if link.group.is_some() {
            self.bind_host(Some(found))?;
        } else {
            self.check_server(id, found)?;
            // It may belong to another deployment, and only an administrator has a use for it.
            if found == ClusterId::NONE && !self.has_queued_order(id) {
                return Err(Failed::broken("the node is in no cluster yet".into()));
            }
        }
        self.send_hello(id, password);
        Ok(())
    }

    fn has_queued_order(&self, id: LinkId) -> bool {
        let channels = self.links[&id].channels.values();
        let mut queued = channels.flat_map(|channel| &channel.queue);
        queued.any(|request| matches!(self.asks[request].kind, Kind::Call(Call::Order(..), _)))
    }

    /// Replaces a link to a server of format 1.5, which has taken the question for a hello. Its
    /// requests move to the new link. After an error, the link has to be closed instead.
    pub(super) fn reopen_without_question(
        &mut self,
        id: LinkId,
        welcome: &Welcome,
    ) -> Result<(), Failed> {
        let Link { group, server, .. } = *self.links[&id];
        // A port that requires no password of clients has named its cluster after all.
        if let Welcome::Accepted(terms) = welcome {
            if group.is_some() {
                self.bind_host(terms.host_cluster)?;
            } else {
                self.check_server(id, terms.roster.cluster)?;
            }
        }

        let queued = self.detach(id);
        self.remove_link(id);
        let new = self.open(group, server);
        let link = self.links.get_mut(&new).expect("it was just opened");
        link.may_ask_cluster = false;
        // Unlike a host, a server has its link in the group, with a channel.
        if group.is_none() {
            link.channels.entry(None).or_default();
            group_of(&mut self.groups, None).servers[server].link = Some(new);
        }
        for request in queued {
            let ask = &self.asks[&request];
            let due = ask.due;
            self.enqueue(request, ask.group, server);
            self.set_stage(request, Stage::Queued(new), due);
        }
        Ok(())
    }

    /// Sends a hello, which asks for the cluster while the password is withheld.
    fn send_hello(&mut self, id: LinkId, password: Bytes) {
        let link = self.links.get_mut(&id).expect("the link is opening");
        let hello = Hello {
            password,
            group: link.group,
            asks_cluster: link.withheld.is_some(),
        };
        put_frame(&mut link.output.bytes, |out| hello.put(out));
        self.sending.insert(id);
    }
}
