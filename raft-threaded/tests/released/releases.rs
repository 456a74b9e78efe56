//! Opens each kind of data in [`DATA`], as every release wrote it and as this version writes it.

use std::path::Path;

use super::DATA;
use super::support::{Promise, copy};

/// A kind of data, which has a folder of its own in the data of each release.
pub(super) struct Data {
    pub(super) folder: &'static str,
    /// Its name in a broken promise.
    pub(super) title: &'static str,
    /// The releases that could not write it yet.
    pub(super) lacking: &'static [&'static str],
    pub(super) write: fn(&Path),
    /// Opens a copy of the folder, because opening changes it.
    pub(super) check: fn(&Path),
}

pub(super) const BEFORE_9B253B3: &[&str] = &["56d1120"];
pub(super) const BEFORE_951E40C: &[&str] = &["56d1120", "9b253b3"];
pub(super) const BEFORE_A9A3493: &[&str] = &["56d1120", "9b253b3", "951e40c"];
pub(super) const BEFORE_C518E6F: &[&str] = &["56d1120", "9b253b3", "951e40c", "a9a3493"];

#[test]
fn data_written_by_every_released_version_opens_whole() {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/data");
    let mut versions = 0;
    for version in std::fs::read_dir(all).unwrap() {
        let version = version.unwrap();
        let name = version.file_name().into_string().unwrap();
        for data in DATA.iter().filter(|data| !data.lacking.contains(&&*name)) {
            let _promise = Promise(format!(
                "the data of release {name} opens whole in every later version: {}. This change \
                 needs a migration, or must keep the bytes.",
                data.title
            ));
            let folder = tempfile::tempdir().unwrap();
            copy(&version.path().join(data.folder), folder.path());
            (data.check)(folder.path());
        }
        versions += 1;
    }
    assert!(versions > 0, "no data of any released version");
}

/// Writes the data of the next release. If `RAFT_DATA` names a folder, the data is kept there,
/// under the name of the package.
#[test]
fn data_written_by_this_version_opens_whole() {
    for data in DATA {
        let folder = tempfile::tempdir().unwrap();
        let written = folder.path().join(data.folder);
        (data.write)(&written);
        if let Some(kept) = std::env::var_os("RAFT_DATA") {
            let kept = Path::new(&kept).join(env!("CARGO_PKG_NAME"));
            copy(&written, &kept.join(data.folder));
        }
        (data.check)(&written);
    }
}
