//! Agreements on the versions of commands and records, so that programs are upgraded one node at a
//! time.
//!
//! On request, the leader asks all members for the versions that their programs know. If all of
//! them know the requested one, it appends the agreement. Silence means that a member runs an older
//! program, or may do so when it returns.
//!
//! An agreement and a membership change exclude each other: both are a `Change`.
//!
//! Invariant: every member knows the agreed versions when the agreement is appended, and every new
//! member knows them when the configuration that adds it is appended.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::membership::change::{ChangeRefusal, Laggards, MEMBERS_MAX, MembershipChange};
use crate::membership::configuration::Configuration;
use crate::membership::versions::Versions;
use crate::message::Control;
use crate::node::parts::leader_view::LeaderView;
use crate::types::collections::VecMap;
use crate::types::{Boot, Member, Span, Time};

/// Election timeouts for which the leader waits for the answers of all members.
const WAIT_TIMEOUTS: u64 = 2;

/// The versions that matter to a node. It has none if its state machine has none, and it knows of
/// no agreement.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Upgrade(Option<Box<KnownVersions>>);

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct KnownVersions {
    /// The latest versions that this program knows.
    own: Versions,
    /// The versions on which the members have agreed, as far as this node knows.
    agreed: Versions,
    /// The versions that possible new members know, by the latest reports.
    introduced: Vec<(Member, Versions)>,
}

impl Upgrade {
    pub(in crate::node) const NONE: Self = Self(None);

    pub(in crate::node) const fn is_unused(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the latest versions that this program knows.
    pub(in crate::node) fn known(&self) -> Versions {
        self.0
            .as_ref()
            .map_or(Versions::of_program(0), |known| known.own)
    }

    /// Returns the versions that the members have agreed on.
    pub(super) fn agreed(&self) -> Versions {
        self.0
            .as_ref()
            .map_or(Versions::default(), |known| known.agreed)
    }

    pub(in crate::node) fn set_known(&mut self, own: Versions) {
        self.make_mut().own = own;
    }

    /// Records a committed agreement.
    pub(in crate::node) fn note_agreement(&mut self, agreed: Versions) {
        let before = &mut self.make_mut().agreed;
        // The state machine may still be at an earlier agreement than this node.
        *before = Versions {
            commands: before.commands.max(agreed.commands),
            records: before.records.max(agreed.records),
        };
    }

    /// Records which versions a node knows that is to become a member.
    pub(in crate::node) fn introduce(&mut self, member: Member, versions: Versions) {
        let Some(known) = &mut self.0 else {
            return;
        };
        let introduced = &mut known.introduced;
        introduced.retain(|(other, _)| *other != member);
        if introduced.len() >= MEMBERS_MAX {
            introduced.remove(0);
        }
        introduced.push((member, versions));
    }

    /// Returns the request for a membership change, with the versions of the new members if the
    /// leader needs them.
    pub(in crate::node) fn change_request(&self, change: MembershipChange) -> Control {
        let introduced = match &self.0 {
            Some(known) if known.agreed != Versions::default() => &known.introduced[..],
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

    /// Checks that all new members know the versions that the cluster has agreed on. `is_current`
    /// tells whether this node has applied the entries of earlier leaders, with their agreements.
    pub(super) fn check_newcomers(
        &self,
        old: &Configuration,
        new: &Configuration,
        newcomers: &[(Member, Versions)],
        is_current: bool,
    ) -> Result<(), ChangeRefusal> {
        if self.is_unused() {
            return Ok(());
        }
        let mut added = new.members();
        added.retain(|member| !old.contains(*member));
        if !added.is_empty() && !is_current {
            return Err(ChangeRefusal::TooEarly);
        }
        let agreed = self.agreed();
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

    /// Returns whether an agreement on this version of the commands would allow nothing new.
    pub(super) fn has_agreed_on(&self, commands: u32) -> bool {
        self.agreed().cover(Versions {
            commands,
            ..self.known()
        })
    }

    fn make_mut(&mut self) -> &mut KnownVersions {
        let own = self.known();
        self.0.get_or_insert_with(|| {
            Box::new(KnownVersions {
                own,
                agreed: Versions::default(),
                introduced: Vec::new(),
            })
        })
    }
}

/// The question to all members which versions they know.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Survey {
    /// The requested version.
    commands: u32,
    /// The latest answer of each member, and the boot that gave it: a restart may have changed the
    /// program.
    answers: VecMap<Member, (Boot, Versions)>,
    until: Time,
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
    pub(super) fn new(commands: u32, now: Time, election_timeout: Span) -> Self {
        Self {
            commands,
            answers: VecMap::new(),
            until: now + election_timeout.times(WAIT_TIMEOUTS),
        }
    }

    pub(super) fn note_answer(&mut self, member: Member, boot: Boot, versions: Versions) {
        self.answers.insert(member, (boot, versions));
    }

    /// Forgets the answer of a member that may have stopped: it may return with an older program.
    pub(in crate::node) fn forget(&mut self, member: Member) {
        self.answers.remove(&member);
    }

    pub(super) fn outcome(&self, view: LeaderView<'_>, upgrade: &Upgrade) -> SurveyOutcome {
        let agreed = upgrade.agreed();
        let wanted = Versions {
            commands: self.commands.max(agreed.commands),
            records: agreed.records.max(1),
        };
        let mut records = upgrade.known().records;
        let mut lacking = Vec::new();
        let mut silent = false;
        for member in view.log.configuration().members() {
            let known = if member == view.me {
                Some(upgrade.known())
            } else {
                self.answer_of(member, view)
            };
            silent |= known.is_none();
            match known.filter(|known| known.cover(wanted)) {
                Some(known) => records = records.min(known.records),
                None => lacking.push(member.node),
            }
        }
        let is_expired = view.now >= self.until;
        let versions = Versions { records, ..wanted };
        match Laggards::new(&lacking) {
            Some(_) if silent && !is_expired => SurveyOutcome::Pending,
            Some(laggards) => SurveyOutcome::Outdated(laggards),
            None if is_expired => SurveyOutcome::Expired(self.commands),
            None if versions == agreed => SurveyOutcome::Unchanged,
            None => SurveyOutcome::Agreed(versions),
        }
    }

    /// Returns the versions that a peer knows, if its present boot has answered.
    fn answer_of(&self, member: Member, view: LeaderView<'_>) -> Option<Versions> {
        let (boot, versions) = self.answers.get(&member)?;
        (view.peer(member)?.boot == Some(*boot)).then_some(*versions)
    }
}
