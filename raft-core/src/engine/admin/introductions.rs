//! Requests that first check which node answers at an address.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::request::{AdminError, Joiner, MemberRole};
use crate::action::{IdentityRefusal, Quota, Rejection};
use crate::engine::Engine;
use crate::engine::questions::{AskError, Introduction, Purpose};
use crate::event::Input;
use crate::membership::change::{MemberChange, MembershipChange};
use crate::primitives::{ClusterId, EntryId, Identity, NodeId, RequestId, Span};
use crate::replica::{Admin, AdminStep, ReplicaInput, StateMachine};

/// The time limit for the answer of another node.
const TIMEOUT: Span = Span::from_millis(3_000);
/// The time limit for the answer of a node to itself.
const OWN_TIMEOUT: Span = Span::from_millis(1_000);
/// The most requests that wait for an answer. A driver may need a thread for each.
const ASKING_MAX: usize = 8;

/// A request that waits for the node at an address.
pub(super) struct Asking {
    /// The cluster of this node at the time of the question.
    cluster: ClusterId,
    node: NodeId,
    address: String,
    goal: Goal,
}

/// The step that follows if the right node answers.
pub(super) enum Goal {
    /// This node, with this identity, creates a cluster. It need not reach itself: an address may
    /// lead to it only from outside.
    Init(Identity),
    /// The nodes are asked one after the other. `found` has the answers so far.
    Attach {
        joiners: Vec<Joiner>,
        found: Vec<Introduction>,
        expect: Option<EntryId>,
    },
    Replace(Option<EntryId>),
    Move(Identity, MembershipChange),
}

impl Asking {
    /// Returns the identity that has to answer, unless the node is a newcomer.
    const fn expected(&self) -> Option<Identity> {
        match self.goal {
            Goal::Init(identity) | Goal::Move(identity, _) => Some(identity),
            Goal::Attach { .. } | Goal::Replace(_) => None,
        }
    }

    fn check(&self, answer: Result<Introduction, AskError>) -> Result<Introduction, AdminError> {
        let node = self.node;
        let address = self.address.clone();
        let expected = self.expected();
        let introduction = answer.map_err(|error| AdminError::Unanswered {
            node,
            address: address.clone(),
            expected,
            error,
        })?;
        let found = introduction.identity;
        // A node of this cluster may be a former or a current member: the leader checks that.
        let may_join = [ClusterId::NONE, self.cluster].contains(&found.cluster);
        let is_right = expected.map_or(found.member.node == node && may_join, |own| own == found);
        if is_right {
            return Ok(introduction);
        }
        Err(AdminError::Unexpected {
            node,
            address,
            expected,
            found: Box::new(found),
        })
    }
}

impl<S: StateMachine> Engine<S> {
    pub(super) fn ask_first(
        &mut self,
        request: RequestId,
        node: NodeId,
        address: String,
        goal: Goal,
    ) -> Result<(), AdminError> {
        if self.requests.asking.len() >= ASKING_MAX {
            return Err(Rejection::Busy(Quota::Requests).into());
        }
        let (purpose, timeout) = match goal {
            Goal::Init(_) => (Purpose::Member(request), OWN_TIMEOUT),
            Goal::Move(..) => (Purpose::Member(request), TIMEOUT),
            Goal::Attach { .. } | Goal::Replace(_) => (Purpose::Newcomer(request), TIMEOUT),
        };
        let asked = address.clone();
        (self.questions).ask(self.now, purpose, asked, timeout, &mut self.pending);
        let asking = Asking {
            cluster: self.replica.identity().cluster,
            node,
            address,
            goal,
        };
        self.requests.asking.insert(request, asking);
        Ok(())
    }

    /// Asks the first node without an answer. Once all have answered, requests the change.
    pub(super) fn attach(
        &mut self,
        request: RequestId,
        joiners: Vec<Joiner>,
        found: Vec<Introduction>,
        expect: Option<EntryId>,
    ) -> Result<(), AdminError> {
        if let Some(Joiner { node, address, .. }) = joiners.get(found.len()).cloned() {
            let goal = Goal::Attach {
                joiners,
                found,
                expect,
            };
            return self.ask_first(request, node, address, goal);
        }
        let mut change = MembershipChange::new([]);
        change.expect = expect;
        for (Joiner { address, part, .. }, introduction) in joiners.into_iter().zip(found) {
            let member = introduction.identity.member;
            self.note_versions(&introduction);
            change.changes.push(match part {
                MemberRole::Voter => MemberChange::AddVoter { member, address },
                MemberRole::Learner => MemberChange::AddLearner { member, address },
            });
        }
        let status = self.replica.status();
        let step = (self.requests.admin).attach(self.now, &status, request, change);
        self.take_step(request, step)
    }

    pub(in crate::engine) fn on_introduction(
        &mut self,
        request: RequestId,
        answer: Result<Introduction, AskError>,
    ) {
        if let Some(asking) = self.requests.asking.remove(&request) {
            let continued = self.continue_after(request, asking, answer);
            self.end_if_failed(request, continued);
        }
    }

    fn continue_after(
        &mut self,
        request: RequestId,
        asking: Asking,
        answer: Result<Introduction, AskError>,
    ) -> Result<(), AdminError> {
        let expected = asking.cluster;
        let found = self.replica.identity().cluster;
        if found != expected {
            let refusal = IdentityRefusal::OtherCluster { expected, found };
            return Err(Rejection::Identity(refusal).into());
        }
        // Only peers check certificates, so a node may refuse its own.
        let is_unreached = matches!(answer, Err(AskError::Silent(_) | AskError::Untrusted(_)));
        if is_unreached && matches!(asking.goal, Goal::Init(_)) {
            return self.create_cluster(request, asking.address);
        }
        let introduction = asking.check(answer)?;
        match asking.goal {
            Goal::Init(_) => self.create_cluster(request, asking.address),
            Goal::Attach {
                joiners,
                mut found,
                expect,
            } => {
                found.push(introduction);
                self.attach(request, joiners, found, expect)
            }
            Goal::Replace(expect) => {
                let member = introduction.identity.member;
                let change = Admin::replacement(&self.replica.status(), member, asking.address);
                let mut change = change.map_err(Rejection::Change)?;
                change.expect = expect.or(change.expect);
                self.note_versions(&introduction);
                self.take_step(request, AdminStep::Change(change))
            }
            Goal::Move(_, change) => self.take_step(request, AdminStep::Change(change)),
        }
    }

    fn create_cluster(&mut self, request: RequestId, address: String) -> Result<(), AdminError> {
        self.check_unwanted()?;
        let input = Input::Init {
            request,
            cluster: self.ids.cluster(),
            store: self.ids.store(),
            address,
        };
        self.tell(input);
        Ok(())
    }

    fn note_versions(&mut self, newcomer: &Introduction) {
        let introduced = ReplicaInput::Introduced(newcomer.identity.member, newcomer.versions);
        self.replica.report(self.now, introduced);
    }
}
