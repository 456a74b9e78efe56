//! Snapshots in a table of a database: each is one value, which has to fit into memory.
//!
//! A value consists of the metadata, the image, and a checksum of both.
//!
//! Invariant: a received snapshot is stored only once it is complete and verified.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::jobs;
use crate::codec;
use crate::primitives::{EntryId, Index, StorageId};
use crate::replica::{Image, ImageContext, ReadChunk, ReplicaImage, SnapshotDone, SnapshotJob};
use crate::snapshot::SnapshotMeta;
use crate::state::context::read_in;
use crate::wal::{Chunk, SnapshotError};

/// The key of the row with the verdict: a store and an index, or nothing. No snapshot ends there.
const VERDICT: EntryId = EntryId::ZERO;

/// A table with one value for each snapshot. [`TableSnapshots`] does all work on snapshots with it.
///
/// One further value, which can be empty, has the key [`EntryId::ZERO`]. It is no snapshot.
pub trait SnapshotTable {
    /// The error of the database.
    type Error;

    /// Returns the value of a snapshot, if there is one.
    ///
    /// # Errors
    ///
    /// If the database fails.
    fn get(&mut self, id: EntryId) -> Result<Option<Bytes>, Self::Error>;

    /// Stores the value of a snapshot atomically. It is durable on return.
    ///
    /// # Errors
    ///
    /// If the database fails.
    fn put(&mut self, id: EntryId, value: &[u8]) -> Result<(), Self::Error>;

    /// Removes all other snapshots.
    ///
    /// # Errors
    ///
    /// If the database fails.
    fn retain(&mut self, keep: &[EntryId]) -> Result<(), Self::Error>;

    /// Returns whether `put` or `retain` has failed for lack of space, and has changed nothing. The
    /// replica then repeats that work later.
    fn is_full(&self, _error: &Self::Error) -> bool {
        false
    }
}

/// Runs [`SnapshotJob`]s on a [`SnapshotTable`]. For snapshots that do not fit into memory, use
/// [`SnapshotStore`](crate::wal::SnapshotStore). The two have different formats, so all nodes of a cluster need the same.
#[derive(Debug, Default)]
pub struct TableSnapshots {
    /// The snapshot that is being received, and its bytes so far.
    receiving: Option<(EntryId, Vec<u8>)>,
    /// The verified value that a peer is fetching, so that it is not read again for each chunk.
    serving: Option<(EntryId, Bytes)>,
    context: Option<ImageContext>,
}

impl TableSnapshots {
    /// Sets the context with which images are read: the result of
    /// [`Replica::image_context`](crate::replica::Replica::image_context).
    pub fn set_image_context(&mut self, context: Option<ImageContext>) {
        self.context = context;
    }

    /// Does the work of a job. Pass the result to [`Replica::complete`](crate::replica::Replica::complete).
    ///
    /// # Errors
    ///
    /// The error of the table. Missing and damaged snapshots are reported in the result.
    pub fn run<I: Image, T: SnapshotTable>(
        &mut self,
        job: SnapshotJob<I>,
        table: &mut T,
    ) -> Result<SnapshotDone<I>, T::Error> {
        Ok(match job {
            SnapshotJob::Take(meta, image) => {
                let mut failure = None;
                let done = jobs::take(meta, image, |meta, image| {
                    let value = encode(meta, &image)?;
                    match put(table, meta.id, &value) {
                        Ok(stored) => stored?,
                        Err(error) => failure = Some(error),
                    }
                    Ok(value.len() as u64)
                });
                failure.map_or(Ok(done), Err)?
            }
            SnapshotJob::Restore(id) => {
                let value = table.get(id)?.ok_or_else(|| missing(id));
                jobs::restore(id, || decode(id, &value?, self.context.as_ref()))
            }
            SnapshotJob::Read(read) => SnapshotDone::Read(read, self.chunk(&read, table)?),
            SnapshotJob::BeginReceive(id, total) => {
                self.receiving = Some((id, Vec::new()));
                SnapshotDone::ReceiveBegun(id, total, Ok(0))
            }
            SnapshotJob::Receive(id, offset, bytes) => {
                SnapshotDone::Received(id, self.receive(id, offset, &bytes))
            }
            SnapshotJob::FinishReceive(id) => {
                let received = self.receiving.take_if(|(own, _)| *own == id);
                let value = received.map(|(_, value)| value).unwrap_or_default();
                let mut meta = verify(id, &value).map(|(meta, _)| meta);
                if meta.is_ok() {
                    meta = put(table, id, &value)?.and(meta);
                }
                SnapshotDone::ReceivedAll(id, meta)
            }
            SnapshotJob::Retain(keep) => {
                self.serving.take_if(|(id, _)| !keep.contains(id));
                match table.retain(&[&keep[..], &[VERDICT]].concat()) {
                    // A copy-on-write database needs space for a deletion. The next one catches up.
                    Err(error) if table.is_full(&error) => {
                        let name = "deletion".to_string();
                        SnapshotDone::Retained(Err(SnapshotError::Full { name }))
                    }
                    other => SnapshotDone::Retained(Ok(other?)),
                }
            }
            SnapshotJob::Hash(state) => jobs::hash(state, &|| false),
            SnapshotJob::Check(id) => {
                SnapshotDone::Checked(id, table.get(id)?.map(drop).ok_or_else(|| missing(id)))
            }
            SnapshotJob::StoreVerdict(store, verdict) => {
                table.put(VERDICT, &encode_verdict(store, verdict))?;
                SnapshotDone::VerdictStored(Ok(()))
            }
        })
    }

    /// Returns the [`stored_verdict`](crate::replica::ReplicaOptions::stored_verdict) of a store.
    ///
    /// # Errors
    ///
    /// Those of the table.
    pub fn stored_verdict<T: SnapshotTable>(
        table: &mut T,
        store: StorageId,
    ) -> Result<Option<Index>, T::Error> {
        let value = table.get(VERDICT)?.unwrap_or_default();
        Ok(decode_verdict(&value, store))
    }

    fn chunk<T: SnapshotTable>(
        &mut self,
        read: &ReadChunk,
        table: &mut T,
    ) -> Result<Result<Chunk, SnapshotError>, T::Error> {
        let id = read.id;
        let value = match self.serving.take_if(|(own, _)| *own == id) {
            Some((_, value)) => Ok(value),
            None => verified(id, table.get(id)?),
        };
        Ok(value.map(|value| {
            let within =
                |at: u64| usize::try_from(at).map_or(value.len(), |at| at.min(value.len()));
            let end = within(read.offset.saturating_add(read.bytes_max));
            let total = value.len() as u64;
            let bytes = value.slice(within(read.offset)..end);
            if end < value.len() {
                self.serving = Some((id, value));
            }
            Chunk { total, bytes }
        }))
    }

    /// Adds a chunk, which may overlap earlier ones. Returns the number of bytes received.
    fn receive(&mut self, id: EntryId, offset: u64, bytes: &[u8]) -> Result<u64, SnapshotError> {
        let Some((_, value)) = self.receiving.as_mut().filter(|(own, _)| *own == id) else {
            return Err(SnapshotError::NotReceiving { name: name(id) });
        };
        let expected = value.len() as u64;
        let Some(known) = expected.checked_sub(offset) else {
            let found = offset;
            return Err(SnapshotError::OutOfPlace { expected, found });
        };
        let known = usize::try_from(known).unwrap_or(usize::MAX);
        value.extend_from_slice(bytes.get(known..).unwrap_or_default());
        Ok(value.len() as u64)
    }
}

/// Returns the value of a verdict in a database: the store and the entry, or nothing.
pub(crate) fn encode_verdict(store: StorageId, verdict: Option<Index>) -> Vec<u8> {
    let mut value = Vec::new();
    if let Some(index) = verdict {
        value.extend(store.0.to_le_bytes());
        value.extend(index.0.to_le_bytes());
    }
    value
}

/// Returns the verdict in such a value, unless it concerns another store.
pub(crate) fn decode_verdict(value: &[u8], store: StorageId) -> Option<Index> {
    let index = value.strip_prefix(&store.0.to_le_bytes())?;
    Some(Index(u64::from_le_bytes(index.try_into().ok()?)))
}

/// Stores a snapshot. A lack of space fails only the snapshot.
fn put<T: SnapshotTable>(
    table: &mut T,
    id: EntryId,
    value: &[u8],
) -> Result<Result<(), SnapshotError>, T::Error> {
    match table.put(id, value) {
        Err(error) if table.is_full(&error) => Ok(Err(SnapshotError::Full { name: name(id) })),
        other => other.map(Ok),
    }
}

fn encode<I: Image>(
    meta: &SnapshotMeta,
    image: &ReplicaImage<I>,
) -> Result<Vec<u8>, SnapshotError> {
    let mut value = codec::value_bytes(meta);
    image.write(&mut value)?;
    let checksum = crc32fast::hash(&value);
    value.extend_from_slice(&checksum.to_le_bytes());
    // The log is compacted once the snapshot is reported, so the image has to be readable.
    decode::<I>(meta.id, &value, image.replica.context.as_ref())?;
    Ok(value)
}

fn verified(id: EntryId, value: Option<Bytes>) -> Result<Bytes, SnapshotError> {
    let value = value.ok_or_else(|| missing(id))?;
    verify(id, &value)?;
    Ok(value)
}

fn decode<I: Image>(
    id: EntryId,
    value: &[u8],
    context: Option<&ImageContext>,
) -> Result<ReplicaImage<I>, SnapshotError> {
    let (_, mut image) = verify(id, value)?;
    Ok(read_in(context, &mut image)?)
}

/// Checks a value, and returns its metadata and the bytes of its image.
fn verify(id: EntryId, value: &[u8]) -> Result<(SnapshotMeta, &[u8]), SnapshotError> {
    let damaged = |expected: &str, found: String| SnapshotError::Damaged {
        file: name(id),
        offset: 0,
        expected: expected.to_string(),
        found,
    };
    let parts = value.split_last_chunk();
    let parts = parts.filter(|(rest, sum)| crc32fast::hash(rest).to_le_bytes() == **sum);
    let Some((mut rest, _)) = parts else {
        let found = format!("{} bytes without one", value.len());
        return Err(damaged("a matching checksum", found));
    };
    match codec::take_value::<SnapshotMeta>(&mut rest) {
        Ok(meta) if meta.id == id => Ok((meta, rest)),
        Ok(meta) => Err(damaged("its own metadata", name(meta.id))),
        Err(error) => Err(damaged("its metadata", error.to_string())),
    }
}

fn missing(id: EntryId) -> SnapshotError {
    SnapshotError::Missing { name: name(id) }
}

fn name(id: EntryId) -> String {
    format!("{}.{}", id.term, id.index)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::{TableSnapshots, decode, encode};
    use crate::node::tests::snapshot;
    use crate::primitives::EntryId;
    use crate::replica::{ReplicaImage, Serde};

    #[test]
    fn a_value_that_is_changed_cut_or_of_another_snapshot_is_refused() {
        let id = EntryId::of(1, 7);
        let image = ReplicaImage {
            replica: alloc::boxed::Box::default(),
            machine: Serde(5_u8),
        };
        let value = encode(&snapshot(7), &image).unwrap();
        let read = |id, value: &[u8]| decode::<Serde<u8>>(id, value, None).ok();
        assert_eq!(read(id, &value), Some(image));
        assert_eq!(read(EntryId::of(2, 7), &value), None);
        for place in 0..value.len() {
            let mut changed = value.clone();
            changed[place] ^= 1;
            assert_eq!(read(id, &changed), None);
            assert_eq!(read(id, &value[..place]), None);
        }
    }

    #[test]
    fn chunks_may_overlap_but_leave_no_gap() {
        let id = EntryId::of(1, 7);
        let mut snapshots = TableSnapshots::default();
        assert!(snapshots.receive(id, 0, b"ab").is_err());
        snapshots.receiving = Some((id, Vec::new()));
        assert_eq!(snapshots.receive(id, 0, b"ab"), Ok(2));
        assert_eq!(snapshots.receive(id, 1, b"bc"), Ok(3));
        assert_eq!(snapshots.receive(id, 0, b"a"), Ok(3));
        assert!(snapshots.receive(id, 4, b"e").is_err());
        assert_eq!(snapshots.receiving, Some((id, b"abc".to_vec())));
    }
}
