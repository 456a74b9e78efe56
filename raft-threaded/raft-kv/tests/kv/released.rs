//! A short variant of the test program `released`, which also checks the contents and the names.

use std::fs;
use std::path::Path;

use crate::support::{copy, done};

#[test]
fn the_logs_and_snapshots_of_every_release_pass_verification() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/data");
    for name in ["kv/node-1", "hosts/host-1"] {
        let folders = fs::read_dir(&releases)
            .unwrap()
            .map(|release| release.unwrap().path().join(name));
        // The first releases had no hosts.
        let folders: Vec<_> = folders.filter(|folder| folder.exists()).collect();
        assert!(!folders.is_empty(), "{name}");
        for folder in folders {
            let data = tempfile::tempdir().unwrap();
            copy(&folder, data.path());
            let report = done(&["wal", "verify", data.path().to_str().unwrap()]);
            assert!(report.contains("whole"), "{folder:?}: {report}");
        }
    }
}
