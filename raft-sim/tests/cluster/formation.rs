//! Clusters that form from a list of peers. `raft-sim formation` runs more seeds.

use std::collections::BTreeSet;

use raft_sim::checks::formation::{self, Outcome};

#[test]
fn nodes_form_one_cluster_and_replace_lost_disks() {
    let run = |seed| formation::run(seed).unwrap_or_else(|failure| panic!("{failure}"));
    let outcomes: BTreeSet<Outcome> = (0..24).map(run).collect();
    assert!(outcomes.contains(&Outcome::Formed), "{outcomes:?}");
    assert!(outcomes.contains(&Outcome::Replaced), "{outcomes:?}");
}
