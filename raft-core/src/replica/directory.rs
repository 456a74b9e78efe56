//! The addresses at which the members serve clients, so that clients can follow changes of the membership.
//!
//! The addresses are not in the log. A replica that has one asks each member until that member replies, and tells its
//! own with each question. Only a reply to a question of the present boot counts, so all others learn the address of each boot.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::action::Refusal;
use crate::collections::VecMap;
use crate::membership::change::ADDRESS_BYTES_MAX;
use crate::message::{Body, Envelope, Session};
use crate::primitives::{Boot, Member, Time};

use super::{Replica, StateMachine};

/// The addresses that a replica with an address of its own knows.
#[derive(Debug)]
pub(super) struct Directory {
    own: String,
    /// The address of each other member that has told it, which is empty if it serves no clients.
    known: VecMap<Member, (Boot, String)>,
    /// The members that have replied to a question of this boot, and so have received its address.
    told: BTreeSet<Member>,
    /// When to ask the members that have not replied.
    pub(super) ask_at: Option<Time>,
    /// Whether this node was in the last configuration.
    is_member: bool,
    has_changed: bool,
}

impl<S: StateMachine> Replica<S> {
    /// Tells the other members the address at which this node serves clients, and learns theirs.
    pub(crate) fn advertise(&mut self, at: Time, address: String) {
        let directory = Directory {
            own: address,
            known: VecMap::new(),
            told: BTreeSet::new(),
            ask_at: Some(at),
            is_member: false,
            has_changed: true,
        };
        self.directory = Some(directory.into());
    }

    #[inline]
    pub(super) fn has_directory_changed(&self) -> bool {
        self.directory
            .as_ref()
            .is_some_and(|directory| directory.has_changed)
    }

    /// Returns the members with their addresses, as far as they are known, if anything has changed.
    pub(crate) fn take_directory(&mut self) -> Option<Vec<(Member, Option<String>)>> {
        let directory = self
            .directory
            .as_mut()
            .filter(|directory| directory.has_changed)?;
        directory.has_changed = false;
        let status = self.node.status();
        let members = status.configuration.members().into_iter().map(|member| {
            let own = (member == status.identity.member).then_some(&directory.own);
            let address = own.or(directory.known.get(&member).map(|(_, address)| address));
            (
                member,
                address.filter(|address| !address.is_empty()).cloned(),
            )
        });
        Some(members.collect())
    }

    /// Handles a new configuration. A new member asks first, because it refuses messages until it has joined.
    pub(super) fn update_directory(&mut self) {
        let Some(directory) = &mut self.directory else {
            return;
        };
        let status = self.node.status();
        let configuration = status.configuration;
        directory
            .known
            .retain(|member, _| configuration.contains(*member));
        directory
            .told
            .retain(|member| configuration.contains(*member));
        let is_member = configuration.contains(status.identity.member);
        let was_member = core::mem::replace(&mut directory.is_member, is_member);
        let later = self.now + self.options.election_timeout;
        directory.ask_at = Some(if was_member {
            directory.ask_at.unwrap_or(later)
        } else {
            self.now
        });
        directory.has_changed = true;
    }

    /// Asks the members that have not replied, if that is due.
    #[inline]
    pub(super) fn ask_for_addresses(&mut self) {
        let is_due = |directory: &&mut Directory| directory.ask_at.is_some_and(|at| at <= self.now);
        let Some(directory) = self.directory.as_deref_mut().filter(is_due) else {
            return;
        };
        let status = self.node.status();
        let mut unknown = status.configuration.members();
        let asker = status.boot;
        directory.is_member = unknown.remove(&self.node.identity().member);
        unknown.retain(|member| directory.is_member && !directory.told.contains(member));
        directory.ask_at = (!unknown.is_empty()).then(|| self.now + self.options.election_timeout);
        for member in unknown {
            let question = Body::ClientAddress {
                address: directory.own.clone(),
                is_reply: false,
                asker,
            };
            self.node.say(member, Session::default(), question);
        }
    }

    pub(super) fn receive_address(
        &mut self,
        envelope: &Envelope,
        address: &str,
        is_reply: bool,
        asker: Boot,
    ) {
        let from = envelope.from.member;
        if address.len() > ADDRESS_BYTES_MAX {
            return self.node.refuse(from, Refusal::Malformed);
        }
        if !is_reply {
            let address = self
                .directory
                .as_ref()
                .map(|directory| directory.own.clone());
            let reply = Body::ClientAddress {
                address: address.unwrap_or_default(),
                is_reply: true,
                asker,
            };
            self.node.say(from, envelope.session, reply);
        }
        if let Some(directory) = &mut self.directory
            && self.node.status().configuration.contains(from)
        {
            if is_reply && asker == self.node.status().boot {
                directory.told.insert(from);
            }
            let (boot, known) = directory.known.get_or_default(from);
            // A late message must not replace the address of a later boot, or remove that of the same one.
            if *boot < envelope.boot || *boot == envelope.boot && !address.is_empty() {
                directory.has_changed |= known != address;
                *boot = envelope.boot;
                *known = address.into();
            }
        }
    }
}
