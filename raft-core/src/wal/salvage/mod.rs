//! Salvage: makes a new store from the readable parts of damaged logs.
//!
//! Read first: §5.3, "Log Matching", and §5.4.3. If two logs have an entry with the same term and index, all entries
//! before it are the same, too. So a hole in one log is filled from any other log that has the missing entries. The
//! entry with the highest term, and the highest index in that term, follows every entry that was ever committed.
//! "Protocol-Aware Recovery for Consensus-Based Storage" (FAST '18) shows why repairing a log takes more than its own
//! checksums.
//!
//! Invariant: the source logs are never written to, and the new store has made no promises.

mod contradiction;
mod route;
mod source;
mod store;

use alloc::vec::Vec;

use crate::collections::sort;
use crate::log::TermRuns;
use crate::membership::configuration::Configuration;
use crate::membership::members::Members;
use crate::primitives::{ClusterId, EntryId, Identity, Member};
use crate::quorum::{self, Tally};
use crate::snapshot::SnapshotMeta;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::error::RecoveryError;
use crate::wal::segments::state::State;
use crate::wal::single::options::WalOptions;
use crate::wal::snapshots::error::SnapshotError;
use crate::wal::snapshots::file::SnapshotFile;
use crate::wal::snapshots::name::{Stage, parse_name, snapshot_name};

pub use self::contradiction::Contradiction;
use self::contradiction::Made;
use self::route::{Base, find_route};
use self::source::{Fragment, Source};
pub(super) use self::store::Store;

/// The result of a salvage: a new store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Salvaged {
    /// Identity of the new store. It belongs to the cluster of the logs, but is not a member of its configuration.
    pub identity: Identity,
    /// The last entry in its log or snapshot; zero if it has none.
    pub last: EntryId,
    /// The last readable entry that was left out, because entries before it are missing in all logs.
    pub cut_off: Option<EntryId>,
    /// Voters, in the last salvaged configuration, whose logs were not read to the end.
    pub unread: Vec<Member>,
    /// Entries that the store lacks, because other logs have other entries in their place.
    pub contradictions: Vec<Contradiction>,
    /// Whether the store certainly has every committed entry. If this is false, entries may be missing.
    pub is_complete: bool,
    /// Damage found, with the number of the log.
    pub damage: Vec<(usize, RecoveryError)>,
}

/// Reason why nothing was salvaged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SalvageError {
    /// The logs belong to different clusters.
    #[error("one of the logs belongs to cluster {found}, the first to cluster {expected}")]
    Strange {
        /// Number of the log with another cluster.
        place: usize,
        /// The cluster of the first one.
        expected: ClusterId,
        /// Cluster of that log.
        found: ClusterId,
    },
    /// No log could be read, or the new one could not be written.
    #[error(transparent)]
    Log(#[from] RecoveryError),
    /// A snapshot could not be copied.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl From<DiskError> for SalvageError {
    fn from(error: DiskError) -> Self {
        Self::Log(error.into())
    }
}

/// The position after which the new log begins.
struct Ground {
    meta: SnapshotMeta,
    /// The log that has the snapshot; `None` if the new log begins at 0.
    snapshot: Option<usize>,
}

/// Makes a new store from everything that can be read in damaged logs, on a disk that holds no log.
///
/// The logs may belong to several nodes of one cluster, and undamaged logs may be among them. They repair each other:
/// the more logs, the more complete the result. Every entry that is intact in one of them is found, as long as the
/// pieces that belong together share an entry, or follow one another within a term.
///
/// The id of the new store must be new. The store is not a member of its cluster: add it to the cluster and it gets
/// the rest from its peers, or, if no majority is left, let it continue alone ([`crate::Input::Solo`]).
///
/// ```
/// use raft_core::wal::{Disk, SalvageError, WalOptions, salvage};
/// use raft_core::{Member, NodeId, StorageId};
///
/// /// Makes a new store for node 1. Returns whether it has every entry of the damaged ones.
/// fn repair<D: Disk + Clone>(damaged: &mut [D], empty: D, store: StorageId) -> Result<bool, SalvageError> {
///     let member = Member { node: NodeId(1), store };
///     let made = salvage(damaged, empty, member, WalOptions::default())?;
///     Ok(made.is_complete)
/// }
/// ```
///
/// # Errors
///
/// If no log can be read at all, the logs belong to different clusters, or the new log cannot be written; its files
/// are useless then.
pub fn salvage<D: Disk, E: Disk + Clone>(
    logs: &mut [D],
    to: E,
    member: Member,
    options: WalOptions,
) -> Result<Salvaged, SalvageError> {
    let (sources, mut damage) = read(logs)?;
    let identity = Identity {
        group: sources[0].1.identity.group,
        cluster: common_cluster(&sources)?,
        member,
    };
    let ground = Ground::find(logs, &sources, &mut damage)?;
    let base = ground.as_ref().map(|ground| Base {
        id: ground.meta.id,
        committed: ground.meta.term,
    });
    let mut pieces: Vec<(usize, &Source, &Fragment)> = Vec::new();
    for (place, source) in &sources {
        pieces.extend(source.fragments.iter().map(|piece| (*place, source, piece)));
    }
    let terms: Vec<&TermRuns> = pieces.iter().map(|(_, _, piece)| &piece.terms).collect();
    let route = find_route(&terms, base);

    let ground = ground.unwrap_or_else(|| Ground::beginning(&Configuration::default()));
    let reached = sources.iter().map(|(_, source)| source.term).max();
    let reached = reached.unwrap_or_default();
    let mut store = Store::begin(to, identity, reached, &ground.meta, options)?;
    if let Some(place) = ground.snapshot {
        store.install(&mut logs[place], &ground.meta)?;
    }
    let mut configuration = &ground.meta.configuration;
    for part in &route.parts {
        let (place, source, piece) = pieces[part.piece];
        source.copy(&mut logs[place], piece, part.from, part.to, |entry| {
            store.push(entry)
        })?;
        configuration = piece
            .configuration(part.from, part.to)
            .unwrap_or(configuration);
    }
    let last = store.finish()?;
    let made = base.map(|base| Made {
        pieces: &terms,
        route: &route,
        base,
        last,
    });
    let contradictions = made.map_or_else(Vec::new, |made| contradictions(&sources, &made));
    let unread = unread(&sources, configuration);
    Ok(Salvaged {
        identity,
        last,
        cut_off: route.cut_off,
        is_complete: base.is_some()
            && route.cut_off.is_none()
            && !contradictions.iter().any(|found| found.is_committed)
            && !could_decide(configuration, &unread),
        unread,
        contradictions,
        damage,
    })
}

/// The logs that can be read, each with its position among all logs.
type Sources = Vec<(usize, Source)>;
/// The damage that was found, each with the position of its log.
type Damage = Vec<(usize, RecoveryError)>;

/// Reads the logs; fails only if none can be read.
fn read<D: Disk>(logs: &mut [D]) -> Result<(Sources, Damage), RecoveryError> {
    let mut sources = Vec::new();
    let mut damage = Vec::new();
    for (place, log) in logs.iter_mut().enumerate() {
        match Source::read(log) {
            Ok(mut source) => {
                damage.extend(source.damage.drain(..).map(|error| (place, error)));
                sources.push((place, source));
            }
            Err(error) => damage.push((place, error)),
        }
    }
    if sources.is_empty() {
        let last = damage.pop();
        return Err(last.map_or(RecoveryError::Empty, |(_, error)| error));
    }
    Ok((sources, damage))
}

/// Returns the cluster to which the logs belong. Logs without a cluster are ignored.
fn common_cluster(sources: &[(usize, Source)]) -> Result<ClusterId, SalvageError> {
    let mut expected = ClusterId::NONE;
    for (place, source) in sources {
        let found = source.identity.cluster;
        if expected == ClusterId::NONE {
            expected = found;
        }
        if found != expected && found != ClusterId::NONE {
            let place = *place;
            return Err(SalvageError::Strange {
                place,
                expected,
                found,
            });
        }
    }
    Ok(expected)
}

/// Returns the entries of each log that the new one lacks.
fn contradictions(sources: &[(usize, Source)], made: &Made<'_>) -> Vec<Contradiction> {
    let lacking = sources.iter().filter_map(|(place, source)| {
        let (log, committed) = source.committed()?;
        let (first, last) = made.lacks(log)?;
        Some(Contradiction {
            place: *place,
            first,
            last,
            is_committed: first.index <= committed,
        })
    });
    lacking.collect()
}

/// Returns the voters of a configuration whose logs were not read to the end.
fn unread(sources: &[(usize, Source)], configuration: &Configuration) -> Vec<Member> {
    let mut read = Vec::new();
    for (_, source) in sources {
        if source.is_read_to_its_end {
            read.push(source.identity.member);
        }
    }
    let mut members: Vec<Member> = configuration.members().into_iter().collect();
    members.retain(|member| configuration.is_voter(*member) && !read.contains(member));
    members
}

/// Returns whether these voters alone can have committed entries. A majority of one half of a joint configuration is
/// enough, because the joint phase may have ended since.
fn could_decide(configuration: &Configuration, voters: &[Member]) -> bool {
    let decides = |half: &Members| {
        let ballots = half.iter().map(|member| Some(voters.contains(member)));
        quorum::tally(ballots) == Tally::Won
    };
    configuration.voters.is_empty()
        || decides(&configuration.voters)
        || decides(&configuration.outgoing)
}

impl Ground {
    /// Returns the newest snapshot that is intact, or otherwise the beginning of the cluster.
    fn find<D: Disk>(
        logs: &mut [D],
        sources: &[(usize, Source)],
        damage: &mut Damage,
    ) -> Result<Option<Self>, DiskError> {
        let mut whole = Vec::new();
        for (place, source) in sources {
            let names = logs[*place].list()?;
            let found = names.iter().filter_map(|name| parse_name(name));
            // Snapshots in a wiped store belong to the former store.
            let is_own = source.identity.cluster != ClusterId::NONE;
            let found = found.filter(|(_, stage)| *stage == Stage::Whole && is_own);
            whole.extend(found.map(|(id, _)| (id, *place)));
        }
        sort(&mut whole);
        for (id, place) in whole.into_iter().rev() {
            let file = SnapshotFile::open(&mut logs[place], snapshot_name(id));
            match file.and_then(|mut file| file.verify(id)) {
                Ok(meta) => {
                    let snapshot = Some(place);
                    return Ok(Some(Self { meta, snapshot }));
                }
                Err(error) => damage.push((place, error.into_recovery())),
            }
        }
        let founders = sources
            .iter()
            .filter_map(|(_, source)| source.founding.as_ref());
        // A node that joined later does not know the initial configuration.
        let known = founders.max_by_key(|founders| !founders.voters.is_empty());
        Ok(known.map(|founders| Self::beginning(founders)))
    }

    /// Returns the beginning of a cluster with this initial configuration, which needs no snapshot.
    fn beginning(founders: &Configuration) -> Self {
        Self {
            meta: State::new(founders, 0).base,
            snapshot: None,
        }
    }
}
