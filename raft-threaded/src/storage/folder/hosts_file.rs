//! The file in a host's data folder with the hosts that it knows, and their addresses.
//!
//! Releases that do not know the file ignore it.
//!
//! Invariant: the file is replaced whole, and never by earlier contents.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use raft_core::NodeId;
use raft_core::groups::Roster;
use serde::{Deserialize, Serialize};

use crate::mutex::lock;
use crate::os::private_files;

const NAME: &str = "hosts.json";
/// The name of the contents that are about to replace the file.
const NEXT_NAME: &str = "hosts.next.json";
/// The version of the file's format.
const FORMAT: u32 = 1;

/// The contents of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredHosts {
    format: u32,
    pub(crate) roster: Roster,
    /// The addresses that the program has given. Other hosts tell theirs when they connect.
    pub(crate) addresses: BTreeMap<NodeId, String>,
}

/// The file of a running host. One thread sets its contents, and any other may write them.
#[derive(Debug)]
pub(crate) struct HostsFile {
    data: PathBuf,
    /// This lock is never held during I/O, so the driving thread may take it.
    wanted: Mutex<StoredHosts>,
    /// The durable contents. The lock is held during a write.
    written: Mutex<StoredHosts>,
}

impl StoredHosts {
    pub(crate) const fn new(roster: Roster, addresses: BTreeMap<NodeId, String>) -> Self {
        Self {
            format: FORMAT,
            roster,
            addresses,
        }
    }

    /// Reads the file of a data folder. A folder without one knows no hosts.
    pub(crate) fn read(data: &Path) -> io::Result<Self> {
        let bytes = match fs::read(data.join(NAME)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self::new(Roster::default(), BTreeMap::new()));
            }
            read => read?,
        };
        let cause = match serde_json::from_slice::<Self>(&bytes) {
            Ok(stored) if stored.format == FORMAT => return Ok(stored),
            Ok(stored) => format!("expected format {FORMAT}, found {}", stored.format),
            Err(error) => error.to_string(),
        };
        let why = format!(
            "cannot read {NAME}: {cause}; remove that file, and start the host with the list of all hosts"
        );
        Err(io::Error::new(ErrorKind::InvalidData, why))
    }
}

impl HostsFile {
    /// `stored` has the present contents of the file.
    pub(crate) fn new(data: &Path, stored: StoredHosts) -> Self {
        Self {
            data: data.to_path_buf(),
            wanted: Mutex::new(stored.clone()),
            written: Mutex::new(stored),
        }
    }

    /// Sets the contents for the next [`HostsFile::flush`].
    pub(crate) fn set(&self, contents: StoredHosts) {
        *lock(&self.wanted) = contents;
    }

    /// Makes the latest contents durable, unless they are.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let mut written = lock(&self.written);
        let wanted = lock(&self.wanted).clone();
        if wanted == *written {
            return Ok(());
        }

        let next = self.data.join(NEXT_NAME);
        let mut file = private_files::create(&next)?;
        file.write_all(&serde_json::to_vec(&wanted)?)?;
        file.sync_all()?;
        fs::rename(&next, self.data.join(NAME))?;
        File::open(&self.data)?.sync_all()?;
        *written = wanted;
        Ok(())
    }
}
