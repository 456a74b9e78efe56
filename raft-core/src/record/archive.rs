//! A file with everything that nodes have recorded: a recording, attachments after it, or both.
//!
//! An attachment is [`MAGIC`], a section with its name, and a section with its content: a history, a recording, or another
//! archive.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::file::{put_section, section};
use super::{History, Recording, RecordingError};

pub(super) const MAGIC: &[u8; 8] = b"raft-add";
/// The maximum depth of attachments: those of the nodes, and their files.
const DEPTH_MAX: u8 = 3;

/// The contents of a file that `raft-kv record` or a server has written, each with its name.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Archive {
    /// The recordings.
    pub recordings: Vec<(String, Recording)>,
    /// The histories.
    pub histories: Vec<(String, History)>,
    /// The attachments that cannot be read, such as recordings of another version.
    pub unreadable: Vec<(String, RecordingError)>,
}

impl Archive {
    /// Returns the pieces of an attachment, which can follow a recording or begin a file.
    #[must_use]
    pub fn attachment(name: &str, content: Vec<Bytes>) -> Vec<Bytes> {
        let mut pieces = Vec::from([Bytes::from_static(MAGIC)]);
        put_section(Vec::from([name.to_string().into()]), &mut pieces);
        put_section(content, &mut pieces);
        pieces
    }

    /// Adds the contents of a file: a recording, a history or an archive.
    ///
    /// # Errors
    ///
    /// If the file is damaged, incomplete, something else, or from another version.
    pub fn add(&mut self, name: &str, file: &Bytes) -> Result<(), RecordingError> {
        self.add_within(name, file.clone(), DEPTH_MAX)
    }

    fn add_within(&mut self, name: &str, mut rest: Bytes, depth: u8) -> Result<(), RecordingError> {
        if !rest.starts_with(MAGIC) {
            match Recording::with_rest(&rest) {
                Err(RecordingError::Foreign) => {
                    self.histories
                        .push((name.to_string(), History::read(&rest)?));
                    return Ok(());
                }
                // The history after a recording outlives its version.
                Err(error @ RecordingError::Version { .. }) => {
                    let is_attachment = |place: &usize| {
                        rest[*place..].starts_with(MAGIC)
                            && section(&mut rest.slice(place + MAGIC.len()..), "").is_ok()
                    };
                    let place = (0..rest.len()).find(is_attachment);
                    rest = rest.slice(place.ok_or_else(|| error.clone())?..);
                    self.unreadable.push((name.to_string(), error));
                }
                taken => {
                    let (recording, after) = taken?;
                    self.recordings.push((name.to_string(), recording));
                    rest = after;
                }
            }
        }
        while !rest.is_empty() {
            let is_next = rest.split_to(MAGIC.len().min(rest.len())) == MAGIC[..];
            let depth = depth.checked_sub(1).filter(|_| is_next);
            let depth = depth.ok_or_else(|| RecordingError::Damaged {
                what: "an attachment".to_string(),
            })?;
            let title = section(&mut rest, "an attachment")?;
            let inner = alloc::format!("{name}: {}", title.escape_ascii());
            if let Err(error) = self.add_within(&inner, section(&mut rest, &inner)?, depth) {
                self.unreadable.push((inner, error));
            }
        }
        Ok(())
    }
}
