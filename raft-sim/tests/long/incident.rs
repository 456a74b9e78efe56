//! Recordings of several nodes, replayed and put together.

use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;

use raft_core::record::{Occasion, RecordedNode, Recording};
use raft_core::{
    Action, Bytes, ClusterId, Configuration, Event, GroupId, Identity, Input, Member, Node, NodeId,
    Options, RequestId, Restored, Span, StorageId, Time,
};
use raft_sim::incident::{Incident, Outage, ScheduleRefusal};
use raft_sim::{FaultKind, Happening, Profile, RegisterWorkload, Simulation, Trace};

fn named((node, file): &(NodeId, Bytes)) -> (String, Recording) {
    let recording = Recording::read(file).expect("a recording that was just made");
    (format!("node-{node}.rec"), recording)
}

/// Replays all processes of some simulated runs with faults.
fn incidents() -> &'static [Incident] {
    static INCIDENTS: OnceLock<Vec<Incident>> = OnceLock::new();
    INCIDENTS.get_or_init(|| {
        let simulation = Simulation::new(RegisterWorkload)
            .nodes(3)
            .time(Span::from_millis(3_000))
            .profile(Profile::Tolerated);
        let incident = |seed| {
            let (report, files) = simulation.recordings(seed, 32 << 20);
            report.assert_clean();
            Incident::new(files.iter().map(named))
        };
        (0..6).map(incident).collect()
    })
}

#[test]
fn correct_nodes_are_not_reported() {
    for (seed, incident) in incidents().iter().enumerate() {
        assert!(incident.is_clean(), "seed {seed}: {incident}");
    }
}

#[test]
fn the_summary_explains_leader_changes() {
    let told: String = incidents().iter().map(Incident::to_string).collect();
    for expected in [
        "does what the node did",
        "its clock is aligned by messages, to within ",
        " heard nothing from node ",
        "a recording lacks the errors of its port",
    ] {
        assert!(told.contains(expected), "{expected}: {told}");
    }
}

#[test]
fn the_picture_shows_roles_and_lost_messages() {
    let page = incidents()[1].html("last night");
    for expected in ["last night", "Heartbeat", "\"lost\"", "leader"] {
        assert!(page.contains(expected), "{expected}");
    }
}

/// Nodes save recordings by themselves, and operators save more soon after.
#[test]
fn overlapping_recordings_count_once() {
    let simulation = Simulation::new(RegisterWorkload)
        .nodes(3)
        .time(Span::from_millis(3_000));
    let (_, files) = simulation.recordings(1, 32 << 20);
    let without_files = |incident: Incident| {
        let summary = incident.to_string();
        let changes = summary.split_once("\nbroken rules");
        changes.expect("a summary").0.to_string()
    };
    let once = Incident::new(files.iter().map(named));
    let twice = Incident::new(files.iter().chain(&files).map(named));
    assert_eq!(without_files(once), without_files(twice));
}

/// Returns the recording of a node that is a cluster of its own.
fn alone(cluster: u128) -> (NodeId, Bytes) {
    alone_with(cluster, Input::Tick)
}

/// Does the same for a node that gets this input after its election.
fn alone_with(cluster: u128, input: Input) -> (NodeId, Bytes) {
    let node = NodeId(1);
    let store = StorageId(cluster);
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(cluster),
        member: Member { node, store },
    };
    let restored = Restored::new(identity, Configuration::of_voters([identity.member]));
    let options = Options::default();
    let node_of = Node::new(Time(0), options, restored, 0).expect("a new store is valid");
    let mut recorded = RecordedNode::new(node_of);
    recorded.record(1 << 20);
    let at = Time(1);
    let mut election = VecDeque::from([Input::Campaign]);
    while let Some(input) = election.pop_front() {
        for action in recorded.step(Event { at, input }) {
            if let Action::Persist(persist) = action {
                election.push_back(persist.persisted());
            }
        }
    }
    recorded.step(Event { at, input });
    let file = recorded.recording(&Occasion::new("a test", at, 0));
    (node, file.expect("a recording").concat().into())
}

#[test]
fn recordings_of_different_clusters_are_detected() {
    let strangers = [alone(1), alone(2)];
    let incident = Incident::new(strangers.iter().map(named));
    assert_eq!(incident.strangers(), Some(("node-1.rec", "node-1.rec")));
    assert_eq!(incidents()[0].strangers(), None);
}

/// Regression: an operator mistyped the id of a node, and the summary of the recording listed an outage.
#[test]
fn a_refused_order_in_a_recording_is_no_outage() {
    let order = Input::TransferLeadership {
        request: RequestId(1),
        to: Some(NodeId(9)),
    };
    let incident = Incident::new([named(&alone_with(1, order))]);
    assert!(incident.to_string().contains("node 9"), "{incident}");
    assert_eq!(incident.outages(), [], "{incident}");
}

#[test]
fn a_schedule_repeats_a_run_without_faults() {
    let simulation = Simulation::new(RegisterWorkload)
        .nodes(3)
        .time(Span::from_millis(3_000))
        .profile(Profile::Quiet);
    // In seed 7, followers forward requests to the leader.
    let [files, _] = [1, 7].map(|seed| {
        let (_, files) = simulation.recordings(seed, 32 << 20);
        let repeated = Incident::new(files.iter().map(named)).schedule();
        let repeated = repeated.expect("all nodes were recorded from the beginning");
        repeated.schedule.assert_clean();
        let (all, same) = repeated.messages;
        assert!(all > 100 && all == same, "{repeated}");
        files
    });
    let without_first = Incident::new(files[1..].iter().map(named)).schedule();
    assert_eq!(
        without_first.err(),
        Some(ScheduleRefusal::Missing(NodeId(1)))
    );
}

/// By how much the ends of an outage may differ from what clients saw. Periods with shorter gaps count as one.
const TOLERANCE: Span = Span::from_millis(500);
/// The time for which a node waits for a commit before it reports an outage. A write may have waited so long before one.
const PATIENCE: Span = Span::from_millis(1_000);

/// A write as its client saw it.
#[derive(Debug)]
struct Write {
    node: NodeId,
    asked: Time,
    /// When it was answered, and whether it succeeded.
    answer: Option<(Time, bool)>,
}

fn writes(trace: &Trace) -> Vec<Write> {
    let (mut all, mut open) = (Vec::new(), BTreeMap::new());
    for event in &trace.events {
        if let Happening::Ask { node, op, text } = &event.what
            && !text.ends_with('?')
        {
            open.insert((*node, *op), all.len());
            let (node, asked, answer) = (*node, event.at, None);
            all.push(Write {
                node,
                asked,
                answer,
            });
        } else if let Happening::Answer { node, op, text } = &event.what
            && let Some(place) = open.remove(&(*node, *op))
        {
            all[place].answer = Some((event.at, text.contains(", as of entry ")));
        }
    }
    // The run ends before its last writes can be judged.
    let end = trace.events.last().map_or(Time(0), |event| event.at);
    all.retain(|write| {
        write.asked + PATIENCE + TOLERANCE <= end
            || write.answer.is_some_and(|(_, is_done)| is_done)
    });
    all
}

/// Returns the writes outside of all outages during which no write succeeded at any node for long.
fn unreported<'a>(outages: &[Outage], writes: &'a [Write]) -> Vec<&'a Write> {
    let is_stalled = |write: &&Write| {
        let during = write.asked..=write.asked + PATIENCE + TOLERANCE;
        let mut answers = writes.iter().filter_map(|other| other.answer);
        !answers.any(|(at, is_done)| is_done && during.contains(&at))
    };
    let is_reported = |write: &&Write| {
        let near = |outage: &Outage| {
            outage.since <= write.asked + PATIENCE && write.asked <= outage.until + TOLERANCE
        };
        outages.iter().any(near)
    };
    let stalled = writes.iter().filter(is_stalled);
    stalled.filter(|write| !is_reported(write)).collect()
}

/// Returns the writes during an outage although all writes around them succeeded soon.
fn invented<'a>(outages: &[Outage], writes: &'a [Write]) -> Vec<&'a Write> {
    let is_within = |write: &&Write| {
        let mut periods = outages
            .iter()
            .filter_map(|outage| outage.nodes.get(&write.node));
        periods.any(|(since, until)| {
            *since + TOLERANCE < write.asked && write.asked + TOLERANCE < *until
        })
    };
    let is_fine = |write: &&Write| {
        // Failures that are up to two seconds apart form one period.
        let reach = Span(PATIENCE.0 + TOLERANCE.0);
        let mut around = writes.iter().filter(|other| {
            let end = other.answer.map_or(other.asked, |(at, _)| at);
            other.asked <= write.asked + reach && write.asked <= end + reach
        });
        around.all(|other| {
            other
                .answer
                .is_some_and(|(at, ok)| ok && at <= other.asked + TOLERANCE)
        })
    };
    writes.iter().filter(is_within).filter(is_fine).collect()
}

#[test]
fn the_outages_agree_with_what_clients_saw() {
    let simulation = Simulation::new(RegisterWorkload)
        .nodes(3)
        .time(Span::from_millis(10_000))
        .profile(Profile::Tolerated);
    // A trace has the true time, and a recording that of its node.
    let has_true_clocks = |seed: &u64| {
        let mut kinds = simulation
            .plan(*seed)
            .faults
            .into_iter()
            .map(|fault| fault.kind);
        !kinds.any(|kind| {
            matches!(
                kind,
                FaultKind::ClockRate { .. } | FaultKind::ClockJump { .. }
            )
        })
    };
    let (mut stalled, mut fine) = (0, 0);
    for seed in (0..).filter(has_true_clocks).take(6) {
        let writes = writes(&simulation.trace(seed).1);
        let (_, files) = simulation.recordings(seed, 32 << 20);
        let incident = Incident::new(files.iter().map(named));
        let outages = incident.outages();
        let wrong = (unreported(outages, &writes), invented(outages, &writes));
        let agrees = wrong.0.is_empty() && wrong.1.is_empty();
        assert!(agrees, "seed {seed}: {wrong:?}\n{incident}");
        // Both comparisons can fail: for a summary without outages, and for one with an endless outage.
        let mut endless = Outage::default();
        let always = (Time(0), Time(u64::MAX / 2));
        endless
            .nodes
            .extend((1..=3).map(|node| (NodeId(node), always)));
        stalled += unreported(&[], &writes).len();
        fine += invented(&[endless], &writes).len();
    }
    assert!(stalled > 20 && fine > 20, "{stalled} and {fine} writes");
}
