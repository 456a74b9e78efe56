//! Images: the contents of a state machine at one moment, from which snapshots are made.

use alloc::string::String;
use alloc::vec::Vec;

use crate::state::context::{ImageContext, read_in, write_in};

/// The complete contents of a state machine at one moment.
///
/// Writing and reading an image may take long, so both run in parallel with the state machine, on another thread if
/// there are threads. Only creating and restoring an image block the machine.
pub trait Image: Sized + Send + 'static {
    /// Writes the image, in pieces of any size.
    ///
    /// # Errors
    ///
    /// The error of the sink.
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError>;

    /// Reads the output of [`Image::write`]. [`ImageContext::of`] gives access to the store of the
    /// state machine. Leave the present state as it is: the image may never be restored.
    ///
    /// # Errors
    ///
    /// The error of the source; [`ImageError::Disk`] if the image's own store fails, after which
    /// the call is repeated; or that the bytes are not an image of this type, which halts the node.
    fn read(source: &mut dyn Source) -> Result<Self, ImageError>;

    /// Returns a hash that is the same for equal states on every node, and 0 for a state without data. Members compare
    /// their initial states by it.
    ///
    /// By default it returns `None`, and the bytes of [`Image::write`] are compared instead.
    fn content_hash(&self) -> Option<u64> {
        None
    }
}

/// The destination of an image.
pub trait Sink {
    /// Writes all of the bytes.
    ///
    /// # Errors
    ///
    /// If they cannot be stored. The image is then incomplete and is discarded.
    fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError>;

    /// Returns false if the bytes are only hashed or compared, so that an image need not check them.
    fn is_stored(&self) -> bool {
        true
    }

    /// Returns the context with which the image can be read back, as [`Source::context`].
    fn context(&self) -> Option<&ImageContext> {
        None
    }
}

/// The source of an image.
pub trait Source {
    /// Reads bytes until the buffer is full or the image ends; returns the number of bytes read, which is zero only at
    /// the end.
    ///
    /// # Errors
    ///
    /// If the bytes cannot be read or are damaged.
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, ImageError>;

    /// Returns the [context](crate::replica::StateMachine::image_context) of the state machine for
    /// which the image is read. A source that wraps another one has to pass it on.
    fn context(&self) -> Option<&ImageContext> {
        None
    }
}

/// Reason why an image could not be written or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// The image ends too early.
    #[error("the image ends after {found} bytes of a part with {expected} bytes")]
    Truncated {
        /// Expected length of the part.
        expected: u64,
        /// Bytes found.
        found: u64,
    },
    /// The bytes are not an image of this program.
    #[error("not an image: {0}")]
    Malformed(String),
    /// A disk failed or is full, or its contents are damaged. Return it for errors of the state
    /// machine's own store, too: the replica then tries again.
    #[error("{0}")]
    Disk(String),
    /// The image was not written, because this program could not restore it. The log stays complete.
    #[error(
        "the image of the state machine cannot be read back: {0}; correct its type. If the image is a `Serde`, it must \
         have no `skip_serializing_if`, `flatten`, tagged enums or JSON values"
    )]
    Unreadable(String),
}

impl Sink for Vec<u8> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.extend_from_slice(bytes);
        Ok(())
    }
}

impl Source for &[u8] {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, ImageError> {
        let (taken, rest) = self.split_at(buffer.len().min(self.len()));
        buffer[..taken.len()].copy_from_slice(taken);
        *self = rest;
        Ok(taken.len())
    }
}

/// Fills the buffer.
///
/// # Errors
///
/// The error of the source, or that the image ends before the buffer is full.
pub fn read_exact(source: &mut dyn Source, buffer: &mut [u8]) -> Result<(), ImageError> {
    let mut filled = 0;
    while filled < buffer.len() {
        let read = source.read(&mut buffer[filled..])?;
        if read == 0 {
            return Err(ImageError::Truncated {
                expected: buffer.len() as u64,
                found: filled as u64,
            });
        }
        filled += read;
    }
    Ok(())
}

/// Reads a part that begins with its length, a little-endian `u64`.
///
/// Reads it in steps, so that a wrong length does not allocate memory.
///
/// # Errors
///
/// The error of the source, or that the image ends too early.
pub fn read_part(source: &mut dyn Source) -> Result<Vec<u8>, ImageError> {
    const STEP: u64 = 1 << 20;
    let mut length = [0; 8];
    read_exact(source, &mut length)?;
    let length = u64::from_le_bytes(length);
    let mut part = Vec::new();
    let mut left = length;
    while left > 0 {
        let start = part.len();
        let step = left.min(STEP);
        part.resize(start + usize::try_from(step).unwrap_or(usize::MAX), 0);
        read_exact(source, &mut part[start..])?;
        left -= step;
    }
    Ok(part)
}

/// Writes a part after its length, in the format of [`read_part`].
///
/// # Errors
///
/// The error of the sink.
pub fn write_part(sink: &mut dyn Sink, part: &[u8]) -> Result<(), ImageError> {
    sink.write(&(part.len() as u64).to_le_bytes())?;
    sink.write(part)
}

/// An image that is written into memory and read back before it is stored. It has the bytes of `I`.
#[derive(Clone, Debug)]
pub struct Verified<I>(pub I);

impl<I: Image> Image for Verified<I> {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        if !sink.is_stored() {
            return self.0.write(sink);
        }
        let mut bytes = Vec::new();
        write_in(sink.context(), &self.0, &mut bytes)?;
        let mut rest = bytes.as_slice();
        let cause = match read_in::<I>(sink.context(), &mut rest) {
            Ok(_) if rest.is_empty() => return sink.write(&bytes),
            Ok(_) => alloc::format!("`read` leaves {} bytes", rest.len()),
            // That is no fault of the type.
            Err(error @ ImageError::Disk(_)) => return Err(error),
            Err(error) => alloc::format!("{error}"),
        };
        Err(ImageError::Unreadable(cause))
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        I::read(source).map(Self)
    }

    fn content_hash(&self) -> Option<u64> {
        self.0.content_hash()
    }
}
