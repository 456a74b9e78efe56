//! The effects of [`Guards`]: writes that wait, and stores that do not count as ready yet.
//!
//! Read first: `replica/admin/formation/mod.rs`, which derives them.
//!
//! Invariant: a guard only withholds. It never decides a vote, an acknowledgement or a commit.

use serde::{Deserialize, Serialize};

use crate::action::Rejection;
use crate::collections::lazy_box::Initial;
use crate::membership::configuration::Configuration;
use crate::membership::guards::Guards;
use crate::node::Node;
use crate::node::reports::status::Status;
use crate::primitives::{Index, Member, Time};

/// The limits that a node's formation and its leader have put on it.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Guarded {
    guards: Guards,
    /// The time until which a leader is known to be making this new member a voter.
    newcomer_until: Time,
}

impl Initial for Guarded {
    const INITIAL: &'static Self = &Self {
        guards: Guards::NONE,
        newcomer_until: Time(0),
    };
}

impl Guarded {
    pub(in crate::node) fn is_unused(&self, now: Time) -> bool {
        self.guards == Guards::NONE && self.newcomer_until <= now
    }
}

impl Node {
    #[inline]
    pub(in crate::node) fn guards(&self) -> &Guards {
        &self.cold.guarded.guards
    }

    pub(in crate::node) fn on_guard(&mut self, guards: Guards) {
        self.cold.make_mut().guarded.make_mut().guards = guards;
        self.append_wait_for_voters();
    }

    /// Notes that the leader is making this new member a voter. It says so until it is done.
    pub(in crate::node) fn note_newcomer(&mut self) {
        let until = self.now + self.options.request_timeout;
        self.cold.make_mut().guarded.make_mut().newcomer_until = until;
    }

    /// Puts the wait for voters into the configuration, where restarts and later leaders find it.
    /// The only member needs no consent for that.
    pub(in crate::node) fn append_wait_for_voters(&mut self) {
        let awaited_voters = self.guards().awaited_voters;
        if awaited_voters > 0 && self.role.is_leader() && self.is_alone_after_import() {
            self.append_configuration(Configuration {
                awaited_voters,
                ..(**self.log.configuration()).clone()
            });
        }
    }

    /// Returns the reason why the commands of clients have to wait, if there is one.
    #[inline]
    pub(crate) fn why_writes_wait(&self) -> Option<Rejection> {
        let guards = self.guards();
        if let Some(rival) = guards.rival {
            return Some(Rejection::OtherCluster(rival));
        }
        let configuration = self.log.configuration();
        let needed = configuration.awaited_voters.max(guards.awaited_voters);
        if needed > 0 {
            let found = u32::try_from(configuration.voters.len()).unwrap_or(u32::MAX);
            return Some(Rejection::AwaitsVoters { found, needed });
        }
        None
    }

    /// Returns whether the log begins with a snapshot that has made this node the only member, and
    /// has no later configuration.
    pub(crate) fn is_alone_after_import(&self) -> bool {
        let base = self.log.base();
        base.index > Index(0)
            && base == self.log.configurations.latest_id()
            && self
                .log
                .configuration()
                .members()
                .into_iter()
                .eq([self.me()])
    }
}

impl Status<'_> {
    /// Returns whether the configuration is still that of an import or a restore.
    pub(crate) fn is_alone_after_import(&self) -> bool {
        self.node.0.is_alone_after_import()
    }

    /// Returns whether this store is on its way to becoming a voter, and its vote does not count
    /// alone yet. If it replaces a lost store, the cluster tolerates no further failure until then.
    pub(crate) fn awaits_vote(&self, now: Time) -> bool {
        let node = self.node.0;
        let own = self.identity.member;
        let (_, committed) = node.log.configurations.at(self.commit_index);
        let has_vote = if committed.is_joint() {
            committed.outgoing.contains(&own)
        } else {
            // The first voters of a cluster have their votes before anything is committed.
            committed.voters.contains(&own) || committed.voters.is_empty()
        };
        let mut since = node.log.configurations.since(self.commit_index);
        let replaces_voter = since.any(|configuration| {
            let mut voters = configuration.voters.iter().chain(&configuration.outgoing);
            voters.any(|voter| is_other_store(*voter, own))
        });
        let is_announced = node.guards().seeks_vote || now < node.cold.guarded.newcomer_until;
        !has_vote && (replaces_voter || is_announced)
    }

    /// Returns whether another store of this node is taking over the vote of this one.
    pub(crate) fn is_being_replaced(&self) -> bool {
        let own = self.identity.member;
        let mut voters = self.configuration.voters.iter();
        self.configuration.outgoing.contains(&own)
            && voters.any(|voter| is_other_store(*voter, own))
    }
}

fn is_other_store(member: Member, own: Member) -> bool {
    member.node == own.node && member != own
}
