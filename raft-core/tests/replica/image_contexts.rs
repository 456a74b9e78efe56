//! `Image::read` gets the context of its state machine.

use std::convert::Infallible;

use raft_core::replica::{
    Applied, Image, ImageContext, ImageError, Output, Serde, Sink, SnapshotDone, SnapshotJob,
    SnapshotTable, Source, StateMachine, TableSnapshots, Verified,
};
use raft_core::{Bytes, EntryId, Options, RequestId};

use super::subject::{Subject, id};

/// An image without bytes, which has the name from its context once it is read.
#[derive(Debug, PartialEq)]
struct Named(String);

impl Image for Named {
    fn write(&self, _: &mut dyn Sink) -> Result<(), ImageError> {
        Ok(())
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        Ok(Self(ImageContext::of::<String>(source)?.to_string()))
    }
}

struct Machine;

impl StateMachine for Machine {
    type Command = Serde<()>;
    type Query = ();
    type Reply = ();
    type Image = Verified<Named>;

    fn apply(&mut self, _: Applied<Serde<()>>) {}

    fn query(&self, (): &()) {}

    fn image(&self) -> Self::Image {
        Verified(Named(String::new()))
    }

    fn image_context(&self) -> Option<ImageContext> {
        Some(ImageContext::new("folder".to_string()))
    }

    fn restore(&mut self, _: Self::Image) {}

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

struct Row(Option<Bytes>);

impl SnapshotTable for Row {
    type Error = Infallible;

    fn get(&mut self, _: EntryId) -> Result<Option<Bytes>, Infallible> {
        Ok(self.0.clone())
    }

    fn put(&mut self, _: EntryId, value: &[u8]) -> Result<(), Infallible> {
        self.0 = Some(Bytes::copy_from_slice(value));
        Ok(())
    }

    fn retain(&mut self, _: &[EntryId]) -> Result<(), Infallible> {
        Ok(())
    }
}

#[test]
fn a_table_checks_and_restores_an_image_with_the_context() {
    let mut subject = Subject::leader(Options::default(), Machine);
    let outputs = subject.act(|replica, at| replica.snapshot(at, RequestId(1)));
    let job = outputs.into_iter().find_map(|output| match output {
        Output::Job(job) => Some(job),
        _ => None,
    });
    let mut snapshots = TableSnapshots::default();
    let mut row = Row(None);
    let Ok(done) = snapshots.run(job.unwrap(), &mut row);
    assert!(matches!(done, SnapshotDone::Taken(_, Ok(_))), "{done:?}");

    snapshots.set_image_context(subject.replica.image_context());
    let job = SnapshotJob::<Named>::Restore(id(1, 1));
    let Ok(SnapshotDone::Restored(_, image)) = snapshots.run(job, &mut row) else {
        panic!("expected the result of a restore");
    };
    assert_eq!(image.unwrap().machine().0, "folder");
}

#[test]
fn a_missing_or_wrong_context_is_an_error_that_names_the_types() {
    let missing = Named::read(&mut &[][..]).unwrap_err().to_string();
    assert!(missing.contains("String`, found none"), "{missing}");
    let wrong = ImageContext::new(7_u8).read::<Named>(&mut &[][..]);
    let wrong = wrong.unwrap_err().to_string();
    assert!(wrong.contains("String`, found `u8`"), "{wrong}");
}
