//! Clusters and groups that are created from an existing state, and states that were not imported.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Barrier, Mutex};
use std::thread;
use std::time::Duration;

use raft_core::groups::GroupsError;
use raft_core::replica::{
    Applied, Durable, FirstSnapshotError, Image, ImageContext, ImageError, Serde, Sink, Source,
    StateMachine, read_exact,
};
use raft_core::{Bytes, ClusterId, EntryId, GroupId, Index, NodeId, RestoreError, Span, Term};
use raft_threaded::{
    AdminError, Force, Host, HostOptions, ImportError, ImportOptions, Imported, InitialMember,
    Joiner, MemberRole, Server, StartError, import, init, init_host, init_joiner, restore_backup,
};

use crate::support::{copy, elect, eventually, free_port, server_options};

const GROUP: GroupId = GroupId(4);

/// The sum and the position in a store.
type Store = Arc<Mutex<(u64, Durable)>>;

/// The ways in which the program's code fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fault {
    #[default]
    None,
    Fatal,
    ImagePanics,
    WriteFails,
    WritePanics,
    ShortImage,
    LongImage,
}

/// A sum, in memory or with a durable store.
#[derive(Clone, Default)]
struct Sum {
    sum: u64,
    store: Option<Store>,
    /// Whether it keeps the default of `holds_data`.
    hides_data: bool,
    fault: Fault,
    /// Runs in the middle of `Image::write`.
    during_write: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl Sum {
    fn in_memory(sum: u64) -> Self {
        Self {
            sum,
            ..Self::default()
        }
    }

    fn stored(sum: u64) -> Self {
        Self {
            store: Some(Arc::new(Mutex::new((sum, Durable::default())))),
            ..Self::in_memory(sum)
        }
    }

    /// Returns the machine of the next process, which has only the store.
    fn reopened(&self) -> Self {
        let store = self.store.as_ref();
        Self {
            sum: store.map_or(0, |store| store.lock().unwrap().0),
            ..self.clone()
        }
    }
}

impl Image for Sum {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        assert_ne!(self.fault, Fault::WritePanics, "planned panic");
        let bytes = self.sum.to_le_bytes();
        sink.write(&bytes[..4])?;
        self.during_write.iter().for_each(|call| call());
        match self.fault {
            Fault::WriteFails => Err(ImageError::Disk("a page is damaged".into())),
            Fault::ShortImage => Ok(()),
            Fault::LongImage => sink.write(&bytes),
            Fault::None | Fault::Fatal | Fault::ImagePanics | Fault::WritePanics => {
                sink.write(&bytes[4..])
            }
        }
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        ImageContext::of::<&str>(source)?;
        let mut bytes = [0; 8];
        read_exact(source, &mut bytes)?;
        Ok(Self::in_memory(u64::from_le_bytes(bytes)))
    }
}

impl StateMachine for Sum {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Self;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.sum += entry.command.0;
        self.sum
    }

    fn query(&self, (): &()) -> u64 {
        self.sum
    }

    fn image(&self) -> Self {
        assert_ne!(self.fault, Fault::ImagePanics, "planned panic");
        self.clone()
    }

    fn image_context(&self) -> Option<ImageContext> {
        Some(ImageContext::new("the folder of the store"))
    }

    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn restore(&mut self, image: Self) {
        self.sum = image.sum;
    }

    fn durable(&self) -> Option<Durable> {
        Some(self.store.as_ref()?.lock().unwrap().1.clone())
    }

    fn holds_data(&self) -> bool {
        self.sum > 0 && !self.hides_data
    }

    fn settle(&mut self, durable: &Durable) {
        if let Some(store) = &self.store {
            *store.lock().unwrap() = (self.sum, durable.clone());
        }
    }

    fn fatal_error(&self) -> Option<String> {
        (self.fault == Fault::Fatal).then(|| "the file is no database".into())
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

pub(crate) fn seat(folder: &Path, node: u64) -> InitialMember {
    InitialMember {
        node: NodeId(node),
        data: folder.join(node.to_string()),
        address: format!("127.0.0.1:{}", free_port()),
    }
}

fn import_at(seat: &InitialMember, machine: &Sum) -> Result<Imported, ImportError> {
    import_after(seat, machine, 0, 0)
}

fn import_after(
    seat: &InitialMember,
    machine: &Sum,
    index: u64,
    term: u64,
) -> Result<Imported, ImportError> {
    let mut options = ImportOptions::default();
    options.last_index = Index(index);
    options.last_term = Term(term);
    import(&seat.data, (seat.node, &seat.address), machine, &options)
}

fn start(seat: &InitialMember, machine: Sum) -> Result<Server<Sum>, StartError> {
    let mut options = server_options(&seat.data, seat.address.parse().unwrap());
    // A slow disk causes no unknown outcomes.
    options.node.request_timeout = Span::from_millis(60_000);
    Server::start(options, machine)
}

fn read(server: &Server<Sum>) -> u64 {
    eventually("an answer", || server.client().query(()).ok())
}

/// Starts an empty node, and attaches it as a learner.
fn join(leader: &Server<Sum>, seat: &InitialMember, machine: Sum) -> Server<Sum> {
    init_joiner(seat.node, &seat.data).unwrap();
    let server = start(seat, machine).unwrap();
    let joiner = Joiner {
        node: seat.node,
        address: seat.address.clone(),
        part: MemberRole::Learner,
    };
    leader.client().attach(vec![joiner]).unwrap();
    server
}

#[test]
fn an_imported_state_reaches_a_new_member_and_survives_a_restart() {
    for machine_with in [Sum::in_memory, Sum::stored] {
        let folder = tempfile::tempdir().unwrap();
        let [first, second] = [1, 2].map(|node| seat(folder.path(), node));
        let machine = machine_with(1_000);
        let imported = import_at(&first, &machine).unwrap();

        let server = start(&first, machine.clone()).unwrap();
        assert_eq!(read(&server), 1_000);
        assert_eq!(server.client().propose(Serde(1)), Ok(1_001));
        assert_eq!(read(&join(&server, &second, machine_with(0))), 1_001);
        drop(server);

        // A repeated import neither calls the machine nor loses a write.
        let unused = Sum {
            fault: Fault::ImagePanics,
            ..machine_with(5)
        };
        for seat in [&first, &second] {
            let again = import_at(seat, &unused);
            let is_known = matches!(again, Err(ImportError::Exists { cluster, .. }) if cluster == imported.cluster);
            assert!(is_known, "{again:?}");
        }
        assert_eq!(read(&start(&first, machine.reopened()).unwrap()), 1_001);
    }
}

#[test]
fn indexes_and_terms_continue_above_the_highest_that_are_allowed() {
    const MAX: u64 = 1 << 60;
    let folder = tempfile::tempdir().unwrap();
    let [first, second, third] = [1, 2, 3].map(|node| seat(folder.path(), node));
    let machine = Sum::stored(7);
    for (index, term, expected) in [(MAX + 1, 0, "last index"), (0, u64::MAX, "last term")] {
        let refused = import_after(&first, &machine, index, term).unwrap_err();
        assert!(refused.to_string().contains(expected), "{refused}");
    }

    let Imported { last, .. } = import_after(&first, &machine, MAX, MAX).unwrap();
    assert_eq!((last.index, last.term), (Index(MAX + 1), Term(MAX + 1)));
    let server = start(&first, machine).unwrap();
    assert_eq!(read(&server), 7);
    let agreed = server.client().agree_version(0).unwrap();
    assert!(agreed.index > last.index && agreed.term > last.term);

    // Sessions, new members and backups work with such numbers.
    let joined = join(&server, &second, Sum::stored(0));
    assert_eq!(read(&joined), 7);
    let client = joined.client().with_timeout(Duration::from_secs(60));
    assert_eq!(client.propose(Serde(1)), Ok(8));
    let backup = folder.path().join("backup");
    server.client().backup(&backup).unwrap();
    restore_backup(&backup, (third.node, &third.address), &third.data).unwrap();
    assert_eq!(read(&start(&third, Sum::default()).unwrap()), 8);
}

/// The store would otherwise be ahead of the new log, and the start would advise erasing it.
#[test]
fn a_store_with_a_position_of_its_own_is_imported_above_it() {
    let folder = tempfile::tempdir().unwrap();
    let seat = seat(folder.path(), 1);
    let machine = Sum::stored(7);
    machine.store.as_ref().unwrap().lock().unwrap().1.applied = EntryId {
        term: Term(3),
        index: Index(500),
    };
    assert_eq!(import_at(&seat, &machine).unwrap().last.index, Index(501));
    assert_eq!(read(&start(&seat, machine).unwrap()), 7);
}

/// Checks that a folder has only the mark of an import, and then gives that import up.
#[track_caller]
fn check_marked(seat: &InitialMember) {
    let refused = raft_threaded::init_if_empty(seat.node, &seat.data).unwrap_err();
    assert!(refused.to_string().contains("unfinished import"));
    fs::remove_dir(seat.data.join("unfinished-import")).unwrap();
    fs::remove_dir(&seat.data).unwrap();
}

#[test]
fn a_failed_import_names_the_cause_leaves_a_mark_and_can_be_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let seat = seat(folder.path(), 1);
    for (fault, expected) in [
        (Fault::Fatal, "the file is no database"),
        (Fault::ImagePanics, "`StateMachine::image` panicked"),
        (Fault::WritePanics, "`Image::write` panicked"),
        (Fault::WriteFails, "a page is damaged"),
        (Fault::ShortImage, "cannot read back"),
        (Fault::LongImage, "bytes are left over"),
    ] {
        let machine = Sum {
            fault,
            ..Sum::stored(7)
        };
        let error = import_at(&seat, &machine).unwrap_err();
        assert!(error.to_string().contains(expected), "{fault:?}: {error}");
        check_marked(&seat);
    }
    for address in ["::1:2", "0.0.0.0:7101", "127.0.0.1:0"] {
        let refused = InitialMember {
            address: address.to_string(),
            ..seat.clone()
        };
        import_at(&refused, &Sum::in_memory(7)).unwrap_err();
        check_marked(&seat);
    }
    import_at(&seat, &Sum::in_memory(7)).unwrap();
    assert_eq!(read(&start(&seat, Sum::default()).unwrap()), 7);
}

/// The program kept its database in the folder of a node that had been started too early. The error
/// said that the folder held no data and could be deleted.
#[test]
fn a_refused_import_does_not_call_the_files_of_the_program_dispensable() {
    let folder = tempfile::tempdir().unwrap();
    let joiner = seat(folder.path(), 1);
    init_joiner(joiner.node, &joiner.data).unwrap();
    fs::write(joiner.data.join("notes.db"), "the only copy").unwrap();
    drop(start(&joiner, Sum::default()).unwrap());
    let refused = import_at(&joiner, &Sum::in_memory(7));
    let told = refused.unwrap_err().to_string();
    assert!(told.contains("unless your program keeps files"), "{told}");
}

#[test]
fn an_import_refuses_a_folder_with_other_contents_and_leaves_them() {
    let folder = tempfile::tempdir().unwrap();
    let [joiner, notes] = [1, 2].map(|node| seat(folder.path(), node));
    let identity = init_joiner(joiner.node, &joiner.data).unwrap();
    let refused = import_at(&joiner, &Sum::in_memory(7));
    assert!(matches!(refused, Err(ImportError::Joiner { .. })));
    assert_eq!(raft_threaded::identity_of(&joiner.data).unwrap(), identity);

    fs::create_dir(&notes.data).unwrap();
    fs::write(notes.data.join("notes"), "mine").unwrap();
    let refused = import_at(&notes, &Sum::in_memory(7));
    assert!(matches!(
        refused,
        Err(ImportError::Folder(StartError::NotEmpty { .. }))
    ));
    assert_eq!(fs::read_dir(&notes.data).unwrap().count(), 1);
}

/// An empty node in that folder could create an empty cluster.
#[test]
fn after_a_crash_during_an_import_the_folder_accepts_only_another_import() {
    let folder = tempfile::tempdir().unwrap();
    let [running, crashed] = [1, 2].map(|node| seat(folder.path(), node));
    let (from, to) = (running.data.clone(), crashed.data.clone());
    let machine = Sum {
        during_write: Some(Arc::new(move || copy(&from, &to))),
        ..Sum::in_memory(7)
    };
    import_at(&running, &machine).unwrap();

    // An attempt that fails does not remove the mark.
    let damaged = Sum {
        fault: Fault::ShortImage,
        ..Sum::in_memory(8)
    };
    let failed = import_at(&crashed, &damaged);
    assert!(matches!(
        failed,
        Err(ImportError::Snapshot(FirstSnapshotError::ReadBack(_)))
    ));
    for refused in [
        start(&crashed, Sum::default()).map(drop),
        init_joiner(crashed.node, &crashed.data).map(drop),
        init(std::slice::from_ref(&crashed)).map(drop),
    ] {
        let said = refused.unwrap_err().to_string();
        assert!(said.contains("call `import` again"), "{said}");
    }
    import_at(&crashed, &Sum::in_memory(8)).unwrap();
    assert_eq!(read(&start(&crashed, Sum::default()).unwrap()), 8);
}

/// A store with data on one of three initial members gave linearizable reads of 1001, 1 and 1.
#[test]
fn a_node_does_not_start_with_data_that_was_not_imported() {
    let folder = tempfile::tempdir().unwrap();
    let [member, joiner] = [1, 2].map(|node| seat(folder.path(), node));
    init(std::slice::from_ref(&member)).unwrap();
    init_joiner(joiner.node, &joiner.data).unwrap();
    for seat in [&member, &joiner] {
        for machine in [Sum::stored(1_000), Sum::in_memory(1_000)] {
            let error = start(seat, machine).map(drop).unwrap_err();
            let said = error.to_string();
            assert!(
                said.contains("`import`") && !said.contains("erase"),
                "{said}"
            );
            assert!(matches!(
                error,
                StartError::Restore(RestoreError::StateMachine { .. })
            ));
        }
    }

    // Data that came from the log needs no snapshot.
    let machine = Sum::stored(0);
    let server = start(&member, machine.clone()).unwrap();
    assert_eq!(read(&server), 0);
    server.client().propose(Serde(1)).unwrap();
    drop(server);
    assert_eq!(read(&start(&member, machine.reopened()).unwrap()), 1);
}

#[test]
fn a_store_with_data_that_was_not_imported_is_found_and_left_as_it_is() {
    let folder = tempfile::tempdir().unwrap();
    let seats = [1, 2, 3].map(|node| seat(folder.path(), node));
    init(&seats).unwrap();
    let seeded = Sum {
        hides_data: true,
        ..Sum::stored(1_000)
    };
    let machines = [seeded.clone(), Sum::stored(0), Sum::stored(0)];
    let servers = seats.iter().zip(machines);
    let servers: Vec<_> = servers
        .map(|(seat, machine)| start(seat, machine).unwrap())
        .collect();
    elect(&servers[1]);

    assert_eq!(servers[1].client().propose(Serde(1)), Ok(1));

    eventually("the halt", || {
        servers[0].client().campaign().ok();
        servers[0].client().query_stale(()).err()
    });
    servers[0].client().query(()).unwrap_err();
    assert_eq!(seeded.reopened().sum, 1_000);
}

/// Creates the folder of a host that knows no others.
fn host_options(folder: &Path) -> HostOptions {
    let seat = seat(folder, 1);
    init_host(seat.node, ClusterId(1), &seat.data).unwrap();
    let listen = seat.address.parse().unwrap();
    let mut options = HostOptions::new(seat.data, listen, [(seat.node, seat.address)]);
    options.log.segment_bytes = 1 << 20;
    options
}

#[test]
fn a_host_imports_a_group_and_creates_none_beside_existing_data() {
    let folder = tempfile::tempdir().unwrap();
    let options = host_options(folder.path());
    let machine = Sum::stored(1_000);
    let start = || {
        let machine = machine.clone();
        Host::start(options.clone(), move |_| Some(machine.reopened())).unwrap()
    };
    let read =
        |host: &Host<Sum>| eventually("an answer", || host.client(GROUP).ok()?.query(()).ok());
    let host = start();
    host.create(GROUP, &[NodeId(1)]).unwrap_err();

    let damaged = Sum {
        fault: Fault::ShortImage,
        ..machine.clone()
    };
    let failed = host.import(GROUP, damaged, &ImportOptions::default());
    let said = failed.unwrap_err().to_string();
    assert!(said.contains("cannot read back"), "{said}");

    let import = |host: &Host<Sum>| host.import(GROUP, machine.clone(), &ImportOptions::default());
    import(&host).unwrap();
    assert_eq!(read(&host), 1_000);
    assert_eq!(host.client(GROUP).unwrap().propose(Serde(1)), Ok(1_001));
    drop(host);

    let host = start();
    let occupied = AdminError::Group(GroupsError::Occupied(GROUP));
    assert_eq!(import(&host), Err(occupied));
    assert_eq!(read(&host), 1_001);
}

/// The host deleted the new group, and called `on_deleted`. The program then erased the store that
/// was to be imported, so no copy of the data was left.
#[test]
fn a_host_that_is_closed_during_an_import_leaves_the_store_of_the_machine() {
    let folder = tempfile::tempdir().unwrap();
    let mut options = host_options(folder.path());
    let machine = Sum::stored(1_000);
    let store = machine.store.clone().unwrap();
    options.on_deleted(move |_| *store.lock().unwrap() = Default::default());
    let stored = machine.clone();
    let host = Host::start(options, move |_| Some(stored.reopened())).unwrap();

    let steps = Arc::new(Barrier::new(2));
    let in_write = Arc::clone(&steps);
    let slow = Sum {
        during_write: Some(Arc::new(move || {
            in_write.wait();
            in_write.wait();
        })),
        ..machine.clone()
    };
    let failed = thread::scope(|scope| {
        let import = scope.spawn(|| host.import(GROUP, slow, &ImportOptions::default()));
        steps.wait();
        host.set_closed(true).unwrap();
        steps.wait();
        import.join().unwrap()
    });
    assert_eq!(failed, Err(GroupsError::Closed(NodeId(1)).into()));
    assert_eq!(machine.reopened().sum, 1_000);

    host.set_closed(false).unwrap();
    host.import(GROUP, machine.reopened(), &ImportOptions::default())
        .unwrap();
    let sum = eventually("an answer", || host.client(GROUP).ok()?.query(()).ok());
    assert_eq!(sum, 1_000);
    host.delete(GROUP, Force::Yes).unwrap();
    assert_eq!(machine.reopened().sum, 0);
}
