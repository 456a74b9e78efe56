//! Liveness on static graphs of network links (V5): all graphs of three and four nodes, and a sample of those of
//! five. `UPDATE_EXPECT=1` updates the tables of `docs/link-graphs.md`, including that of five nodes (use
//! `--release`).

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use raft_core::NodeId;
use raft_sim::checks::graphs::{Course, Digraph, GraphReport, Survey};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/link-graphs.md");

/// Debug builds are slow, so their samples are smaller by this factor.
const THINNING: usize = if cfg!(debug_assertions) { 3 } else { 1 };

/// Runs graphs in two threads and keeps their order.
fn survey(graphs: &[Digraph], rounds: u64) -> Survey {
    let run = |graphs: &[Digraph]| {
        let reports = graphs.iter().map(|graph| GraphReport::run(*graph, rounds));
        reports.collect::<Vec<_>>()
    };
    let (one, other) = graphs.split_at(graphs.len() / 2);
    let reports = std::thread::scope(|scope| {
        let other = scope.spawn(|| run(other));
        let mut reports = run(one);
        reports.extend(other.join().unwrap());
        reports
    });
    Survey::new(graphs[0].nodes(), rounds, reports)
}

/// Checks that no invariant is violated, and that nothing commits where the links do not allow it.
fn check(survey: &Survey) {
    assert!(!survey.is_broken(), "{survey}");
    assert!(survey.proves_something());
    for report in survey.reports() {
        if report.graph.has_mutual_majority() {
            assert_eq!(report.commits().count(), report.courses.len());
        } else if report.graph.centers().is_empty() {
            assert_eq!(report.commits().count(), 0, "`{}`", report.graph);
        }
    }
}

/// Returns the part of the page with the tables for `nodes` nodes. It is enclosed by two comments.
fn shown(nodes: u32, page: &str) -> std::ops::Range<usize> {
    let begin = format!("<!-- raft-sim graphs --nodes {nodes} -->\n");
    let from = page.find(&begin).unwrap() + begin.len();
    from..from + page[from..].find("<!-- end -->").unwrap()
}

#[test]
fn all_small_graphs_match_the_published_tables() {
    let update = std::env::var_os("UPDATE_EXPECT").is_some();
    for nodes in [3, 4, 5] {
        // Debug builds are slow, so they run only the smallest graphs.
        let published = if cfg!(debug_assertions) { 3 } else { 4 };
        if nodes > published && !update {
            break;
        }
        let survey = survey(&Digraph::shapes(nodes), 1);
        check(&survey);
        let mut page = std::fs::read_to_string(PAGE).unwrap();
        let shown = shown(nodes, &page);
        if update {
            page.replace_range(shown, &survey.to_string());
            std::fs::write(PAGE, page).unwrap();
        } else {
            assert_eq!(page[shown], survey.to_string(), "{nodes} nodes");
        }
    }
}

#[test]
fn sampled_graphs_of_five_nodes_commit_as_required() {
    let shapes = Digraph::shapes(5);
    let sample: Vec<Digraph> = shapes.into_iter().step_by(241 * THINNING).collect();
    check(&survey(&sample, 1));
}

/// The requirement also holds if terms and logs diverged under other links before.
#[test]
fn a_majority_recovers_from_earlier_link_failures() {
    let mut majorities = Digraph::shapes(5);
    majorities.retain(|graph| graph.has_mutual_majority());
    assert_eq!(majorities.len(), 1_407);
    let sample: Vec<Digraph> = majorities.into_iter().step_by(181 * THINNING).collect();
    check(&survey(&sample, 4));
}

fn run(nodes: u32, links: &str, leader: u64) -> (bool, u64) {
    let graph = Digraph::parse(nodes, links).unwrap();
    let (leader, round) = (NodeId(leader), 0);
    let outcome = Course {
        graph,
        leader,
        round,
    }
    .run();
    assert_eq!(outcome.violation, None);
    (outcome.is_steady(), outcome.elections)
}

/// A leader that can send but receives nothing keeps its followers from electing another. It has to step down.
#[test]
fn a_half_connected_leader_steps_down() {
    assert_eq!(run(3, "1-3 2>1 2>3", 2), (true, 1));
}

/// A leader with links in both directions to a majority stays, although other nodes could lead as well.
#[test]
fn a_leader_connected_to_a_majority_stays() {
    assert_eq!(run(5, "1-2 1-3 2-3 4-1 4-2", 4), (true, 0));
}

/// No node has both a majority and the longest log (§5.4.1): the leader's last entry reached a node that cannot
/// win an election.
#[test]
fn a_central_node_without_the_last_entry_cannot_lead() {
    assert_eq!(run(4, "1-3 1-4 2>3", 2), (false, 0));
    assert_eq!(run(4, "1-3 1-4 2>3", 3), (true, 1));
}
