//! Agreements on the versions of commands and records, so that programs are upgraded one node at a time.
//!
//! On request, the leader asks all members for the versions that their programs know. If all of them know the requested
//! one, it appends the agreement. Silence means that a member runs an older program, or may do so when it returns.
//!
//! An agreement and a membership change exclude each other: both are a `Change`.
//!
//! Invariant: every member knows the agreed versions when the agreement is appended, and every new member knows them
//! when the configuration that adds it is appended.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::action::{Outcome, Rejection};
use crate::entry::Payload;
use crate::membership::change::{ChangeRefusal, Laggards, MEMBERS_MAX, MembershipChange};
use crate::membership::configuration::Configuration;
use crate::membership::versions::{SESSION_ENDS, Versions};
use crate::message::{Body, Control, ControlOutcome, Envelope};
use crate::node::requests::table::Ticket;
use crate::node::{Node, Role};
use crate::types::collections::VecMap;
use crate::types::{Boot, EntryId, Member, RequestId, Time};

use super::changes::Stage;

/// Election timeouts for which the leader waits for the answers of all members.
const WAIT_TIMEOUTS: u64 = 2;

/// The versions that matter to a node whose state machine has versions.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Upgrade {
    /// The latest versions that this program knows.
    known: Versions,
    /// The versions on which the members have agreed, as far as this node knows.
    agreed: Versions,
    /// The versions that possible new members know, by the latest reports.
    introduced: Vec<(Member, Versions)>,
}

/// The question to all members which versions they know.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Survey {
    /// The requested version.
    commands: u32,
    /// The latest answer of each member, and the boot that gave it: a restart may have changed the program.
    answers: VecMap<Member, (Boot, Versions)>,
    until: Time,
}

impl Node {
    fn upgrade_mut(&mut self) -> &mut Upgrade {
        let known = self.known_versions();
        let cold = self.cold.make_mut();
        let upgrade = cold.upgrade.get_or_insert_default();
        upgrade.known = known;
        upgrade
    }

    /// Sets the versions that the program of this node knows.
    pub(crate) fn set_known_versions(&mut self, known: Versions) {
        self.upgrade_mut().known = known;
    }

    /// Records a committed agreement.
    pub(crate) fn note_agreement(&mut self, agreed: Versions) {
        let before = &mut self.upgrade_mut().agreed;
        // The state machine may still be at an earlier agreement than this node.
        *before = Versions {
            commands: before.commands.max(agreed.commands),
            records: before.records.max(agreed.records),
        };
    }

    /// Records which versions a node knows that is to become a member.
    pub(crate) fn introduce(&mut self, member: Member, versions: Versions) {
        let cold = self.cold.existing_mut();
        let Some(upgrade) = cold.and_then(|cold| cold.upgrade.as_mut()) else {
            return;
        };
        let introduced = &mut upgrade.introduced;
        introduced.retain(|(other, _)| *other != member);
        if introduced.len() >= MEMBERS_MAX {
            introduced.remove(0);
        }
        introduced.push((member, versions));
    }

    /// Requests an agreement on a version of the commands. Resolved exactly once, like a membership change.
    pub(crate) fn agree(&mut self, at: Time, request: RequestId, commands: u32) {
        if self.is_stopped {
            self.report_outcome(request, Outcome::Rejected(Rejection::Halted));
            return;
        }
        self.now = self.now.max(at);
        self.checked(|node| node.on_control(request, Control::AgreeVersion { commands }));
    }

    pub(in crate::node) fn known_versions(&self) -> Versions {
        let upgrade = self.cold.upgrade.as_deref();
        upgrade.map_or(Versions::of_program(0), |upgrade| upgrade.known)
    }

    /// Returns the versions that the members have agreed on.
    pub(super) fn agreed_versions(&self) -> Versions {
        let upgrade = self.cold.upgrade.as_deref();
        upgrade.map_or(Versions::default(), |upgrade| upgrade.agreed)
    }

    /// Returns false if this leader knows that its log has no agreement on a version of the commands.
    pub(crate) fn may_have_agreed(&self, commands: u32) -> bool {
        let change = self
            .role
            .as_leader()
            .and_then(|leader| leader.change.as_ref());
        let latest = match change.map(|change| &change.stage) {
            Some(Stage::Agreement(_, appended)) => *appended,
            Some(_) | None => self.agreed_versions(),
        };
        commands <= latest.commands || !self.has_applied_inherited()
    }

    /// Returns the request for a membership change, with the versions of the new members if the leader needs them.
    pub(in crate::node) fn change_request(&self, change: MembershipChange) -> Control {
        let introduced = match &self.cold.upgrade {
            Some(upgrade) if upgrade.agreed != Versions::default() => &upgrade.introduced[..],
            Some(_) | None => &[],
        };
        let newcomers = introduced.iter().filter(|(member, _)| change.adds(*member));
        let newcomers: Vec<_> = newcomers.copied().collect();
        if newcomers.is_empty() {
            Control::ChangeMembership(change)
        } else {
            let change = Box::new(change);
            Control::AddMembers { change, newcomers }
        }
    }

    /// Checks that all new members know the versions that the cluster has agreed on.
    pub(super) fn check_newcomers(
        &self,
        old: &Configuration,
        new: &Configuration,
        newcomers: &[(Member, Versions)],
    ) -> Result<(), ChangeRefusal> {
        if self.cold.upgrade.is_none() {
            // The commands have no versions, and this node knows of no agreement.
            return Ok(());
        }
        let mut added = new.members();
        added.retain(|member| !old.contains(*member));
        if !added.is_empty() && !self.has_applied_inherited() {
            return Err(ChangeRefusal::TooEarly);
        }
        let agreed = self.agreed_versions();
        let knows = |member: &Member| {
            let mut newcomers = newcomers.iter();
            let found = newcomers.find(|(newcomer, _)| newcomer == member);
            found.map_or(Versions::default(), |(_, versions)| *versions)
        };
        match added.iter().find(|member| !knows(member).cover(agreed)) {
            Some(member) => Err(ChangeRefusal::NewMemberOutdated {
                node: member.node,
                agreed: agreed.commands,
            }),
            None => Ok(()),
        }
    }

    /// Returns whether this leader has applied all entries of earlier leaders, which may contain an agreement.
    fn has_applied_inherited(&self) -> bool {
        matches!(&*self.role, Role::Leader(leader) if self.apply.applied >= leader.noop)
    }

    /// Starts to ask all members which versions they know.
    pub(in crate::node) fn begin_agreement(&mut self, asker: Ticket, commands: u32) {
        let mut refused = self.check_change().err();
        if !self.has_applied_inherited() {
            refused.get_or_insert(ControlOutcome::ChangeRefused(ChangeRefusal::TooEarly));
        }
        // Removed members still receive entries until they know of their removal, and were not asked.
        if matches!(&*self.role, Role::Leader(leader) if !leader.departures.is_empty()) {
            refused.get_or_insert(ControlOutcome::ChangeRefused(ChangeRefusal::InProgress));
        }
        if let Some(outcome) = refused {
            self.finish_control(Some(asker), outcome);
            return;
        }
        let wanted = Versions {
            commands,
            ..self.known_versions()
        };
        if self.agreed_versions().cover(wanted) {
            self.finish_control(Some(asker), self.agreed_before());
            return;
        }
        self.begin_survey(Some(asker), commands);
    }

    fn begin_survey(&mut self, asker: Option<Ticket>, commands: u32) {
        let survey = Survey {
            commands,
            answers: VecMap::new(),
            until: self.now + self.options.election_timeout.times(WAIT_TIMEOUTS),
        };
        self.set_change(asker, Stage::Survey(survey));
        self.ask_versions();
    }

    /// Returns the outcome if there is nothing to agree on any more.
    fn agreed_before(&self) -> ControlOutcome {
        let index = self.log.commit_index;
        let term = self.log.term(index).unwrap_or_default();
        ControlOutcome::Changed(EntryId { term, index })
    }

    /// Returns the survey that this leader carries out.
    fn survey_mut(&mut self) -> Option<&mut Survey> {
        let change = self.role.as_leader_mut()?.change.as_mut()?;
        let Stage::Survey(survey) = &mut change.stage else {
            return None;
        };
        Some(survey)
    }

    /// Asks all members for their versions, if a survey is in progress.
    pub(in crate::node) fn ask_versions(&mut self) {
        if self.survey_mut().is_none() {
            return;
        }
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        let peers = leader.peers.iter();
        let asked: Vec<_> = peers.map(|(member, peer)| (member, peer.session)).collect();
        for (member, session) in asked {
            self.send(member, session, Body::AskVersions);
        }
    }

    pub(in crate::node) fn on_ask_versions(&mut self, envelope: &Envelope) {
        let versions = self.known_versions();
        self.reply(envelope, Body::KnownVersions { versions });
    }

    pub(in crate::node) fn on_known_versions(&mut self, envelope: &Envelope, versions: Versions) {
        if let Some(survey) = self.survey_mut() {
            let answer = (envelope.boot, versions);
            survey.answers.insert(envelope.from.member, answer);
        }
    }

    /// Forgets the answer of a member that may have stopped: it may return with an older program.
    pub(in crate::node) fn forget_versions(&mut self, member: Member) {
        if let Some(survey) = self.survey_mut() {
            survey.answers.remove(&member);
        }
    }

    /// Appends the agreement once all members know the requested version. Returns whether the survey has ended.
    #[cold]
    pub(super) fn drive_survey(&mut self, asker: Option<Ticket>, survey: Survey) -> bool {
        let agreed = self.agreed_versions();
        let wanted = Versions {
            commands: survey.commands.max(agreed.commands),
            records: agreed.records.max(1),
        };
        let mut records = self.known_versions().records;
        let mut lacking = Vec::new();
        let mut silent = false;
        for member in self.log.configuration().members() {
            let known = self.version_of(member, &survey);
            silent |= known.is_none();
            match known.filter(|known| known.cover(wanted)) {
                Some(known) => records = records.min(known.records),
                None => lacking.push(member.node),
            }
        }
        if let Some(laggards) = Laggards::new(&lacking) {
            if silent && self.now < survey.until {
                self.set_change(asker, Stage::Survey(survey));
                return false;
            }
            let refusal = ChangeRefusal::MembersOutdated(laggards);
            self.finish_control(asker, ControlOutcome::ChangeRefused(refusal));
            return true;
        }
        if self.now >= survey.until {
            // This leader was paused, and programs may have been replaced since the answers.
            self.begin_survey(asker, survey.commands);
            return false;
        }
        let versions = Versions { records, ..wanted };
        // Releases before 951e40cc make no agreement on version 0, and it would allow nothing new.
        if versions == agreed || versions.commands == 0 && records < SESSION_ENDS {
            self.finish_control(asker, self.agreed_before());
            return true;
        }
        let id = self.append_own(Payload::Command(versions.to_command()));
        self.set_change(asker, Stage::Agreement(id, versions));
        true
    }

    /// Returns the versions that a member knows, if its present boot has answered.
    fn version_of(&self, member: Member, survey: &Survey) -> Option<Versions> {
        if member == self.me() {
            return Some(self.known_versions());
        }
        let (boot, versions) = survey.answers.get(&member)?;
        let present = self.role.peer(member)?.boot;
        (present == Some(*boot)).then_some(*versions)
    }

    /// Reports an agreement once it is committed. Returns whether it is.
    #[cold]
    pub(super) fn drive_agreement(
        &mut self,
        asker: Option<Ticket>,
        id: EntryId,
        versions: Versions,
    ) -> bool {
        if id.index > self.log.commit_index {
            self.keep_change(asker, Stage::Agreement(id, versions));
            return false;
        }
        // From now on, new members must know it.
        self.note_agreement(versions);
        self.finish_control(asker, ControlOutcome::Changed(id));
        true
    }
}
