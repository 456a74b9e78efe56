//! Hosts at their limits: small logs, images that fail or hang, and lost majorities.

use super::*;

/// The state from which the image of a [`Bulky`] cannot be read while `READING` is locked.
const UNREADABLE: u64 = 1 << 40;
/// The state whose image waits for the gate when it is written.
const UNWRITABLE: u64 = 1 << 41;
/// The command that takes [`SLOW_CALL`], which is several heartbeat intervals.
const SLOW: u64 = 1 << 42;
const SLOW_CALL: Duration = Duration::from_millis(150);
static READING: Mutex<()> = Mutex::new(());

/// A sum with large commands. If the probe is faulty, its image fails. [`HANG`] waits for the gate. If it refuses, its drop panics.
struct Bulky(u64, Arc<Probe>);

struct Picture(u64, Arc<Probe>);

impl serde::Serialize for Picture {
    fn serialize<T: serde::Serializer>(&self, to: T) -> Result<T::Ok, T::Error> {
        if self.1.is_faulty.load(Ordering::SeqCst) {
            return Err(serde::ser::Error::custom("a planned failure"));
        }
        drop((self.0 == UNWRITABLE).then(|| self.1.gate.lock()));
        to.serialize_u64(self.0)
    }
}

impl<'de> serde::Deserialize<'de> for Picture {
    fn deserialize<T: serde::Deserializer<'de>>(from: T) -> Result<Self, T::Error> {
        let sum = <u64 as serde::Deserialize>::deserialize(from)?;
        drop((sum == UNREADABLE).then(|| READING.lock()));
        Ok(Self(sum, Arc::default()))
    }
}

impl SimpleMachine for Bulky {
    type Command = (u64, String);
    type Query = ();
    type Reply = u64;
    type Image = Picture;

    fn apply(&mut self, entry: Applied<(u64, String)>) -> u64 {
        drop((entry.command.0 == HANG).then(|| self.1.gate.lock()));
        if entry.command.0 == SLOW {
            #[expect(
                clippy::disallowed_methods,
                reason = "the state machine has to be slow"
            )]
            std::thread::sleep(SLOW_CALL);
        }
        self.0 += entry.command.0;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn image(&self) -> Picture {
        Picture(self.0, Arc::clone(&self.1))
    }

    fn restore(&mut self, image: Picture) {
        self.0 = image.0;
    }
}

impl Drop for Bulky {
    fn drop(&mut self) {
        assert!(!self.1.refuses.load(Ordering::SeqCst), "a planned panic");
    }
}

type Bulkies = Host<Simple<Bulky>>;

impl Hosts {
    fn start_bulky(&self, id: u64) -> Bulkies {
        let probe = Arc::clone(&self.probes[&id]);
        let machine = move |_| Some(Simple(Bulky(0, Arc::clone(&probe))));
        Host::start(self.options[&id].clone(), machine).unwrap()
    }

    fn limit_logs(&mut self, segment_bytes: u64, log_bytes_max: u64) {
        for options in self.options.values_mut() {
            (options.log.segment_bytes, options.log.log_bytes_max) = (segment_bytes, log_bytes_max);
        }
    }
}

/// Adds to a sum with a command of 2 kB.
fn add_bulky(host: &Bulkies, group: u64, amount: u64) -> Result<u64, String> {
    let client = host.client(GroupId(group)).unwrap().with_timeout(PATIENCE);
    let result = client.propose(Described((amount, "x".repeat(2_000))));
    result.map_err(|error| format!("{error}; {:?}", Vec::from_iter(host.groups())))
}

/// Returns the result of a call if it comes soon. Only then it drops `blocker`.
fn soon<T: Send, B>(blocker: B, call: impl FnOnce() -> T + Send) -> Option<T> {
    std::thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel();
        scope.spawn(move || drop(sender.send(call())));
        let result = receiver.recv_timeout(PATIENCE).ok();
        drop(blocker);
        result
    })
}

fn a_full_group_writes_again_after_a_restart(count: u64) {
    let mut hosts = Hosts::new(count);
    hosts.limit_logs(64 << 10, 256 << 10);
    let set_faulty = |is_faulty| {
        (hosts.probes.values())
            .for_each(|probe| probe.is_faulty.store(is_faulty, Ordering::SeqCst));
    };
    set_faulty(true);
    let running = Vec::from_iter((1..=count).map(|id| hosts.start_bulky(id)));
    let all = &ALL[..running.len()];
    running[0].create(GroupId(0), all).unwrap();
    add_bulky(&running[0], 0, 1).unwrap();
    let client = running[0].client(GroupId(0)).unwrap().without_retries();
    eventually("a full log", || {
        let _ = client.propose(Described((1, "x".repeat(2_000))));
        let is_full = |status: GroupStatus| status.trouble == Some(HealthIssue::DiskFull);
        running
            .iter()
            .flat_map(Host::groups)
            .any(is_full)
            .then_some(())
    });
    drop(running);
    // The corrected program can write its images.
    set_faulty(false);
    let running = Vec::from_iter((1..=count).map(|id| hosts.start_bulky(id)));
    add_bulky(&running[0], 0, 1).unwrap();
}

#[test]
fn state_machines_that_stay_slow_are_a_warning_with_its_cause() {
    let hosts = Hosts::new(1);
    let host = hosts.start_bulky(1);
    host.create_all((0..2).map(|group| (GroupId(group), ALL[..1].to_vec())))
        .unwrap();
    let trouble = |group| host.groups().nth(group).unwrap().trouble;
    let warning = eventually("a warning", || {
        add_bulky(&host, 0, SLOW).unwrap();
        trouble(0).filter(|trouble| matches!(trouble, HealthIssue::SlowMachine(_)))
    });
    let cause = "its calls take longer than a heartbeat interval".to_string();
    assert_eq!(warning, HealthIssue::SlowMachine(cause));
    assert_eq!(trouble(1), None);
    assert_eq!(host.status().unwrap().slow_machines, 1);
}

/// Regression: replicas whose state machines hung filled the log, and their host refused half of the writes of healthy groups. From
/// 64 of them on, the healthy ones got no thread for a snapshot.
#[test]
fn state_machines_that_hang_leave_log_and_threads_to_the_other_groups() {
    const HEALTHY: u64 = 70;
    const LOG_BYTES: u64 = 4 << 20;
    let mut hosts = Hosts::new(3);
    // Only the first host has a small log.
    let log = &mut hosts.options.get_mut(&1).unwrap().log;
    (log.segment_bytes, log.log_bytes_max) = (256 << 10, LOG_BYTES);
    let running = [1, 2, 3].map(|id| hosts.start_bulky(id));
    let groups = (0..HEALTHY).map(|group| (GroupId(group), ALL.to_vec()));
    running[1].create_all(groups).unwrap();
    running[0].create(GroupId(HEALTHY), &ALL[..1]).unwrap();
    let gate = hosts.probes[&1].gate.lock().unwrap();
    for group in 0..HEALTHY {
        let client = running[1].client(GroupId(group)).unwrap();
        eventually("a leader that does not hang", || {
            client.campaign().ok()?;
            let status = running[1].groups().find(|status| status.group.0 == group)?;
            (status.role == RoleKind::Leader).then_some(())
        });
        add_bulky(&running[1], group, HANG).unwrap();
    }
    eventually("the reports", || {
        let hangs = |status: &GroupStatus| status.trouble == Some(HealthIssue::MachineHangs);
        (running[0].groups().filter(hangs).count() as u64 == HEALTHY).then_some(())
    });
    for group in 0..HEALTHY {
        let client = running[1]
            .client(GroupId(group))
            .unwrap()
            .with_timeout(PATIENCE);
        for _ in 0..4 {
            client.propose(Described((1, "x".repeat(10_000)))).unwrap();
        }
    }
    // These commands fit only after snapshots.
    let patient = running[0]
        .client(GroupId(HEALTHY))
        .unwrap()
        .with_timeout(PATIENCE);
    for _ in 0..20 {
        patient.propose(Described((1, "x".repeat(50_000)))).unwrap();
    }
    running[0]
        .client(GroupId(HEALTHY))
        .unwrap()
        .snapshot()
        .unwrap();
    let others = running[0]
        .groups()
        .filter(|status| status.group.0 < HEALTHY);
    let taken: u64 = others.filter_map(|status| status.log_bytes).sum();
    assert!(taken <= LOG_BYTES / 3, "{taken}");
    drop(gate);
    for group in 0..HEALTHY {
        let client = running[0].client(GroupId(group)).unwrap();
        let sum = eventually("a sum", || client.query(Described(())).ok());
        assert_eq!(sum, HANG + 4);
    }
}

#[test]
fn a_single_voter_that_has_filled_its_share_of_the_log_writes_again_after_a_restart() {
    a_full_group_writes_again_after_a_restart(1);
}

#[test]
fn three_voters_that_have_filled_their_shares_of_the_logs_write_again_after_a_restart() {
    a_full_group_writes_again_after_a_restart(3);
}

#[test]
fn a_host_names_a_group_that_cannot_compact_well_before_its_writes_are_refused() {
    const GROUP: u64 = 70_707;
    let warnings = || {
        let log = crate::support::log();
        let lines = log
            .lines()
            .filter(|line| line.contains("the log of this host is almost full"));
        lines
            .filter(|line| line.contains("largest=\"group 70707 with"))
            .count()
    };
    let mut hosts = Hosts::new(1);
    hosts.limit_logs(64 << 10, 1 << 20);
    hosts.probes[&1].is_faulty.store(true, Ordering::SeqCst);
    let host = hosts.start_bulky(1);
    for group in [0, GROUP] {
        host.create(GroupId(group), &ALL[..1]).unwrap();
    }
    assert!(!host.status().unwrap().log_almost_full);
    let mut written = 0;
    while warnings() == 0 {
        written = add_bulky(&host, GROUP, 1).unwrap();
    }
    eventually("the status", || {
        host.status()?.log_almost_full.then_some(())
    });
    for _ in 0..written / 5 {
        add_bulky(&host, GROUP, 1).unwrap();
    }
    assert_eq!(warnings(), 1);
}

fn groups_write_again_with_a_smaller_log(count: u64) {
    let mut hosts = Hosts::new(count);
    hosts.limit_logs(64 << 10, 4 << 20);
    let running = Vec::from_iter((1..=count).map(|id| hosts.start_bulky(id)));
    for group in 0..3 {
        let all = &ALL[..running.len()];
        running[0].create(GroupId(group), all).unwrap();
        (1..=30).for_each(|sum| assert_eq!(add_bulky(&running[0], group, 1), Ok(sum)));
    }
    drop(running);
    hosts.limit_logs(64 << 10, 256 << 10);
    let running = Vec::from_iter((1..=count).map(|id| hosts.start_bulky(id)));
    (0..3).for_each(|group| assert_eq!(add_bulky(&running[0], group, 1), Ok(31)));
}

#[test]
fn single_voters_write_again_after_a_restart_with_a_smaller_log() {
    groups_write_again_with_a_smaller_log(1);
}

#[test]
fn three_voters_write_again_after_a_restart_with_a_smaller_log() {
    groups_write_again_with_a_smaller_log(3);
}

#[test]
fn groups_that_lap_a_small_log_keep_their_writes_while_hosts_restart() {
    let mut hosts = Hosts::new(3);
    hosts.limit_logs(64 << 10, 256 << 10);
    let mut running = Vec::from_iter((1..=3).map(|id| hosts.start_bulky(id)));
    let groups = (0..12).map(|group| (GroupId(group), ALL.to_vec()));
    running[0].create_all(groups).unwrap();
    for round in 0..4_u64 {
        // The third host misses every second round.
        running.truncate(if round % 2 == 0 { 2 } else { 3 });
        std::thread::scope(|scope| {
            for group in 0..12 {
                let host = &running[usize::from(group % 2 == 0)];
                let write = move |n: u64| assert_eq!(add_bulky(host, group, 1), Ok(round * 15 + n));
                scope.spawn(move || (1..=15).for_each(write));
            }
        });
        running.clear();
        running.extend((1..=3).map(|id| hosts.start_bulky(id)));
    }
    (0..12).for_each(|group| assert_eq!(add_bulky(&running[2], group, 0), Ok(60)));
}

#[test]
fn images_that_hang_while_they_are_read_stop_no_other_group_and_can_be_deleted() {
    let hosts = Hosts::new(1);
    let host = hosts.start_bulky(1);
    let groups = (0..17).map(|group| (GroupId(group), ALL[..1].to_vec()));
    host.create_all(groups).unwrap();
    for group in 0..17 {
        add_bulky(&host, group, if group < 16 { UNREADABLE } else { 1 }).unwrap();
        host.client(GroupId(group)).unwrap().snapshot().unwrap();
    }
    drop(host);
    let reading = READING.lock().unwrap();
    let host = hosts.start_bulky(1);
    let other = add_bulky(&host, 16, 1).ok();
    let trouble = host.groups().next().unwrap().trouble;
    let deleted = soon(reading, || host.delete(GroupId(0), Force::Yes));
    assert_eq!((other, deleted), (Some(2), Some(Ok(()))), "{trouble:?}");
}

/// Regression: two of them kept all permits, so no group took a snapshot, and the log refused the writes of all.
#[test]
fn images_that_hang_while_they_are_written_lose_their_permits() {
    let hosts = Hosts::new(1);
    let host = hosts.start_bulky(1);
    host.create_all((0..3).map(|group| (GroupId(group), ALL[..1].to_vec())))
        .unwrap();
    let gate = hosts.probes[&1].gate.lock().unwrap();
    let hanging = [0, 1].map(|group| {
        add_bulky(&host, group, UNWRITABLE).unwrap();
        host.client(GroupId(group)).unwrap()
    });
    add_bulky(&host, 2, 1).unwrap();
    std::thread::scope(|scope| {
        let late = hanging
            .each_ref()
            .map(|client| scope.spawn(|| client.snapshot()));
        eventually("the reports", || {
            let hangs = |status: &GroupStatus| status.trouble == Some(HealthIssue::MachineHangs);
            (host.groups().filter(hangs).count() == 2).then_some(())
        });
        let healthy = soon(gate, || host.client(GroupId(2)).unwrap().snapshot());
        assert!(matches!(healthy, Some(Ok(_))), "{healthy:?}");
        for snapshot in late {
            snapshot.join().unwrap().unwrap();
        }
    });
}

#[test]
fn images_that_write_nothing_lend_their_permits_before_the_request_timeout() {
    let mut hosts = Hosts::new(1);
    hosts.options.get_mut(&1).unwrap().node.request_timeout = Span::from_millis(600_000);
    let host = hosts.start_bulky(1);
    host.create_all((0..3).map(|group| (GroupId(group), ALL[..1].to_vec())))
        .unwrap();
    let gate = hosts.probes[&1].gate.lock().unwrap();
    let late = [0, 1].map(|group| {
        add_bulky(&host, group, UNWRITABLE).unwrap();
        host.client(GroupId(group)).unwrap().to_async().snapshot()
    });
    add_bulky(&host, 2, 1).unwrap();
    let healthy = soon(gate, || host.client(GroupId(2)).unwrap().snapshot());
    assert!(matches!(healthy, Some(Ok(_))), "{healthy:?}");
    for snapshot in late {
        snapshot.wait().unwrap();
    }
}

#[test]
fn state_machines_that_panic_when_they_are_dropped_do_not_abort_the_shutdown() {
    let hosts = Hosts::new(1);
    let host = hosts.start_bulky(1);
    for group in 0..3 {
        host.create(GroupId(group), &ALL[..1]).unwrap();
        add_bulky(&host, group, 1).unwrap();
    }
    hosts.probes[&1].refuses.store(true, Ordering::SeqCst);
    host.shutdown().unwrap();
}

#[test]
fn a_restore_that_succeeds_has_made_a_replica_that_runs() {
    let mut hosts = Hosts::new(1);
    hosts.options.get_mut(&1).unwrap().groups.replicas_max = 2;
    let hosts = hosts.with_groups(2);
    let (file, probe) = (hosts.folder.path().join("backup"), &hosts.probes[&1]);
    hosts.add(1, 0, 8);
    hosts.client(1, 0).backup(&file).unwrap();
    probe.is_faulty.store(true, Ordering::SeqCst);
    let gate = probe.gate.lock().unwrap();
    hosts.sum(1, 1);
    hosts.client(1, 1).submit(Described(HANG), drop).unwrap();
    hosts.await_trouble(1, 1, &HealthIssue::MachineHangs);
    let host = hosts.host(1);
    let restored = std::thread::scope(|scope| {
        scope.spawn(|| host.delete(GroupId(1), Force::Yes));
        eventually("the deletion", || host.client(GroupId(1)).err());
        host.restore(GroupId(9), &file)
    });
    drop(gate);
    // The deletion counts until it has ended, which may be before the restore on a slow machine.
    let full = Err(AdminError::Group(GroupsError::Full(NodeId(1))));
    assert!(restored == full || restored.is_ok(), "{restored:?}");
    assert_eq!(host.status().unwrap().halted, 0);
}

/// Regression: the failed restore left a halted store, which `remove_group` did not find, and which blocked each repetition.
#[test]
fn a_restore_that_loses_the_last_place_to_a_creation_leaves_no_store() {
    let mut hosts = Hosts::new(1);
    hosts.options.get_mut(&1).unwrap().groups.replicas_max = 2;
    let restored = GroupId(9);
    let (has_begun, begun) = crossbeam_channel::unbounded();
    let (gate, opened) = crossbeam_channel::unbounded::<()>();
    let machine = move |group| {
        if group == restored {
            has_begun.send(()).unwrap();
            let _ = opened.recv();
        }
        Some(Simple(Bulky(0, Arc::default())))
    };
    let host: Bulkies = Host::start(hosts.options[&1].clone(), machine).unwrap();
    host.create(GroupId(0), &[NodeId(1)]).unwrap();
    add_bulky(&host, 0, 8).unwrap();
    let file = hosts.folder.path().join("backup");
    host.client(GroupId(0)).unwrap().backup(&file).unwrap();

    let result = std::thread::scope(|scope| {
        let restore = scope.spawn(|| host.restore(restored, &file));
        begun.recv_timeout(PATIENCE).unwrap();
        host.create(GroupId(1), &[NodeId(1)]).unwrap();
        drop(gate);
        restore.join().unwrap()
    });
    assert_eq!(result, Err(AdminError::Group(GroupsError::Full(NodeId(1)))));

    host.delete(GroupId(1), Force::Yes).unwrap();
    host.restore(restored, &file).unwrap();
    assert_eq!(add_bulky(&host, restored.0, 1), Ok(9));
}

#[test]
fn a_group_that_has_lost_its_majority_is_rescued_as_the_guide_says() {
    let mut hosts = Hosts::new(3).with_groups(2);
    hosts.add(1, 0, 5);
    let cluster = eventually("a position", || hosts.client(1, 0).position().ok()).cluster;
    (2..=3).for_each(|id| hosts.host(id).delete(GroupId(0), Force::Yes).unwrap());
    hosts.client(1, 0).solo(cluster, Force::Yes).unwrap();
    assert_eq!(hosts.add(1, 0, 1), 6);
    for id in 2..=3 {
        eventually("the attachment", || {
            hosts.host(1).attach(GroupId(0), NodeId(id)).ok()
        });
    }
    hosts.let_lead(2, 0);
    eventually("the removal", || {
        hosts.host(2).detach(GroupId(0), NodeId(3)).ok()
    });
    assert_eq!(hosts.add(1, 0, 1), 7);
    hosts.stop(1);
    hosts.start(1);
    assert_eq!(hosts.add(1, 0, 1), 8);
    hosts.let_lead(2, 0);
    eventually("a learner", || hosts.client(2, 0).demote(NodeId(1)).ok());
    eventually("a voter", || hosts.client(1, 0).promote(NodeId(1)).ok());
    let file = hosts.folder.path().join("backup");
    hosts.add(1, 1, 1);
    hosts.client(1, 1).backup(&file).unwrap();
    let data = hosts.folder.path().join("server");
    let address = format!("127.0.0.1:{}", free_port());
    raft_threaded::restore_backup(&file, (NodeId(1), &address), &data).unwrap();
    let machine = Simple(Sum(0, Outbox::default(), Arc::default()));
    let options = ServerOptions::new(data, address.parse().unwrap());
    let server = Server::start(options, machine).unwrap();
    let sum = eventually("a sum", || server.client().query(Described(false)).ok());
    assert_eq!(sum, 1);
}

/// Regression: the second address silently replaced the first.
#[test]
fn a_host_with_two_addresses_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    init_host(NodeId(1), ClusterId(1), folder.path()).unwrap();
    let twice = || ["127.0.0.1:1", "127.0.0.1:2"].map(|at| (NodeId(2), at.to_string()));
    let start = |hosts: &[_]| {
        let listen = "127.0.0.1:0".parse().unwrap();
        let options = HostOptions::new(folder.path(), listen, hosts.to_vec());
        Bulkies::start(options, |_| None)
    };
    let at_start = start(&twice()).unwrap_err().to_string();
    let later = start(&[]).unwrap().set_hosts(twice()).unwrap_err();
    for error in [at_start, later.to_string()] {
        assert!(error.contains("found two for host 2"), "{error}");
    }
}
