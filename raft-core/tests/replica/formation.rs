//! Single rounds of a formation. The test plays the disk and carries the answers.

use raft_core::replica::{Formation, FormationStep, FormationWait, Output, Replica};
use raft_core::wal::DiskError;
use raft_core::{
    Action, ClusterId, Configuration, Event, GroupId, Identity, Input, MemberChange, NodeId,
    Options, PeerList, Restored, Time, Versions,
};

use super::journal::Journal;
use super::subject::member;

/// A node with a list, which has nodes 1 and 2 unless a test names others.
struct Listed {
    replica: Replica<Journal>,
    formation: Formation,
    now: Time,
}

impl Listed {
    fn blank(node: u64) -> Self {
        Self::new(node, ClusterId::NONE, Configuration::default())
    }

    fn only_voter(node: u64, cluster: ClusterId) -> Self {
        Self::new(node, cluster, Configuration::of_voters([member(node)]))
    }

    fn new(node: u64, cluster: ClusterId, configuration: Configuration) -> Self {
        Self::among(&[1, 2], node, cluster, configuration)
    }

    fn among(nodes: &[u64], node: u64, cluster: ClusterId, configuration: Configuration) -> Self {
        let identity = Identity {
            group: GroupId(0),
            cluster,
            member: member(node),
        };
        let now = Time(0);
        let options = Options::default();
        let restored = Restored::new(identity, configuration);
        let replica = Replica::new(now, options, restored, Journal::default(), 0).unwrap();
        let addresses = nodes.iter().map(|id| (NodeId(*id), format!("db{id}")));
        let list = PeerList::new(addresses).form_cluster();
        let versions = replica.known_versions();
        let formation = Formation::new(list, &options, &replica.status(), versions, None).unwrap();
        Self {
            replica,
            formation,
            now,
        }
    }

    /// Makes the only voter the leader.
    fn elect(&mut self) {
        let mut inputs = vec![Input::Campaign];
        while let Some(input) = inputs.pop() {
            let at = self.now;
            self.replica.handle(Event { at, input });
            let mut outputs = Vec::new();
            self.replica.drain(&mut outputs);
            for output in outputs {
                if let Output::Action(Action::Persist(persist)) = output {
                    inputs.push(Input::Persisted {
                        store: persist.store,
                        boot: persist.boot,
                        id: persist.id,
                    });
                }
            }
        }
    }

    /// Takes steps until the next round begins. Writes end at once, if a result is given.
    fn ask(&mut self, write: Option<Result<(), DiskError>>) {
        loop {
            self.now = self.now.max(self.formation.next_deadline().unwrap());
            match (
                self.formation.poll(self.now, &self.replica.status()),
                &write,
            ) {
                (Some(FormationStep::Ask { .. }), _) => return,
                (Some(FormationStep::Store(_)), Some(result)) => {
                    self.formation.stored(self.now, result.clone());
                }
                _ => {}
            }
        }
    }

    /// Ends the round with the answer that came from the address of a node.
    fn hear(&mut self, asked: u64, answering: &Self) {
        let report = answering.formation.report(&answering.replica.status());
        let answers = [(NodeId(asked), report)];
        (self.formation).answered(self.now, &self.replica.status(), &answers);
    }

    /// Returns a blank node whose program knows version 2 of the commands.
    fn founder(node: u64, holds_versions: bool) -> Self {
        let mut founder = Self::blank(node);
        let options = Options {
            holds_versions,
            ..Options::default()
        };
        let list = PeerList::new([(NodeId(1), "db1"), (NodeId(2), "db2")]).form_cluster();
        let (status, versions) = (founder.replica.status(), Versions::of_program(2));
        founder.formation = Formation::new(list, &options, &status, versions, None).unwrap();
        founder
    }

    /// Runs a round, and returns the versions with which it begins the cluster, if it does.
    fn try_to_found(&mut self, other: &Self) -> Option<Versions> {
        self.ask(Some(Ok(())));
        let report = other.formation.report(&other.replica.status());
        let answers = [(other.replica.identity().member.node, report)];
        let at = self.now;
        let step = self
            .formation
            .answered(at, &self.replica.status(), &answers);
        let Some(FormationStep::Input(input @ Input::Bootstrap { versions, .. })) = step else {
            return None;
        };
        self.replica.handle(Event { at, input });
        Some(versions)
    }

    fn wait(&self) -> FormationWait {
        let wait = self.formation.waiting_for(&self.replica.status());
        wait.unwrap().clone()
    }
}

/// The first answer of the only member arrived before the first write had ended, and was dropped.
/// The member then lost its disk, and the nodes formed a second cluster.
#[test]
fn a_cluster_that_answers_during_a_write_counts_as_seen() {
    let mut node = Listed::blank(1);
    node.ask(None);
    node.hear(2, &Listed::only_voter(2, ClusterId(7)));
    let first_wait = node.wait();
    node.formation.stored(node.now, Ok(()));

    node.ask(Some(Ok(())));
    node.hear(2, &Listed::blank(2));
    assert_eq!(node.wait(), FormationWait::MissingCluster(NodeId(1)));
    assert_eq!(first_wait, FormationWait::Admission(ClusterId(7)));
}

#[test]
fn a_cluster_that_answers_while_writes_fail_counts_as_seen_and_hides_no_error() {
    let error = DiskError::Full {
        name: "formation".into(),
    };
    let mut node = Listed::blank(1);
    node.ask(Some(Err(error.clone())));
    node.hear(2, &Listed::only_voter(2, ClusterId(7)));
    assert_eq!(node.wait(), FormationWait::Disk(error));

    while matches!(node.wait(), FormationWait::Disk(_)) {
        node.ask(Some(Ok(())));
        node.hear(2, &Listed::blank(2));
    }
    assert_eq!(node.wait(), FormationWait::MissingCluster(NodeId(1)));
}

/// A node of another deployment had taken over the address of a stopped node. The stopped node was
/// reported as a member of another cluster, with the advice to empty it.
#[test]
fn a_node_is_not_blamed_for_the_cluster_of_another_node_at_its_address() {
    let mut node = Listed::only_voter(1, ClusterId(7));
    node.ask(Some(Ok(())));
    node.hear(2, &Listed::only_voter(1, ClusterId(8)));
    assert_eq!(node.formation.in_other_clusters(), []);

    node.ask(Some(Ok(())));
    node.hear(2, &Listed::only_voter(2, ClusterId(8)));
    assert_eq!(node.formation.in_other_clusters(), [NodeId(2)]);
}

/// With one addition after the other, there would be two voters, and the loss of either would stop
/// the cluster.
#[test]
fn a_single_voter_adds_two_nodes_in_one_change() {
    let nodes = [1, 2, 3];
    let mut configuration = Configuration::of_voters([member(1)]);
    configuration.addresses.insert(member(1), "db1".into());
    let mut leader = Listed::among(&nodes, 1, ClusterId(7), configuration);
    leader.elect();
    leader.ask(Some(Ok(())));
    let answers = [2, 3].map(|node| {
        let mut blank = Listed::among(&nodes, node, ClusterId::NONE, Configuration::default());
        blank.ask(Some(Ok(())));
        blank.hear(1, &leader);
        (
            NodeId(node),
            blank.formation.report(&blank.replica.status()),
        )
    });

    let status = leader.replica.status();
    let step = leader.formation.answered(leader.now, &status, &answers);
    let Some(FormationStep::Change { change, .. }) = step else {
        panic!("expected a change, found {step:?}");
    };
    let additions = [2, 3].map(|node| MemberChange::AddVoter {
        member: member(node),
        address: format!("db{node}"),
    });
    assert_eq!(change.changes, additions);
}

/// Regression: it reported its hold only while it was blank, so the other founders could elect a
/// leader that did not know of it.
#[test]
fn a_hold_counts_also_if_its_node_is_the_first_to_begin_the_cluster() {
    let mut first = Listed::founder(1, false);
    let mut holder = Listed::founder(2, true);
    let held = (0..10).find_map(|_| {
        assert_eq!(first.try_to_found(&holder), None);
        (0..3).find_map(|_| holder.try_to_found(&first))
    });
    assert_eq!(held, Some(Versions::of_program(0)));
    assert_eq!(first.try_to_found(&holder), held);
}
