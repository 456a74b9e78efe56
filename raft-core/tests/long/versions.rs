//! Upgrades to programs with new commands, one node at a time.
//!
//! `replica/versions.rs` has the short tests.

use raft_core::replica::{Applied, RequestError, Serde, StateMachine};
use raft_core::{
    Bytes, ChangeRefusal, EntryId, HaltReason, NodeId, Options, Outcome, Rejection, RequestId, Span,
};
use raft_sim::{AdminCommand, Cluster, Network};

const SECOND: Span = Span(1_000_000_000);

/// Adds numbers. Since version 2, it also subtracts them.
#[derive(Debug, Default)]
struct Sum {
    sum: i64,
    agreed: Vec<(u64, u32)>,
}

impl StateMachine for Sum {
    type Command = Serde<i64>;
    type Query = ();
    type Reply = i64;
    type Image = Serde<i64>;

    fn apply(&mut self, entry: Applied<Serde<i64>>) -> i64 {
        self.sum += entry.command.0;
        self.sum
    }

    fn commands_version(&self) -> u32 {
        2
    }

    fn version_of(&self, command: &Serde<i64>) -> u32 {
        if command.0 < 0 { 2 } else { 0 }
    }

    fn version_agreed(&mut self, id: EntryId, version: u32) {
        self.agreed.push((id.index.0, version));
    }

    fn query(&self, (): &()) -> i64 {
        self.sum
    }

    fn image(&self) -> Serde<i64> {
        Serde(self.sum)
    }

    fn restore(&mut self, image: Serde<i64>) {
        self.sum = image.0;
    }

    fn encode_reply(_: &i64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<i64> {
        None
    }
}

/// Three members with the program of version 1, and a fourth node that is not a member.
struct Subject(Cluster<Sum>);

impl Subject {
    fn new() -> Self {
        let options = Options::default();
        let mut subject = Self(Cluster::with_spares(3, 1, 5, Network::default(), options));
        for node in 1..=4 {
            subject.install(node, 1);
        }
        subject.0.elect();
        subject
    }

    /// Restarts a node with a program that knows the commands up to this version.
    fn install(&mut self, node: u64, version: u32) {
        let node = NodeId(node);
        self.0.order(node, AdminCommand::Install { version });
        self.0.start(node).expect("its log is whole");
        self.0.run_for(Span(10 * SECOND.0));
    }

    fn order(&mut self, node: u64, order: AdminCommand) -> Result<Outcome, RequestError> {
        let request = self.0.order(NodeId(node), order);
        self.0
            .run_until(|cluster| cluster.ordered(request).is_some());
        *self.0.ordered(request).expect("it was waited for")
    }

    fn agree(&mut self, node: u64, version: u32) -> Result<Outcome, RequestError> {
        self.order(node, AdminCommand::Agree { version })
    }

    fn add(&mut self, node: u64, number: i64) -> Result<i64, RequestError> {
        let request: RequestId = self.0.propose(NodeId(node), Serde(number));
        self.0.run_until(|cluster| cluster.reply(request).is_some());
        *self.0.reply(request).expect("it was waited for")
    }

    /// Kills a node, and waits until there is a leader among the others.
    fn kill(&mut self, node: u64) {
        self.0.kill(NodeId(node));
        self.0.run_for(Span(10 * SECOND.0));
    }

    fn refused_for(&mut self, version: u32) -> String {
        match self.agree(1, version) {
            Err(RequestError::Rejected(Rejection::Change(refusal))) => refusal.to_string(),
            found => panic!("expected a refusal, found {found:?}"),
        }
    }

    fn last(&self) -> u64 {
        let mut nodes = self.0.nodes();
        nodes.retain(|node| self.0.is_running(*node));
        let last = nodes.iter().map(|node| self.0.status(*node).last.index.0);
        last.max().unwrap_or(0)
    }
}

/// An operator upgrades three nodes one by one. At any time before the agreement, a node can return to the old program,
/// because its log has nothing new.
#[test]
fn a_new_command_is_refused_until_its_version_is_agreed() {
    let mut subject = Subject::new();
    assert_eq!(subject.add(1, 5), Ok(5));
    for node in 1..=3 {
        let refused = Err(RequestError::VersionNotAgreed {
            needed: 2,
            agreed: 1,
        });
        assert_eq!(subject.add(node, -1), refused);
        let before = subject.last();
        let lacking = match node {
            1 => "nodes 1, 2 and another one did not",
            2 => "nodes 2 and 3 did not",
            _ => "node 3 did not",
        };
        let told = subject.refused_for(2);
        assert!(told.contains(lacking), "{told}");
        assert_eq!(subject.last(), before, "nothing is logged");
        subject.install(node, 2);
    }
    for node in 1..=3 {
        assert!(subject.agree(node, 2).is_ok());
        assert_eq!(subject.add(node, -1), Ok(5 - node as i64));
    }
    let agreed = |node| subject.0.machine(NodeId(node)).agreed.clone();
    let versions = Vec::from_iter(agreed(1).into_iter().map(|(_, version)| version));
    assert_eq!(versions, [1, 2]);
    assert!(agreed(1) == agreed(2) && agreed(2) == agreed(3));
}

#[test]
fn a_member_that_is_down_prevents_a_version_agreement() {
    let mut subject = Subject::new();
    (1..=3).for_each(|node| subject.install(node, 2));
    subject.kill(3);
    let told = subject.refused_for(2);
    assert!(told.contains("node 3 did not"), "{told}");
    subject.0.start(NodeId(3)).unwrap();
    subject.0.run_for(SECOND);
    assert!(subject.agree(1, 2).is_ok());
}

#[test]
fn an_old_program_halts_after_a_version_agreement() {
    let mut subject = Subject::new();
    (1..=3).for_each(|node| subject.install(node, 2));
    subject.agree(2, 2).unwrap();
    assert_eq!(subject.add(2, -3), Ok(-3));
    for with_snapshot in [false, true] {
        if with_snapshot {
            subject.0.snapshot(NodeId(3));
            subject.0.run_for(SECOND);
        }
        subject.install(3, 1);
        let halted = subject.0.halted(NodeId(3));
        let Some(HaltReason::ProgramOutdated { agreed, known }) = halted else {
            panic!("expected an old program to halt, found {halted:?}");
        };
        assert_eq!((agreed.commands, known.commands), (2, 1));
        subject.install(3, 2);
        assert_eq!(subject.add(3, -1), Ok(-4 - i64::from(with_snapshot)));
    }
}

#[test]
fn a_node_with_an_old_program_is_not_added_after_the_agreement() {
    let mut subject = Subject::new();
    (1..=3).for_each(|node| subject.install(node, 2));
    subject.agree(1, 2).unwrap();
    let node = NodeId(4);
    let outdated = ChangeRefusal::NewMemberOutdated { node, agreed: 2 };
    let outdated = Err(RequestError::Rejected(Rejection::Change(outdated)));
    for at in 1..=3 {
        assert_eq!(subject.order(at, AdminCommand::Add { node }), outdated);
        assert_eq!(subject.order(at, AdminCommand::Learner { node }), outdated);
    }
    subject.install(4, 2);
    assert!(subject.order(1, AdminCommand::Add { node }).is_ok());
    assert_eq!(subject.add(4, -1), Ok(-1));
}

/// A program may ask for the agreement whenever it starts.
#[test]
fn an_agreement_can_be_requested_again_even_if_a_member_is_down() {
    let mut subject = Subject::new();
    (1..=3).for_each(|node| subject.install(node, 2));
    subject.agree(1, 2).unwrap();
    subject.kill(3);
    let before = subject.last();
    assert!(subject.agree(1, 2).is_ok() && subject.agree(2, 1).is_ok());
    assert_eq!(subject.last(), before);
}

#[test]
fn a_halt_before_an_unknown_command_names_the_likely_cause() {
    let index = raft_core::Index(7);
    let said = HaltReason::CommandUnknown { index }.to_string();
    assert!(said.contains("`version_of`"), "{said}");
}
