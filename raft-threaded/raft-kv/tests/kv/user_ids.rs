//! The history of a node whose files belong to an earlier user id.

#![cfg(target_os = "linux")]

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use raft_core::record::{Archive, Kind, Note};
use raft_threaded::collect_history;

use crate::support::{Cluster, eventually, newest_segment, set, skip_for_lack_of};

const OTHER_USER: u32 = 64_001;
const WITHOUT_PRIVILEGES: [&str; 3] = ["setpriv", "--inh-caps=-all", "--bounding-set=-all"];

fn stopped() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::started(1);
    set(&cluster, 0, "a");
    cluster.nodes[0].stop();
    let data = cluster.nodes[0].data.clone();
    (cluster, data)
}

fn notes(data: &Path) -> Vec<Note> {
    let mut archive = Archive::default();
    let file = collect_history(data).unwrap().concat();
    archive.add("all", &file.into()).unwrap();
    archive.histories.remove(0).1.notes
}

/// Regression: only the owner could set the time of the history, so after a kill, all the time
/// since the last note counted as an outage.
#[test]
fn a_node_shows_that_it_runs_in_the_history_of_another_user() {
    let probe = tempfile::NamedTempFile::new().unwrap();
    if chown(probe.path(), Some(OTHER_USER), None).is_err() {
        return skip_for_lack_of("root", "this user cannot give files away");
    }
    let [setpriv, flags @ ..] = WITHOUT_PRIVILEGES;
    let dropped = Command::new(setpriv).args(flags).arg("true").output();
    if !dropped.is_ok_and(|ran| ran.status.success()) {
        return skip_for_lack_of(setpriv, "it is missing or cannot drop capabilities");
    }
    for mode in [0o660, 0o640, 0o600] {
        let (mut cluster, data) = stopped();
        for file in fs::read_dir(data.join("history")).unwrap() {
            let file = file.unwrap().path();
            chown(&file, Some(OTHER_USER), None).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
        }
        cluster.nodes[0].launcher = WITHOUT_PRIVILEGES.map(String::from).to_vec();
        cluster.nodes[0].start();
        eventually("a sign of life after the last note", || {
            let mut notes = notes(&data);
            let running = notes.pop().filter(|note| note.kind == Kind::Running)?;
            (running.at - notes.last()?.at > raft_core::Span::from_millis(500)).then_some(())
        });
        let log = cluster.nodes[0].log();
        assert!(!log.contains("cannot write the history"), "{log}");
    }
}

/// Regression: a node that ran without access to its history counted as down for all that time.
#[test]
fn a_node_whose_log_is_newer_than_its_history_does_not_count_as_down() {
    let (_cluster, data) = stopped();
    let segment = File::open(newest_segment(&data)).unwrap();
    let written = segment.metadata().unwrap().modified().unwrap();
    segment
        .set_modified(written + Duration::from_secs(3_600))
        .unwrap();
    assert_eq!(notes(&data).pop().unwrap().kind, Kind::Gap);
}
