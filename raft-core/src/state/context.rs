//! The context of images: a value of the state machine that `Image::read` can reach.
//!
//! Invariant: a source or a sink that wraps another one passes its context on.

use alloc::format;
use alloc::sync::Arc;
use core::any::{Any, type_name};
use core::fmt;
use core::panic::AssertUnwindSafe;

use crate::state::image::{Image, ImageError, Sink, Source};

/// A value that a state machine shares with [`Image::read`], such as the folder of its database.
///
/// The machine returns it from [`image_context`](crate::replica::StateMachine::image_context).
/// Clones share the value, and only they are equal.
///
/// ```
/// use raft_core::replica::{Image, ImageContext, ImageError, Sink, Source};
///
/// struct Folder(&'static str);
/// struct Staged(String);
///
/// impl Image for Staged {
///     fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
///         let folder = ImageContext::of::<Folder>(source)?;
///         // A real image copies the source into this file.
///         Ok(Self(format!("{}/arriving.db", folder.0)))
///     }
///     # fn write(&self, _: &mut dyn Sink) -> Result<(), ImageError> { Ok(()) }
/// }
///
/// let context = ImageContext::new(Folder("data"));
/// let staged: Staged = context.read(&mut &[][..])?;
/// assert_eq!(staged.0, "data/arriving.db");
/// # Ok::<(), ImageError>(())
/// ```
#[derive(Clone)]
pub struct ImageContext(Arc<Shared>);

/// Behind one pointer, because every image of a replica has one.
struct Shared {
    /// Without the assertion, no type that holds a context would be unwind safe.
    value: AssertUnwindSafe<Arc<dyn Any + Send + Sync>>,
    type_name: &'static str,
}

/// A source or a sink with another context.
struct InContext<'a, T: ?Sized> {
    inner: &'a mut T,
    context: &'a ImageContext,
}

impl ImageContext {
    /// Creates a context that holds a value.
    pub fn new<T: Any + Send + Sync>(value: T) -> Self {
        Self(Arc::new(Shared {
            value: AssertUnwindSafe(Arc::new(value)),
            type_name: type_name::<T>(),
        }))
    }

    /// Returns the value in the context of a source.
    ///
    /// # Errors
    ///
    /// [`ImageError::Malformed`] if the source has no context, or one with another type.
    pub fn of<T: Any + Send + Sync>(source: &dyn Source) -> Result<Arc<T>, ImageError> {
        let expected = type_name::<T>();
        let Some(Self(shared)) = source.context() else {
            return Err(ImageError::Malformed(format!(
                "expected an image context of type `{expected}`, found none; return it from \
                 `StateMachine::image_context`. A custom driver passes it to `set_image_context` \
                 of its snapshot store"
            )));
        };
        Arc::clone(&shared.value).downcast().map_err(|_| {
            let found = shared.type_name;
            ImageError::Malformed(format!(
                "expected an image context of type `{expected}`, found `{found}`"
            ))
        })
    }

    /// Reads an image with this context from any source, such as that of a backup.
    ///
    /// # Errors
    ///
    /// As [`Image::read`].
    pub fn read<I: Image>(&self, source: &mut dyn Source) -> Result<I, ImageError> {
        I::read(&mut InContext {
            inner: source,
            context: self,
        })
    }
}

/// Reads an image with a context, if there is one.
pub(crate) fn read_in<I: Image>(
    context: Option<&ImageContext>,
    source: &mut dyn Source,
) -> Result<I, ImageError> {
    match context {
        Some(context) => context.read(source),
        None => I::read(source),
    }
}

/// Writes an image with a context, if there is one.
pub(crate) fn write_in(
    context: Option<&ImageContext>,
    image: &impl Image,
    sink: &mut dyn Sink,
) -> Result<(), ImageError> {
    match context {
        Some(context) => image.write(&mut InContext {
            inner: sink,
            context,
        }),
        None => image.write(sink),
    }
}

impl fmt::Debug for ImageContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ImageContext({})", self.0.type_name)
    }
}

impl PartialEq for ImageContext {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ImageContext {}

impl<T: Source + ?Sized> Source for InContext<'_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, ImageError> {
        self.inner.read(buffer)
    }

    fn context(&self) -> Option<&ImageContext> {
        Some(self.context)
    }
}

impl<T: Sink + ?Sized> Sink for InContext<'_, T> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.inner.write(bytes)
    }

    fn is_stored(&self) -> bool {
        self.inner.is_stored()
    }

    fn context(&self) -> Option<&ImageContext> {
        Some(self.context)
    }
}
