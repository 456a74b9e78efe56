//! Agreements on the versions of commands and records, so that programs are upgraded one node at a
//! time.
//!
//! The first leader of a cluster appends the first agreement: see `founding.rs`. Later, a leader
//! asks all members for the versions that their programs know, and appends the agreement if all of
//! them know it. Silence means that a member runs an older program, or may do so when it returns. A
//! member with `Options::holds_versions` names nothing beyond the present agreement.
//!
//! A requested agreement and a membership change exclude each other: both are a `Change`. An
//! automatic one yields: it is appended only while no change is in progress, and delays none.
//!
//! Invariant: every member knows the agreed versions when the agreement is appended, and every new
//! member knows them when the configuration that adds it is appended.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::collections::VecMap;
use crate::membership::change::{
    ChangeRefusal, Laggards, MEMBERS_MAX, MemberChange, MembershipChange,
};
use crate::membership::configuration::Configuration;
use crate::membership::versions::Versions;
use crate::message::Control;
use crate::node::peers::LeaderView;
use crate::primitives::{Boot, Member, Span, Time};

/// Election timeouts for which the leader waits for the answers of all members.
const WAIT_TIMEOUTS: u64 = 2;

/// The agreed version of the records, as far as a node knows. Every replica has one, so it takes a
/// single byte.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct AgreedRecords(u8);

impl AgreedRecords {
    /// The value of a bare node, which takes part in no agreement.
    pub(in crate::node) const NO_REPLICA: Self = Self(u8::MAX);

    pub(super) fn new(records: u32) -> Self {
        // A replica halts before an agreement that it does not know.
        Self(u8::try_from(records).unwrap_or(u8::MAX - 1))
    }

    pub(in crate::node) fn get(self) -> Option<u32> {
        (self != Self::NO_REPLICA).then_some(self.0.into())
    }
}

/// The versions of the commands that matter to a node, and its work on agreements.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Upgrade {
    /// The latest version that this program knows.
    commands: u32,
    /// The one that is enabled without a request.
    automatic: u32,
    /// The one on which the members have agreed, as far as this node knows.
    agreed: u32,
    /// Whether a restored cluster leaves its automatic versions to a later agreement.
    is_postponed: bool,
    pending: Option<Box<Pending>>,
}

/// The state that a node needs only around an agreement, or a change of members.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
struct Pending {
    /// The versions that all founders know, if `Input::Bootstrap` has named them.
    founders: Option<Versions>,
    /// The versions that possible new members know, by the latest reports.
    introduced: Vec<(Member, Versions)>,
    leader: Option<LeaderWork>,
}

/// A leader's work on agreements.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct LeaderWork {
    /// The question for an agreement that nobody has requested.
    pub(super) automatic_survey: Option<Survey>,
    /// The time before which it does not begin another one.
    pub(super) next_survey: Time,
    /// The latest agreement that it has appended.
    pub(super) appended: Versions,
}

impl Upgrade {
    pub(in crate::node) const NONE: Self = Self {
        commands: 0,
        automatic: 0,
        agreed: 0,
        is_postponed: false,
        pending: None,
    };

    /// Returns the state for a program with these versions.
    pub(in crate::node) fn new(own: Versions, automatic: u32) -> Self {
        Self {
            commands: own.commands,
            automatic: automatic.min(own.commands),
            ..Self::NONE
        }
    }

    pub(in crate::node) const fn is_unused(&self) -> bool {
        self.commands == 0 && self.pending.is_none()
    }

    /// Returns whether every possible member knows all that this program can agree on.
    pub(super) fn is_common(&self) -> bool {
        self.known() == Versions::COMMON
    }

    /// Returns the latest versions that this program knows.
    pub(in crate::node) const fn known(&self) -> Versions {
        Versions::of_program(self.commands)
    }

    /// Returns the versions that this program enables without a request.
    pub(super) const fn automatic(&self) -> Versions {
        Versions::of_program(self.automatic)
    }

    /// Keeps the first leader of a restored cluster from enabling the automatic versions.
    pub(in crate::node) const fn postpone(&mut self) {
        self.is_postponed = true;
    }

    pub(super) const fn is_postponed(&self) -> bool {
        self.is_postponed
    }

    /// Returns the agreed version of the commands.
    pub(super) const fn agreed_commands(&self) -> u32 {
        self.agreed
    }

    /// Records a committed agreement, and drops the work that has led to it.
    pub(super) fn note_agreement(&mut self, agreed: Versions) {
        self.agreed = agreed.commands;
        if let Some(pending) = &mut self.pending {
            pending.founders = None;
            pending.leader.take_if(|work| agreed.cover(work.appended));
        }
        self.free_if_done();
    }

    /// Drops the work of a leader, because its leadership has ended.
    pub(in crate::node) fn end_leadership(&mut self) {
        if let Some(pending) = &mut self.pending {
            pending.leader = None;
        }
        self.free_if_done();
    }

    fn free_if_done(&mut self) {
        self.pending.take_if(|pending| {
            pending.founders.is_none() && pending.introduced.is_empty() && pending.leader.is_none()
        });
    }

    pub(super) fn leader_work(&self) -> Option<&LeaderWork> {
        self.pending.as_ref()?.leader.as_ref()
    }

    pub(super) fn existing_leader_work(&mut self) -> Option<&mut LeaderWork> {
        self.pending.as_mut()?.leader.as_mut()
    }

    pub(super) fn make_leader_work(&mut self) -> &mut LeaderWork {
        let pending = self.pending.get_or_insert_default();
        pending.leader.get_or_insert_default()
    }

    /// Returns the versions that all founders know, if they were named.
    pub(super) fn founders(&self) -> Option<Versions> {
        self.pending.as_ref()?.founders
    }

    pub(super) fn set_founders(&mut self, founders: Versions) {
        self.pending.get_or_insert_default().founders = Some(founders);
    }

    /// Records which versions a node knows that is to become a member.
    pub(in crate::node) fn introduce(&mut self, member: Member, versions: Versions) {
        if self.is_common() {
            return;
        }
        let introduced = &mut self.pending.get_or_insert_default().introduced;
        introduced.retain(|(other, _)| *other != member);
        if introduced.len() >= MEMBERS_MAX {
            introduced.remove(0);
        }
        introduced.push((member, versions));
    }

    /// Returns the request for a membership change, with the versions of the new members. A leader
    /// of the last release expects them even if they are only the common ones.
    pub(in crate::node) fn change_request(&self, change: MembershipChange) -> Control {
        let pending = self.pending.as_ref();
        let introduced = pending.map_or(&[][..], |pending| &pending.introduced);
        let added = change.changes.iter().filter_map(MemberChange::added);
        let newcomers: Vec<_> = added
            .map(|member| (member, versions_of(member, introduced)))
            .collect();
        if newcomers.is_empty() {
            Control::ChangeMembership(change)
        } else {
            let change = Box::new(change);
            Control::AddMembers { change, newcomers }
        }
    }

    /// Checks that all new members know the versions that the cluster has agreed on. Those are
    /// `None` until this leader has applied the entries of earlier ones.
    pub(super) fn check_newcomers(
        &self,
        old: &Configuration,
        new: &Configuration,
        newcomers: &[(Member, Versions)],
        agreed: Option<Versions>,
    ) -> Result<(), ChangeRefusal> {
        let mut added = new.members();
        added.retain(|member| !old.contains(*member));
        if self.is_common() || added.is_empty() {
            return Ok(());
        }
        let agreed = agreed.ok_or(ChangeRefusal::TooEarly)?;
        let is_outdated = |member: &&Member| !versions_of(**member, newcomers).cover(agreed);
        match added.iter().find(is_outdated) {
            Some(member) => Err(ChangeRefusal::NewMemberOutdated {
                node: member.node,
                agreed: agreed.commands,
            }),
            None => Ok(()),
        }
    }
}

/// Returns the versions that a node is known to have.
fn versions_of(member: Member, introduced: &[(Member, Versions)]) -> Versions {
    let found = introduced.iter().find(|(other, _)| *other == member);
    found.map_or(Versions::COMMON, |(_, versions)| *versions)
}

/// The question to all members which versions they know.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Survey {
    /// The version of the commands that all members have to know.
    commands: u32,
    /// The latest answer of each member, and the boot that gave it: a restart may have changed the
    /// program.
    answers: VecMap<Member, (Boot, Versions)>,
    until: Time,
}

/// The versions of a leader, against which it holds the answers to a survey.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderVersions {
    /// Those of the latest agreement that it knows to be committed.
    pub(super) agreed: Versions,
    /// Those of the latest agreement in its log.
    pub(super) latest: Versions,
    /// Its own answer.
    pub(super) offered: Versions,
    /// Those that it enables without a request, as far as all members know them.
    pub(super) automatic: Versions,
}

/// The result of a survey so far.
#[derive(Clone, Copy, Debug)]
pub(super) enum SurveyOutcome {
    /// Some members have not answered yet.
    Pending,
    /// These members are silent, or do not know the version.
    Outdated(Laggards),
    /// The leader was paused, and programs may have been replaced since the answers. It has to ask
    /// again for this version of the commands.
    Expired(u32),
    /// An agreement would allow nothing new.
    Unchanged,
    /// All members know these versions.
    Agreed(Versions),
}

impl Survey {
    pub(super) fn new(commands: u32, now: Time, contact_timeout: Span) -> Self {
        Self {
            commands,
            answers: VecMap::new(),
            until: now + contact_timeout.times(WAIT_TIMEOUTS),
        }
    }

    pub(super) fn note_answer(&mut self, member: Member, boot: Boot, versions: Versions) {
        self.answers.insert(member, (boot, versions));
    }

    /// Forgets the answer of a member that may have stopped: it may return with an older program.
    pub(in crate::node) fn forget(&mut self, member: Member) {
        self.answers.remove(&member);
    }

    pub(super) fn is_expired(&self, now: Time) -> bool {
        now >= self.until
    }

    pub(super) fn outcome(&self, view: LeaderView<'_>, own: LeaderVersions) -> SurveyOutcome {
        // No agreement takes back an earlier one, and the first one needs version 1 of the records.
        let wanted = own.latest.raised_to(Versions {
            commands: self.commands,
            records: 1,
        });
        let mut shared = own.automatic;
        let mut lacking = Vec::new();
        let mut silent = false;
        for member in view.log.configuration().members() {
            let known = if member == view.me {
                Some(own.offered)
            } else {
                self.answer_of(member, view)
            };
            silent |= known.is_none();
            match known.filter(|known| known.cover(wanted)) {
                Some(known) => shared = shared.shared_with(known),
                None => lacking.push(member.node),
            }
        }
        let is_expired = self.is_expired(view.now);
        let versions = wanted.raised_to(shared);
        match Laggards::new(&lacking) {
            Some(_) if silent && !is_expired => SurveyOutcome::Pending,
            Some(laggards) => SurveyOutcome::Outdated(laggards),
            None if is_expired => SurveyOutcome::Expired(self.commands),
            None if versions == own.agreed => SurveyOutcome::Unchanged,
            None => SurveyOutcome::Agreed(versions),
        }
    }

    /// Returns the versions that a peer knows, if its present boot has answered.
    fn answer_of(&self, member: Member, view: LeaderView<'_>) -> Option<Versions> {
        let (boot, versions) = self.answers.get(&member)?;
        (view.peer(member)?.boot == Some(*boot)).then_some(*versions)
    }
}
