//! Carries out an agreement on versions: asks the members, and appends the result.
//!
//! Read first: `upgrade.rs`, which decides.

use alloc::vec::Vec;

use crate::action::{Outcome, Rejection};
use crate::entry::Payload;
use crate::membership::change::ChangeRefusal;
use crate::membership::versions::Versions;
use crate::message::{Body, Control, ControlOutcome, Envelope};
use crate::node::Node;
use crate::node::requests::table::Ticket;
use crate::types::{RequestId, Time};

use super::changes::Stage;
use super::upgrade::{Survey, SurveyOutcome};

impl Node {
    /// Requests an agreement on a version of the commands. Resolved exactly once, like a membership
    /// change.
    pub(crate) fn agree(&mut self, at: Time, request: RequestId, commands: u32) {
        if self.is_stopped {
            self.report_outcome(request, Outcome::Rejected(Rejection::Halted));
            return;
        }
        self.now = self.now.max(at);
        self.checked(|node| node.on_control(request, Control::AgreeVersion { commands }));
    }

    /// Returns false if this leader knows that its log has no agreement on a version of the
    /// commands.
    pub(crate) fn may_have_agreed(&self, commands: u32) -> bool {
        let latest = match self.role.change().map(|change| &change.stage) {
            Some(Stage::Agreement(_, appended)) => *appended,
            Some(_) | None => self.cold.upgrade.agreed(),
        };
        commands <= latest.commands || !self.has_applied_inherited()
    }

    /// Returns whether this leader has applied all entries of earlier leaders, which may contain an
    /// agreement.
    pub(super) fn has_applied_inherited(&self) -> bool {
        let leader = self.role.as_leader();
        leader.is_some_and(|leader| self.apply.applied >= leader.noop)
    }

    /// Starts to ask all members which versions they know, unless that is too early or needless.
    pub(in crate::node) fn begin_agreement(&mut self, asker: Ticket, commands: u32) {
        // Removed members still receive entries until they know of their removal, and are not
        // asked.
        let has_departures = self
            .role
            .as_leader()
            .is_some_and(|leader| !leader.departures.is_empty());
        let outcome = if let Err(refused) = self.check_change() {
            refused
        } else if !self.has_applied_inherited() {
            ControlOutcome::ChangeRefused(ChangeRefusal::TooEarly)
        } else if has_departures {
            ControlOutcome::ChangeRefused(ChangeRefusal::InProgress)
        } else if self.cold.upgrade.has_agreed_on(commands) {
            ControlOutcome::Changed(self.log.committed())
        } else {
            return self.begin_survey(Some(asker), commands);
        };
        self.finish_control(Some(asker), outcome);
    }

    fn begin_survey(&mut self, asker: Option<Ticket>, commands: u32) {
        let survey = Survey::new(commands, self.now, self.options.election_timeout);
        self.set_change(asker, Stage::Survey(survey));
        self.ask_versions();
    }

    /// Asks all members for their versions, if a survey is in progress.
    pub(in crate::node) fn ask_versions(&mut self) {
        if self.role.survey_mut().is_some()
            && let Some(leader) = self.role.as_leader()
        {
            let peers = leader.peers.iter();
            let asked: Vec<_> = peers.map(|(member, peer)| (member, peer.session)).collect();
            for (member, session) in asked {
                self.send(member, session, Body::AskVersions);
            }
        }
    }

    pub(in crate::node) fn on_known_versions(&mut self, envelope: &Envelope, versions: Versions) {
        if let Some(survey) = self.role.survey_mut() {
            survey.note_answer(envelope.from.member, envelope.boot, versions);
        }
    }

    /// Appends the agreement once all members know the requested version. Returns whether the
    /// survey has ended.
    #[cold]
    pub(super) fn drive_survey(&mut self, asker: Option<Ticket>, survey: Survey) -> bool {
        let Some(view) = self.leader_view() else {
            return false;
        };
        let outcome = survey.outcome(view, &self.cold.upgrade);
        match outcome {
            SurveyOutcome::Pending => self.set_change(asker, Stage::Survey(survey)),
            SurveyOutcome::Expired(commands) => self.begin_survey(asker, commands),
            SurveyOutcome::Outdated(laggards) => {
                let refusal = ChangeRefusal::MembersOutdated(laggards);
                self.finish_control(asker, ControlOutcome::ChangeRefused(refusal));
            }
            SurveyOutcome::Unchanged => {
                self.finish_control(asker, ControlOutcome::Changed(self.log.committed()));
            }
            SurveyOutcome::Agreed(versions) => {
                let id = self.append_own(Payload::Command(versions.to_command()));
                self.set_change(asker, Stage::Agreement(id, versions));
            }
        }
        !matches!(outcome, SurveyOutcome::Pending | SurveyOutcome::Expired(_))
    }
}
