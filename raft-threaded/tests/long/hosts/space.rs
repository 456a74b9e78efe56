//! The space that the groups of a host take, the warnings about it, and errors that name a full disk.

use std::fs;
use std::path::Path;

use super::*;
use crate::support::{fill_file_system, log, own_file_system};

const SMALL_DISK: &str = "-t tmpfs -o size=16m";

/// Keeps every command, so its snapshots grow.
#[derive(Default)]
struct Notes(Vec<String>);

impl SimpleMachine for Notes {
    type Command = String;
    type Query = ();
    type Reply = ();
    type Image = Vec<String>;

    fn apply(&mut self, entry: Applied<String>) {
        self.0.push(entry.command);
    }

    fn query(&self, (): &()) {}

    fn image(&self) -> Vec<String> {
        self.0.clone()
    }

    fn restore(&mut self, image: Vec<String>) {
        self.0 = image;
    }
}

type NotesHost = Host<Simple<Notes>>;

impl Hosts {
    fn start_notes(&self, id: u64) -> NotesHost {
        let machine = |_| Some(Simple(Notes::default()));
        Host::start(self.options[&id].clone(), machine).unwrap()
    }

    /// Gives a host that has not started a folder on another file system.
    fn move_to(&mut self, id: u64, mounted: &Path) {
        let data = mounted.join("data");
        init_host(NodeId(id), ClusterId(7), &data).unwrap();
        let options = self.options.get_mut(&id).unwrap();
        options.data = data;
        options.log.segment_bytes = 256 << 10;
    }

    /// Returns the length of all files in the folder of a group.
    fn folder_bytes(&self, id: u64, group: u64) -> u64 {
        let folder = self.options[&id].data.join(format!("snapshots/{group}"));
        let files = fs::read_dir(folder).into_iter().flatten().flatten();
        let lengths = files.filter_map(|file| Some(file.metadata().ok()?.len()));
        lengths.sum()
    }
}

fn write(host: &NotesHost, group: u64, bytes: usize) {
    let client = host.client(GroupId(group)).unwrap().with_timeout(PATIENCE);
    client.propose(Described("x".repeat(bytes))).unwrap();
}

fn snapshot(host: &NotesHost, group: u64) {
    host.client(GroupId(group)).unwrap().snapshot().unwrap();
}

fn status_of(host: &NotesHost, group: u64) -> GroupStatus {
    host.groups()
        .find(|status| status.group == GroupId(group))
        .unwrap()
}

/// Returns the lines of the log with both texts.
fn logged(text: &str, other: &str) -> usize {
    let is_wanted = |line: &&str| line.contains(text) && line.contains(other);
    log().lines().filter(is_wanted).count()
}

#[test]
fn each_group_has_its_bytes_also_after_a_restart_without_a_replica() {
    let hosts = Hosts::new(1);
    let host = hosts.start_notes(1);
    (0..2).for_each(|group| host.create(GroupId(group), &ALL[..1]).unwrap());
    write(&host, 0, 10);
    write(&host, 1, 50_000);
    snapshot(&host, 1);
    let files = hosts.folder_bytes(1, 1);
    assert!(files > 50_000);
    let is_true = |host: &NotesHost| {
        let (small, large) = (status_of(host, 0), status_of(host, 1));
        let status = host.status().unwrap();
        let (small_log, large_log) = (small.log_bytes?, large.log_bytes?);
        let is_log_true = (10..50_000).contains(&small_log)
            && large_log > 50_000
            && small_log + large_log == status.log_retained_bytes;
        let are_snapshots_true = small.snapshot_bytes? == 0
            && large.snapshot_bytes? == files
            && status.snapshot_bytes? == files
            && status.space?.snapshot_bytes == files;
        (is_log_true && are_snapshots_true).then_some(())
    };
    eventually("the figures", || is_true(&host));
    host.shutdown().unwrap();

    let host: NotesHost = Host::start(hosts.options[&1].clone(), |_| None).unwrap();
    assert_eq!(host.status().unwrap().halted, 2);
    assert!(is_true(&host).is_some(), "they are known from the start");
    host.delete(GroupId(1), Force::Yes).unwrap();
    eventually("no snapshots", || {
        host.status()?.snapshot_bytes.filter(|bytes| *bytes == 0)
    });
}

#[test]
fn restored_received_and_replaced_snapshots_are_counted() {
    let hosts = Hosts::new(2);
    let running = [1, 2].map(|id| hosts.start_notes(id));
    let await_files = |id: u64, range: std::ops::Range<u64>| {
        eventually("the size of the files", || {
            let host = &running[usize::try_from(id).unwrap() - 1];
            let bytes = status_of(host, 1).snapshot_bytes?;
            (bytes == hosts.folder_bytes(id, 1) && range.contains(&bytes)).then_some(())
        });
    };
    let backup = hosts.folder.path().join("backup");
    running[0].create(GroupId(0), &ALL[..1]).unwrap();
    write(&running[0], 0, 50_000);
    let client = running[0].client(GroupId(0)).unwrap();
    client.backup(&backup).unwrap();
    // The log of a restored group begins after its snapshot, so a new member receives that.
    running[0].restore(GroupId(1), &backup).unwrap();
    await_files(1, 50_000..55_000);
    eventually("the attachment", || {
        running[0].attach(GroupId(1), NodeId(2)).ok()
    });
    await_files(2, 50_000..55_000);
    write(&running[1], 1, 20_000);
    snapshot(&running[1], 1);
    await_files(2, 70_000..75_000);

    running[1].delete(GroupId(1), Force::Yes).unwrap();
    running[0].delete(GroupId(1), Force::Yes).unwrap();
    running[1].create(GroupId(1), &ALL[1..2]).unwrap();
    let first = eventually("a figure", || status_of(&running[1], 1).snapshot_bytes);
    assert_eq!(first, 0, "nothing is left of its predecessor");
}

#[test]
fn a_host_names_the_largest_group_while_its_disk_still_takes_writes() {
    const WARNING: &str = "the disk of this node is almost full";
    let Some(mounted) = own_file_system(SMALL_DISK) else {
        return;
    };
    log();
    let mut hosts = Hosts::new(1);
    hosts.move_to(1, &mounted);
    let host = hosts.start_notes(1);
    let space_with_snapshots = |bytes| {
        eventually("a measurement", || {
            let space = host.status()?.space;
            space.filter(|space| space.snapshot_bytes > bytes)
        })
    };
    (0..3).for_each(|group| host.create(GroupId(group), &ALL[..1]).unwrap());
    (0..20).for_each(|_| write(&host, 1, 100_000));
    snapshot(&host, 1);
    let space = space_with_snapshots(2_000_000);
    assert!(!space.almost_full && logged(WARNING, "") == 0);

    // Three megabytes stay free: twelve segments, but little more than the next snapshot.
    let taken = usize::try_from(space.free_bytes).unwrap() - (3 << 20);
    fs::write(mounted.join("filler"), vec![0; taken]).unwrap();
    eventually("the warning", || {
        host.status()?.space.filter(|space| space.almost_full)
    });
    write(&host, 2, 100_000);
    snapshot(&host, 2);
    assert!(space_with_snapshots(2_100_000).almost_full);
    assert_eq!(logged(WARNING, ""), 1, "{}", log());
    assert_eq!(logged(WARNING, "largest=\"group 1 with"), 1, "{}", log());
    assert_eq!(host.status().unwrap().troubled, 0);
}

#[test]
fn a_file_system_that_reports_no_size_is_not_full_for_a_host() {
    let Some(mounted) = own_file_system("-t ramfs") else {
        return;
    };
    log();
    let mut hosts = Hosts::new(1);
    hosts.move_to(1, &mounted);
    let host = hosts.start_notes(1);
    host.create(GroupId(0), &ALL[..1]).unwrap();
    (0..10).for_each(|_| write(&host, 0, 100_000));
    snapshot(&host, 0);
    eventually("the snapshot", || {
        host.status()?.snapshot_bytes.filter(|bytes| *bytes > 0)
    });
    assert_eq!(host.status().unwrap().space, None);
    assert_eq!(logged("the disk", ""), 0, "{}", log());
}

/// Regression: the errors blamed the program on the host, or named the backup.
#[test]
fn requests_for_new_stores_name_the_full_disk() {
    let Some(mounted) = own_file_system(SMALL_DISK) else {
        return;
    };
    let mut hosts = Hosts::new(2);
    hosts.move_to(2, &mounted);
    let [roomy, full] = [1, 2].map(|id| hosts.start_notes(id));
    let backup = hosts.folder.path().join("backup");
    roomy.create(GroupId(0), &ALL[..1]).unwrap();
    write(&roomy, 0, 500_000);
    roomy.client(GroupId(0)).unwrap().backup(&backup).unwrap();

    let filler = fill_file_system(&mounted);
    let data = hosts.options[&2].data.display();
    let expected = AdminError::Store {
        group: GroupId(1),
        cause: format!("the disk of the data folder {data} is full"),
    };
    assert_eq!(full.restore(GroupId(1), &backup), Err(expected.clone()));
    // Now only the snapshot itself does not fit.
    shorten(&filler, 400 << 10);
    assert_eq!(full.restore(GroupId(1), &backup), Err(expected));

    // New stores fit until the segments that the log has are used up. Another one needs the free
    // space of three. Cleaning frees at most two, so the disk must have no other free space.
    fill_file_system(&mounted);
    let no_space = AdminError::Group(GroupsError::NoSpace(NodeId(2)));
    let mut unused = (2..10_000).map(GroupId);
    let failure = unused.find_map(|group| full.create(group, &ALL[1..2]).err());
    assert_eq!(failure, Some(no_space.clone()));
    let group = unused.next().unwrap();
    assert_eq!(roomy.create(group, &ALL[..2]), Err(no_space.clone()));
    assert_eq!(roomy.attach(GroupId(0), NodeId(2)), Err(no_space));

    fs::remove_file(filler).unwrap();
    eventually("space", || roomy.create(group, &ALL[..2]).ok());
}

#[test]
fn an_attachment_names_a_disk_without_space_for_the_snapshot() {
    let Some(mounted) = own_file_system(SMALL_DISK) else {
        return;
    };
    let mut hosts = Hosts::new(2);
    hosts.move_to(2, &mounted);
    let [roomy, _full] = [1, 2].map(|id| hosts.start_notes(id));
    let backup = hosts.folder.path().join("backup");
    roomy.create(GroupId(0), &ALL[..1]).unwrap();
    (0..4).for_each(|_| write(&roomy, 0, 500_000));
    roomy.client(GroupId(0)).unwrap().backup(&backup).unwrap();
    roomy.restore(GroupId(1), &backup).unwrap();
    write(&roomy, 1, 1);
    shorten(&fill_file_system(&mounted), 1 << 20);
    let no_space = AdminError::Group(GroupsError::NoSpace(NodeId(2)));
    assert_eq!(roomy.attach(GroupId(1), NodeId(2)), Err(no_space));
}

/// Frees so many bytes of a file.
fn shorten(file: &Path, bytes: u64) {
    let file = fs::File::options().write(true).open(file).unwrap();
    let length = file.metadata().unwrap().len();
    file.set_len(length - bytes).unwrap();
}

#[test]
fn a_host_may_not_stop_beside_an_idle_one_whose_disk_is_full() {
    let Some(mounted) = own_file_system(SMALL_DISK) else {
        return;
    };
    let mut hosts = Hosts::new(3);
    hosts.move_to(3, &mounted);
    let hosts = hosts.with_groups(1);
    let admin = hosts.host(1).admin();
    eventually("a host that may stop", || admin.check_stop(NodeId(2)).ok());
    fill_file_system(&mounted);
    eventually("a refusal", || admin.check_stop(NodeId(2)).err());
    eventually("a full host that may stop", || {
        admin.check_stop(NodeId(3)).ok()
    });
}
