//! A file with everything that nodes have recorded: a recording, attachments after it, or both.
//!
//! An attachment is [`MAGIC`], a section with its name, and a section with its content: a history, a recording, or another
//! archive.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::{Buf, Bytes};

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
    #[inline]
    pub fn add(&mut self, name: &str, file: &Bytes) -> Result<(), RecordingError> {
        self.add_within(name, file.clone(), DEPTH_MAX)
    }

    /// Adds the contents of a file in which attachments may be nested `depth` levels deep.
    #[inline]
    fn add_within(&mut self, name: &str, file: Bytes, depth: u8) -> Result<(), RecordingError> {
        if file.starts_with(MAGIC) {
            return self.add_attachments(name, file, depth);
        }
        match Recording::with_rest(&file) {
            Ok((recording, attachments)) => {
                self.recordings.push((name.to_string(), recording));
                self.add_attachments(name, attachments, depth)
            }
            // Any other file has to be a history, which has no attachments.
            Err(RecordingError::Foreign) => {
                let history = History::read(&file)?;
                self.histories.push((name.to_string(), history));
                Ok(())
            }
            // The history after a recording outlives its version.
            Err(error @ RecordingError::Version { .. }) => {
                let Some(attachments) = find_attachments(&file) else {
                    return Err(error);
                };
                self.unreadable.push((name.to_string(), error));
                self.add_attachments(name, attachments, depth)
            }
            Err(error) => Err(error),
        }
    }

    /// Adds the attachments of which `rest` consists. One whose content cannot be read is listed as unreadable. Only damage around
    /// the contents, or too deep a nesting, is an error.
    #[inline]
    fn add_attachments(
        &mut self,
        name: &str,
        mut rest: Bytes,
        depth: u8,
    ) -> Result<(), RecordingError> {
        while !rest.is_empty() {
            if depth == 0 || !rest.starts_with(MAGIC) {
                let what = "an attachment".to_string();
                return Err(RecordingError::Damaged { what });
            }
            rest.advance(MAGIC.len());

            let title = section(&mut rest, "an attachment")?;
            let inner_name = alloc::format!("{name}: {}", title.escape_ascii());
            let content = section(&mut rest, &inner_name)?;
            if let Err(error) = self.add_within(&inner_name, content, depth - 1) {
                self.unreadable.push((inner_name, error));
            }
        }
        Ok(())
    }
}

/// Returns a file from its first attachment on. It searches, because the length of a recording in another format is not known.
fn find_attachments(file: &Bytes) -> Option<Bytes> {
    // The same bytes may occur in the recording, but hardly before a section with the right checksum.
    let is_attachment = |place: &usize| {
        file[*place..].starts_with(MAGIC)
            && section(&mut file.slice(place + MAGIC.len()..), "").is_ok()
    };
    let place = (0..file.len()).find(is_attachment)?;
    Some(file.slice(place..))
}
