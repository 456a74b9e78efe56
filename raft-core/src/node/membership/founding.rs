//! The versions with which a cluster begins. Its first leader appends them as an agreement, in
//! place of its no-op.
//!
//! The founders state their versions in their replies to the first requests for votes. So the
//! leader waits for nobody, and no command comes before the agreement. A founder that has answered
//! no request of the winning campaign counts only through `Input::Bootstrap`. If it turns out to be
//! older, it halts before the agreement, and continues once it is upgraded.
//!
//! Invariant: the first agreement has no version that a founder has stated to lack in the winning
//! campaign.

use crate::membership::versions::Versions;
use crate::message::Envelope;
use crate::node::Node;
use crate::primitives::Index;

impl Node {
    /// Records the versions that all founders know.
    pub(super) fn note_founders(&mut self, founders: Versions) {
        if !self.cold.upgrade.is_common() {
            self.cold.make_mut().upgrade.set_founders(founders);
        }
    }

    /// Returns the versions that this node offers for a new cluster.
    fn founder_versions(&self) -> Versions {
        let known = self.cold.upgrade.known();
        match self.cold.upgrade.founders() {
            // Whoever has named them has taken the hold of this node into account.
            Some(founders) => known.shared_with(founders.raised_to(Versions::COMMON)),
            None if self.options.holds_versions => Versions::COMMON,
            None => known,
        }
    }

    /// Returns the versions of this node, if it would be the first leader of its cluster. A bare
    /// node has none: its driver would take an agreement for a command.
    pub(in crate::node) fn versions_to_found(&self) -> Option<Versions> {
        (self.has_replica() && self.is_new_cluster()).then(|| self.founder_versions())
    }

    /// Returns whether this is a bare node whose `Input::Solo` has just made a new cluster, as on a
    /// stopped store. It repeats its configuration in place of the no-op, which would keep the
    /// replica that opens the store later from appending the first agreement.
    pub(in crate::node) fn leaves_founding_to_replica(&self) -> bool {
        let last = self.log.last();
        if self.has_replica() || last.term != self.hard_state.term || !self.is_new_cluster() {
            return false;
        }
        // After `Input::Init`, members are added at once. A second configuration would delay that.
        let (_, before) = self.log.configurations.at(last.index.previous());
        !before.voters.is_empty()
    }

    /// Returns whether the log has nothing but configurations, such as those of `Input::Bootstrap`
    /// and `Input::Solo`.
    fn is_new_cluster(&self) -> bool {
        let configurations = self.log.configurations.iter();
        let entries = configurations.filter(|(id, _)| id.index > Index(0)).count();
        self.log.base().index == Index(0) && self.log.last().index == Index(entries as u64)
    }

    /// Returns the versions for the reply to a candidate or pre-candidate, if it asks for them.
    pub(in crate::node) fn versions_for_ballot(&self, request: &Envelope) -> Option<Versions> {
        let is_asked = request.session.asks_for_versions();
        is_asked.then(|| self.founder_versions())
    }

    /// Returns the agreement that a new leader appends as its first entry, if any. `founders` are
    /// the versions that its campaign has collected.
    pub(in crate::node) fn first_agreement(&self, founders: Option<Versions>) -> Option<Versions> {
        if self.versions_to_found().is_some() {
            return founders;
        }
        // A restore or an import has made a cluster of one member, which needs to ask nobody. Its
        // snapshot has the version of the program's own commands.
        let last = self.log.last();
        let begins_with_snapshot = last == self.log.base()
            && last == self.log.configurations.latest_id()
            && last.index == self.apply.applied;
        let is_alone = self.role.as_leader()?.peers.is_empty();
        let versions = self.agreed().raised_to(self.cold.upgrade.automatic());
        let is_needed = self.has_replica()
            && self.lacks_automatic_versions()
            && !self.cold.upgrade.is_postponed();
        (begins_with_snapshot && is_alone && is_needed).then_some(versions)
    }
}
