//! The clusters that recordings and histories name, by which files that do not belong together are found.

use std::collections::BTreeSet;

use raft_core::ClusterId;

use super::replayed::Replayed;

/// The clusters to which the node of a history belonged.
#[derive(Debug)]
pub(super) struct Lineage {
    /// The name of the file.
    pub(super) name: String,
    /// The first digits of each id, because a history has no more.
    pub(super) clusters: BTreeSet<String>,
}

impl Lineage {
    fn contains(&self, cluster: ClusterId) -> bool {
        let cluster = cluster.to_string();
        self.clusters
            .iter()
            .any(|digits| cluster.starts_with(digits))
    }
}

/// A file that may name clusters.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Recording(&'a Replayed),
    History(&'a Lineage),
}

impl<'a> Source<'a> {
    pub(super) fn name(self) -> &'a str {
        match self {
            Self::Recording(replay) => &replay.name,
            Self::History(lineage) => &lineage.name,
        }
    }

    pub(super) fn names_cluster(self) -> bool {
        match self {
            Self::Recording(replay) => !replay.clusters.is_empty(),
            Self::History(lineage) => !lineage.clusters.is_empty(),
        }
    }

    pub(super) fn shares_cluster(self, other: Self) -> bool {
        match (self, other) {
            (Self::Recording(one), Self::Recording(other)) => {
                !one.clusters.is_disjoint(&other.clusters)
            }
            (Self::History(one), Self::History(other)) => {
                !one.clusters.is_disjoint(&other.clusters)
            }
            (Self::Recording(replay), Self::History(lineage))
            | (Self::History(lineage), Self::Recording(replay)) => replay
                .clusters
                .iter()
                .any(|cluster| lineage.contains(*cluster)),
        }
    }
}
