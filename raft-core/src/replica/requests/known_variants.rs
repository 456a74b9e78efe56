//! The refusal of commands whose variant a member is known to lack, because that member would halt at them.
//!
//! This protects a program that adds a variant and forgets `version_of`. A leader asks each boot of a member which variants
//! its program has. Members with an earlier release of this crate do not answer, and count as knowing all.
//!
//! Invariant: only answers of the present term count, because a leader would have seen a restart since then.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::codec::extension::Extension;
use crate::codec::variants::Variant;
use crate::collections::VecMap;
use crate::message::{Body, Envelope};
use crate::primitives::{Boot, Member, Term};
use crate::replica::{Command, MachineFailure, Replica, StateMachine, command_of};

/// The questions to one boot of a member, which may never answer.
const QUESTIONS_MAX: u8 = 4;

/// What a leader knows of the programs of the other members.
#[derive(Debug, Default)]
pub(crate) struct KnownVariants {
    /// Whether the commands of this program have variants that an earlier one may lack.
    is_needed: bool,
    survey: Option<Box<Survey>>,
}

#[derive(Debug, Default)]
struct Survey {
    term: Term,
    members: VecMap<Member, MemberVariants>,
}

#[derive(Debug, Default)]
struct MemberVariants {
    boot: Boot,
    questions: u8,
    /// The variants of the leader that it lacks.
    missing: Vec<Variant>,
}

impl KnownVariants {
    pub(crate) fn of<C: Command>() -> Self {
        Self {
            is_needed: own_variants::<C>().len() > 1,
            survey: None,
        }
    }
}

fn own_variants<C: Command>() -> Vec<Variant> {
    MachineFailure::catch("Command::decode", C::variants).unwrap_or_default()
}

impl<S: StateMachine> Replica<S> {
    /// Returns whether this replica leads, and knows of a member that would halt at an encoded request.
    #[inline]
    pub(crate) fn is_unknown_to_a_member(&self, request: &Bytes) -> bool {
        let Some(survey) = &self.requests.variants.survey else {
            return false;
        };
        let mut members = survey.members.iter();
        members.any(|(member, variants)| {
            !variants.missing.is_empty()
                && self.node.leads() == Some(survey.term)
                && self.status().configuration.contains(*member)
                && command_of(request)
                    .and_then(|command| S::Command::variant_in(&command))
                    .is_some_and(|variant| variants.missing.contains(&variant))
        })
    }

    /// Asks for the variants of a member that replies to this replica, and handles questions and answers. Returns whether the
    /// message was one of these.
    #[inline]
    pub(crate) fn exchanges_variants(&mut self, envelope: &Envelope) -> bool {
        let is_reply = matches!(
            envelope.body,
            Body::VoteReply { .. } | Body::HeartbeatReply { .. }
        );
        if is_reply && self.requests.variants.is_needed {
            self.ask_for_variants(envelope);
        }
        let Some(message @ (Extension::AskVariants | Extension::KnownVariants(_))) =
            Extension::of(&envelope.body)
        else {
            return false;
        };
        if Extension::receiver_of(envelope) == self.status().boot && self.node.admits(envelope) {
            if let Extension::KnownVariants(theirs) = message {
                self.note_variants(envelope, &theirs);
            } else {
                self.tell_variants(envelope);
            }
        }
        true
    }

    fn ask_for_variants(&mut self, reply: &Envelope) {
        let status = self.node.status();
        let member = reply.from.member;
        let is_current = reply.term == status.term && reply.from.cluster == status.identity.cluster;
        if !is_current || !status.configuration.contains(member) {
            return;
        }
        let survey = self.requests.variants.survey.get_or_insert_default();
        if survey.term != status.term {
            survey.term = status.term;
            survey.members.clear();
        }
        survey
            .members
            .retain(|member, _| status.configuration.contains(*member));
        let variants = survey.members.get_or_default(member);
        if variants.boot < reply.boot {
            *variants = MemberVariants {
                boot: reply.boot,
                ..MemberVariants::default()
            };
        }
        if variants.questions < QUESTIONS_MAX {
            variants.questions += 1;
            let (session, body) = Extension::AskVariants.encode(variants.boot);
            self.node.say(member, session, body);
        }
    }

    #[cold]
    fn tell_variants(&mut self, question: &Envelope) {
        let variants = own_variants::<S::Command>();
        if variants.len() <= Extension::VARIANTS_MAX {
            let (session, body) = Extension::KnownVariants(variants).encode(question.boot);
            self.node.say(question.from.member, session, body);
        }
    }

    #[cold]
    fn note_variants(&mut self, answer: &Envelope, theirs: &[Variant]) {
        let survey = self.requests.variants.survey.as_mut();
        let variants = survey.and_then(|survey| survey.members.get_mut(&answer.from.member));
        let Some(variants) = variants.filter(|variants| variants.boot == answer.boot) else {
            return;
        };
        variants.questions = QUESTIONS_MAX;
        variants.missing = own_variants::<S::Command>();
        variants
            .missing
            .retain(|variant| variant.is_missing_in(theirs));
    }
}
