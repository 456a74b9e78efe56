//! A node's own removal: how it learns of it, and how it remembers it (dissertation §4.2.3).
//!
//! Read first: `departures.rs`.

use crate::action::{Action, Alert};
use crate::message::{Body, Envelope, Session};
use crate::node::Node;
use crate::primitives::{EntryId, Member};

use super::departures::ReportedRemoval;

impl Node {
    /// Persists the commit index once this node's removal as a voter is committed. Otherwise the
    /// node would campaign after a restart.
    #[inline]
    pub(in crate::node) fn remember_removal(&mut self) {
        if self.is_known_voter {
            return;
        }
        self.is_known_voter = self.log.configuration().is_voter(self.me());
        let removed_at = self.log.configurations.latest_index();
        let is_known = self.hard_state.commit >= removed_at || self.log.commit_index < removed_at;
        if !is_known && !self.is_known_voter {
            self.persistence.hard_state_changed();
        }
    }

    /// Tells the sender of a request, whose log ends with `last`, that it is not a member any more,
    /// if the configuration without it is committed.
    #[cold]
    pub(in crate::node) fn notify_non_member(&mut self, request: &Envelope, last: EntryId) {
        let configured = self.log.configurations.latest_id();
        let committed = self.log.is_configuration_committed();
        // The sender may have the entry that removes it, and not know that this is committed.
        if committed
            && last <= self.log.last()
            && !self.log.configuration().contains(request.from.member)
        {
            self.reply(request, Body::NotAMember { configured });
        }
    }

    /// Asks the voters whether this learner is still a member, because it has no leader. A learner
    /// does not campaign, so it would not learn of its removal otherwise.
    pub(in crate::node) fn ask_membership(&mut self) {
        let me = self.me();
        let configuration = self.log.configuration();
        if configuration.is_voter(me) || !configuration.contains(me) {
            return;
        }
        let last = self.log.last();
        for voter in self.other_voters() {
            self.send(voter, Session::default(), Body::AskMembership { last });
        }
    }

    /// Handles a report that this node is not a member any more. It only raises an alert, because
    /// the node's own log decides.
    #[cold]
    pub(in crate::node) fn on_not_a_member(&mut self, from: Member, configured: EntryId) {
        if self
            .cold
            .reported_removal
            .is_superseded_by(configured, &self.log)
        {
            self.cold.make_mut().reported_removal = ReportedRemoval::new(configured);
            self.outbox.push(Action::Alert(Alert::Removed {
                by: from,
                configured,
            }));
        }
    }
}
