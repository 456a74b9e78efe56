//! The contents of a replica's snapshot: the agreed versions, the client sessions and the state machine.
//!
//! The first byte is the version of the layout. Snapshots of a cluster without an agreement have version 1, so that
//! programs without agreements can read them. In version 2, the agreed versions follow.
//!
//! Invariant: an image is complete, of a known version and without trailing bytes before it replaces anything.

use alloc::boxed::Box;
use alloc::{format, vec};

use crate::membership::versions::Versions;
use crate::primitives::Span;
use crate::state::context::{ImageContext, write_in};
use crate::state::image::{Image, ImageError, Sink, Source, read_exact};
use crate::state::sessions::table::Sessions;

/// Layout without an agreement.
const PLAIN: u8 = 1;
/// Layout with an agreement.
const AGREED: u8 = 2;
/// Bytes that are copied at a time.
const PART_BYTES: usize = 64 << 10;

/// The complete contents of a replica's snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaImage<I> {
    /// Boxed, because an image determines the size of every output.
    pub(crate) replica: Box<ReplicaPart>,
    pub(crate) machine: I,
}

/// The part of a [`ReplicaImage`] that the replica adds to the image of its state machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaPart {
    pub(crate) agreed: Versions,
    pub(crate) sessions: Sessions,
    /// The context of the state machine, for an image that is read back as a check.
    pub(crate) context: Option<ImageContext>,
}

impl<I> ReplicaImage<I> {
    /// Returns the image of the state machine.
    pub const fn machine(&self) -> &I {
        &self.machine
    }
}

/// Copies the contents of a snapshot without the client sessions. The replicated clock stays the same.
///
/// `rewrite` gets that clock, and replaces as much of the state machine's image as it reads.
pub(crate) fn copy_without_sessions(
    source: &mut dyn Source,
    sink: &mut dyn Sink,
    mut rewrite: impl FnMut(Span, &mut dyn Source, &mut dyn Sink) -> Result<(), ImageError>,
) -> Result<(), ImageError> {
    let agreed = read_head(source)?;
    let sessions = Sessions::read(source)?;
    write_head(agreed, sink)?;
    Sessions::starting_at(sessions.clock()).write(sink)?;
    rewrite(sessions.clock(), source, sink)?;
    let mut part = vec![0; PART_BYTES];
    loop {
        let read = source.read(&mut part)?;
        if read == 0 {
            return Ok(());
        }
        sink.write(&part[..read])?;
    }
}

fn write_head(agreed: Versions, sink: &mut dyn Sink) -> Result<(), ImageError> {
    if agreed == Versions::default() {
        return sink.write(&[PLAIN]);
    }
    sink.write(&[AGREED])?;
    sink.write(&agreed.to_bytes())
}

fn read_head(source: &mut dyn Source) -> Result<Versions, ImageError> {
    let mut layout = [0];
    read_exact(source, &mut layout)?;
    match layout {
        [PLAIN] => Ok(Versions::default()),
        [AGREED] => {
            let mut agreed = [0; Versions::BYTES];
            read_exact(source, &mut agreed)?;
            Ok(Versions::from_bytes(agreed))
        }
        [found] => Err(ImageError::Malformed(format!(
            "version {found}, expected {PLAIN} or {AGREED}"
        ))),
    }
}

impl<I: Image> Image for ReplicaImage<I> {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        write_head(self.replica.agreed, sink)?;
        self.replica.sessions.write(sink)?;
        write_in(self.replica.context.as_ref(), &self.machine, sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let image = Self {
            replica: Box::new(ReplicaPart {
                agreed: read_head(source)?,
                sessions: Sessions::read(source)?,
                context: source.context().cloned(),
            }),
            machine: I::read(source)?,
        };
        if source.read(&mut [0])? > 0 {
            return Err(ImageError::Malformed(
                "bytes are left over after the state machine".into(),
            ));
        }
        Ok(image)
    }
}

#[cfg(test)]
mod tests {
    use super::{ReplicaImage, ReplicaPart, copy_without_sessions};
    use crate::membership::versions::Versions;
    use crate::primitives::{EntryId, Span};
    use crate::replica::{Image, ImageError, Serde, Sessions};
    use alloc::vec::Vec;

    const AGREED: Versions = Versions {
        commands: 3,
        records: 1,
    };

    fn image() -> ReplicaImage<Serde<u64>> {
        let mut sessions = Sessions::default();
        sessions.pass(Span(5));
        sessions.register(EntryId::of(1, 7), 8, 100);
        let replica = ReplicaPart {
            agreed: AGREED,
            sessions,
            context: None,
        };
        ReplicaImage {
            replica: replica.into(),
            machine: Serde(300),
        }
    }

    fn bytes_of(image: &impl Image) -> Vec<u8> {
        let mut bytes = Vec::new();
        image.write(&mut bytes).unwrap();
        bytes
    }

    fn read(mut bytes: &[u8]) -> Result<ReplicaImage<Serde<u64>>, ImageError> {
        Image::read(&mut bytes)
    }

    #[test]
    fn an_image_round_trips() {
        assert_eq!(read(&bytes_of(&image())), Ok(image()));
    }

    #[test]
    fn a_truncated_image_is_refused() {
        let bytes = bytes_of(&image());
        for end in 0..bytes.len() {
            assert!(read(&bytes[..end]).is_err(), "of {end} bytes");
        }
    }

    /// Programs without agreements can read it, so the way back to them stays open.
    #[test]
    fn an_image_without_an_agreement_has_no_bytes_for_one() {
        let mut plain = image();
        plain.replica.agreed = Versions::default();
        let mut expected = bytes_of(&image());
        expected.splice(..9, [1]);
        let found = bytes_of(&plain);
        assert_eq!(found, expected);
        assert_eq!(read(&found), Ok(plain));
    }

    #[test]
    fn a_copy_without_sessions_has_the_same_state_and_clock() {
        let mut copy = Vec::new();
        copy_without_sessions(&mut &bytes_of(&image())[..], &mut copy, |_, _, _| Ok(())).unwrap();
        let copy = read(&copy).unwrap();
        assert_eq!(copy.machine, image().machine);
        assert_eq!(copy.replica.agreed, AGREED);
        let clock = image().replica.sessions.clock();
        assert_eq!(copy.replica.sessions, Sessions::starting_at(clock));
        assert_ne!(copy.replica.sessions, image().replica.sessions);
    }

    #[test]
    fn an_image_of_another_version_or_with_extra_bytes_is_refused() {
        let mut other = bytes_of(&image());
        other[0] = 3;
        assert!(matches!(read(&other), Err(ImageError::Malformed(_))));
        let mut longer = bytes_of(&image());
        longer.push(0);
        assert!(matches!(read(&longer), Err(ImageError::Malformed(_))));
    }
}
