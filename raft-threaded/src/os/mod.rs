//! What a program around a server needs of the operating system, in the way that servers use it.

pub mod clock;
pub(crate) mod descriptors;
pub(crate) mod disk_limit;
pub mod memory;
pub mod private_files;
pub(crate) mod random;

pub use self::disk_limit::recent_disk_limit;
