//! Commands with a variant that the program of another member lacks, and no version.

use std::marker::PhantomData;

use raft_core::replica::{Applied, Command, Described, Output, RequestError, Serde, StateMachine};
use raft_core::{
    Body, Bytes, DiskHealth, Index, Options, Rejection, RequestId, Round, Session, Span,
};
use serde::{Deserialize, Serialize};

use super::subject::{LEADS, Subject, replies, sent};

#[derive(Serialize, Deserialize)]
enum Old {
    Add(u64),
}

#[derive(Serialize, Deserialize)]
enum New {
    Add(u64),
    Multiply { by: u64 },
    Clear,
}

/// Accepts commands of any type, and has no state.
struct Sink<C>(PhantomData<C>);

impl<C: Command> StateMachine for Sink<C> {
    type Command = C;
    type Query = ();
    type Reply = usize;
    type Image = Serde<()>;

    fn apply(&mut self, _: Applied<C>) -> usize {
        0
    }

    fn query(&self, (): &()) -> usize {
        0
    }

    fn encode_reply(_: &usize) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<usize> {
        None
    }

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn restore(&mut self, _: Serde<()>) {}
}

fn extension_in<S: StateMachine>(outputs: &[Output<S>]) -> (Session, Body) {
    let is_extension =
        |(_, _, body): &(u64, Session, Body)| matches!(body, Body::SnapshotChunk { .. });
    let (_, session, body) = sent(outputs).into_iter().find(is_extension).unwrap();
    (session, body)
}

/// Returns the results of a command of each variant, at a leader that has heard from a member with the commands `M`.
fn results<C: Command, M: Command>(wrap: fn(New) -> C) -> Vec<Result<usize, RequestError>> {
    let mut leader = Subject::leader(Options::default(), Sink::<C>(PhantomData));
    let mut member = Subject::follower(Options::default(), Sink::<M>(PhantomData));
    let reply = Body::HeartbeatReply {
        round: Round(1),
        received: Index(0),
        matched: Index(0),
        promised: Span(0),
        disk: DiskHealth::Healthy,
    };
    let (session, question) = extension_in(&leader.receive(2, LEADS, reply));
    let (session, answer) = extension_in(&member.receive(2, session, question));
    leader.receive(2, session, answer);

    let result = |command| {
        let outputs = leader.act(|replica, at| replica.propose(at, RequestId(1), &wrap(command)));
        replies(&outputs)[0].1
    };
    Vec::from([New::Add(1), New::Multiply { by: 2 }, New::Clear].map(result))
}

/// An upgraded leader acknowledged the new variant, and both old nodes halted at it.
#[test]
fn a_leader_refuses_the_variants_that_a_member_lacks() {
    let unknown = Err(Rejection::CommandUnknown.into());
    assert_eq!(
        results::<_, Described<Old>>(Described),
        [Ok(0), unknown, unknown]
    );
    assert_eq!(results::<_, Serde<Old>>(Serde), [Ok(0), unknown, unknown]);
}

#[test]
fn a_leader_refuses_nothing_if_the_member_has_the_variants_or_cannot_tell() {
    assert_eq!(results::<_, Described<New>>(Described), [Ok(0); 3]);
    assert_eq!(results::<_, Serde<New>>(Serde), [Ok(0); 3]);
    assert_eq!(results::<_, Bytes>(Described), [Ok(0); 3]);
}
