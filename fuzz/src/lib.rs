//! Fuzz targets for untrusted input and arbitrary event sequences.
//!
//! Each function accepts any bytes and panics only on a bug in the project. `fuzz_targets` connects them to a fuzzer;
//! `tests/on_stable.rs` runs them on the saved inputs in `corpus` without one.

use std::path::{Path, PathBuf};

mod backup;
mod cluster;
mod host;
mod log;
mod message;
mod node;
mod recording;
mod remote;
#[cfg(feature = "servers")]
mod resp;
mod shared_log;

pub use self::backup::backup;
pub use self::cluster::cluster;
pub use self::log::wal_recover;
pub use self::message::decode_message;
pub use self::node::node_step;
pub use self::recording::recording;
pub use self::remote::client_frames;
#[cfg(feature = "servers")]
pub use self::resp::resp;
pub use self::shared_log::shared_wal;

/// The name of a target and its function.
pub type Target = (&'static str, fn(&[u8]));

/// All targets of the enabled features, except `queue`, whose bug is there to be found.
pub const TARGETS: &[Target] = &[
    ("decode_message", decode_message),
    ("wal_recover", wal_recover),
    ("shared_wal", shared_wal),
    ("node_step", node_step),
    ("cluster", cluster),
    #[cfg(feature = "servers")]
    ("resp", resp),
    ("client_frames", client_frames),
    ("recording", recording),
    ("backup", backup),
];

/// Returns the saved inputs of a target, sorted by file name.
///
/// # Panics
///
/// If the corpus is empty or cannot be read.
#[must_use]
pub fn corpus(name: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("corpus")
        .join(name);
    let files = std::fs::read_dir(&folder).expect("every target has a corpus");
    let mut files: Vec<PathBuf> = files
        .map(|file| file.expect("a readable folder").path())
        .collect();
    assert!(!files.is_empty(), "the corpus of {name} is empty");
    files.sort();
    let read = |file| std::fs::read(file).expect("a readable file");
    files.into_iter().map(read).collect()
}
