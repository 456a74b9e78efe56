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
use crate::node::peers::LeaderView;
use crate::node::requests::table::Ticket;
use crate::primitives::{EntryId, RequestId, Time};

use super::changes::Stage;
use super::upgrade::{AgreedRecords, LeaderVersions, Survey, SurveyOutcome};

/// Election timeouts between two attempts at an automatic agreement. They fail for as long as a
/// member runs an older program, or holds its versions.
const AUTOMATIC_TIMEOUTS: u64 = 4;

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

    /// Begins an agreement that nobody has requested, if that is due.
    pub(crate) fn agree_unasked(&mut self, at: Time) {
        self.now = self.now.max(at);
        if !self.can_agree_unasked(at) {
            return;
        }
        let timeout = self.contact_timeout();
        let work = self.cold.make_mut().upgrade.make_leader_work();
        work.automatic_survey = Some(Survey::new(0, self.now, timeout));
        work.next_survey = self.now + timeout.times(AUTOMATIC_TIMEOUTS);
        self.ask_versions();
        // A sole member needs no answer.
        self.drive_automatic_survey();
    }

    /// Returns the versions that this node enables without a request.
    pub(crate) fn automatic_versions(&self) -> Versions {
        self.cold.upgrade.automatic()
    }

    /// Returns whether this node leads, and would enable further versions without a request.
    #[inline]
    pub(crate) fn lacks_automatic_versions(&self) -> bool {
        self.role.is_leader()
            && !self.options.holds_versions
            && !self.latest_agreement().cover(self.cold.upgrade.automatic())
    }

    /// Returns whether an automatic agreement is due, and all members are heard.
    #[inline]
    pub(crate) fn can_agree_unasked(&self, at: Time) -> bool {
        let work = || self.cold.upgrade.leader_work();
        let is_heard = |view: LeaderView<'_>| view.peers.values().all(|peer| view.is_live(peer));
        self.lacks_automatic_versions()
            && !self.is_stopped
            && work().is_none_or(|work| at >= work.next_survey)
            && self.leader_view().is_some_and(is_heard)
            && self.check_agreement().is_ok()
    }

    /// Returns whether the log of this leader has an agreement that is not applied yet.
    pub(crate) fn has_pending_agreement(&self) -> bool {
        self.latest_agreement() != self.agreed()
    }

    /// Returns the versions that the members have agreed on, as far as this node knows.
    pub(super) fn agreed(&self) -> Versions {
        Versions {
            commands: self.cold.upgrade.agreed_commands(),
            records: self.agreed_records.get().unwrap_or(0),
        }
    }

    /// Records a committed agreement. The state machine may still be at an earlier one than this
    /// node.
    pub(in crate::node) fn note_agreement(&mut self, agreed: Versions) {
        let agreed = self.agreed().raised_to(agreed);
        self.agreed_records = AgreedRecords::new(agreed.records);
        if let Some(cold) = self.cold.existing_mut() {
            cold.upgrade.note_agreement(agreed);
        }
    }

    /// Returns whether a replica drives this node.
    #[inline]
    pub(in crate::node) fn has_replica(&self) -> bool {
        self.agreed_records.get().is_some()
    }

    /// Returns the versions of the latest agreement, including one that this leader has appended.
    pub(super) fn latest_agreement(&self) -> Versions {
        let appended = self.cold.upgrade.leader_work().map(|work| work.appended);
        self.agreed().raised_to(appended.unwrap_or_default())
    }

    /// Returns this node's answer to the question which versions it knows.
    pub(in crate::node) fn offered_versions(&self) -> Versions {
        if self.options.holds_versions {
            self.agreed()
        } else {
            self.cold.upgrade.known()
        }
    }

    /// Returns false if this leader knows that its log has no agreement on a version of the
    /// commands.
    pub(crate) fn may_have_agreed(&self, commands: u32) -> bool {
        commands <= self.latest_agreement().commands || !self.has_applied_inherited()
    }

    /// Returns whether this leader has applied all entries of earlier leaders, which may contain an
    /// agreement.
    pub(super) fn has_applied_inherited(&self) -> bool {
        let leader = self.role.as_leader();
        leader.is_some_and(|leader| self.apply.applied >= leader.noop)
    }

    /// Checks that this leader knows the latest agreement, and that the members do not change.
    fn check_agreement(&self) -> Result<(), ControlOutcome> {
        self.check_change()?;
        if !self.has_applied_inherited() {
            return Err(ControlOutcome::ChangeRefused(ChangeRefusal::TooEarly));
        }
        // Removed members still receive entries until they know of their removal, and are not
        // asked.
        let leader = self.role.as_leader();
        if leader.is_some_and(|leader| !leader.departures.is_empty()) {
            return Err(ControlOutcome::ChangeRefused(ChangeRefusal::InProgress));
        }
        Ok(())
    }

    /// Starts to ask all members which versions they know, unless that is too early or needless.
    pub(in crate::node) fn begin_agreement(&mut self, asker: Ticket, commands: u32) {
        let requested = Versions {
            commands,
            records: 0,
        };
        let wanted = requested.raised_to(self.cold.upgrade.automatic());
        let outcome = if let Err(refused) = self.check_agreement() {
            refused
        } else if self.agreed().cover(wanted) {
            ControlOutcome::Changed(self.log.committed())
        } else {
            return self.begin_survey(Some(asker), commands);
        };
        self.finish_control(Some(asker), outcome);
    }

    fn begin_survey(&mut self, asker: Option<Ticket>, commands: u32) {
        self.end_automatic_survey();
        let survey = Survey::new(commands, self.now, self.contact_timeout());
        self.set_change(asker, Stage::Survey(survey));
        self.ask_versions();
    }

    /// Returns the survey that this leader carries out, on request or by itself.
    pub(in crate::node) fn survey_mut(&mut self) -> Option<&mut Survey> {
        self.role.survey_mut().or_else(|| {
            let work = self.cold.existing_mut()?.upgrade.existing_leader_work()?;
            work.automatic_survey.as_mut()
        })
    }

    fn automatic_survey(&self) -> Option<&Survey> {
        self.cold.upgrade.leader_work()?.automatic_survey.as_ref()
    }

    fn end_automatic_survey(&mut self) {
        let cold = self.cold.existing_mut();
        if let Some(work) = cold.and_then(|cold| cold.upgrade.existing_leader_work()) {
            work.automatic_survey = None;
        }
    }

    /// Asks all members for their versions, if a survey is in progress.
    pub(in crate::node) fn ask_versions(&mut self) {
        if self
            .automatic_survey()
            .is_some_and(|survey| survey.is_expired(self.now))
        {
            self.end_automatic_survey();
        }
        if self.survey_mut().is_some()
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
        if let Some(survey) = self.survey_mut() {
            survey.note_answer(envelope.from.member, envelope.boot, versions);
        }
        self.drive_automatic_survey();
    }

    /// Ends an automatic survey once all members have answered. It appends the agreement, unless a
    /// change has begun meanwhile.
    fn drive_automatic_survey(&mut self) {
        let outcome = self
            .automatic_survey()
            .and_then(|survey| self.outcome_of(survey));
        if matches!(outcome, None | Some(SurveyOutcome::Pending)) {
            return;
        }
        self.end_automatic_survey();
        if let Some(SurveyOutcome::Agreed(versions)) = outcome
            && versions != self.latest_agreement()
            && self.check_agreement().is_ok()
            && self.quota_for(&versions.to_command()).is_none()
        {
            self.append_agreement(versions);
        }
    }

    fn outcome_of(&self, survey: &Survey) -> Option<SurveyOutcome> {
        let own = LeaderVersions {
            agreed: self.agreed(),
            latest: self.latest_agreement(),
            offered: self.offered_versions(),
            automatic: self.cold.upgrade.automatic(),
        };
        Some(survey.outcome(self.leader_view()?, own))
    }

    pub(in crate::node) fn append_agreement(&mut self, versions: Versions) -> EntryId {
        self.cold.make_mut().upgrade.make_leader_work().appended = versions;
        self.append_own(Payload::Command(versions.to_command()))
    }

    /// Appends the agreement once all members know the requested version. Returns whether the
    /// survey has ended.
    #[cold]
    pub(super) fn drive_survey(&mut self, asker: Option<Ticket>, survey: Survey) -> bool {
        let Some(outcome) = self.outcome_of(&survey) else {
            return false;
        };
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
                let id = self.append_agreement(versions);
                self.set_change(asker, Stage::Agreement(id, versions));
            }
        }
        !matches!(outcome, SurveyOutcome::Pending | SurveyOutcome::Expired(_))
    }
}
