//! Clusters in which two programs have different types: the table of "Types that change" in `docs/upgrades.md`.

use raft_core::replica::{Applied, Described, Serde, Simple, SimpleMachine};
use raft_core::{ClusterId, GroupId, NodeId};
use raft_threaded::{Host, HostOptions, RemoteClient, init_host};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::mixed::{
    Added, KEY, Key, Program, SET, UNSET, Value, any_port, clients_work, compatible, halts,
    is_refused, mixed, only, waits_for_the_agreement,
};
use crate::support::{eventually, free_port};

macro_rules! data {
    ($($item:item)*) => { $(#[derive(Clone, Debug, Serialize, Deserialize)] $item)* };
}

data! {
    struct AlwaysWritten { key: u8, #[serde(default)] life: Option<u8> }
    struct Required { key: u8, life: u8 }
    struct Defaulted { key: u8, #[serde(default)] life: u8 }
    struct Retired { key: u8, #[expect(dead_code, reason = "it is only printed")] #[serde(default, skip_serializing)] life: u8 }
    struct Reordered { life: u8, key: u8 }
    struct Renamed { #[serde(rename = "key")] name: u8 }
    struct Aliased { #[serde(alias = "key")] name: u8 }
    struct Name { name: u8 }
    struct Flat<T> { id: u8, #[serde(flatten)] rest: T }
    #[serde(tag = "type")] enum Tagged<T> { Set(T) }
    #[serde(untagged)] enum Untagged<T> { Number(u8), Other(T) }
    enum Two { Add(u8), Sub(u8) }
    enum Inserted { Mul(u8), Sub(u8), Add(u8) }
    enum Appended { Add(u8), Sub(u8), Mul(u8) }
    enum Plus { #[serde(rename = "Add")] Plus(u8), Sub(u8) }
}

const REQUIRED: Required = Required { key: 7, life: 3 };

/// Regression: an upgraded server encoded the command of an old client again, with its own new field or name. All old
/// nodes halted at it.
#[test]
fn an_upgraded_server_replicates_the_bytes_of_an_old_client() {
    let unset = AlwaysWritten { key: 7, life: None };
    clients_work(&Described(KEY), &Described(unset));
    clients_work(&Described(KEY), &Described(Aliased { name: 7 }));
}

/// Regression: an upgraded server left out a field that it no longer writes, and old nodes needed it.
#[test]
fn an_upgraded_server_keeps_a_field_that_it_does_not_write() {
    let retired = Retired { key: 7, life: 3 };
    clients_work(&Described(REQUIRED), &Described(retired));
}

#[test]
fn an_upgraded_host_replicates_the_bytes_of_an_old_client() {
    fn start<C: Value>(
        folder: &std::path::Path,
        peers: &[(NodeId, String)],
        place: usize,
    ) -> Host<Program<C>> {
        let (node, address) = &peers[place];
        let data = folder.join(format!("host-{node}"));
        init_host(*node, ClusterId(7), &data).unwrap();
        let mut options = HostOptions::new(&data, address.parse().unwrap(), peers.to_vec());
        options.log.segment_bytes = 1 << 20;
        Host::start(options, |_| Some(Program::default())).unwrap()
    }
    let (folder, group) = (tempfile::tempdir().unwrap(), GroupId(1));
    let peers = [1, 2].map(|id| (NodeId(id), format!("127.0.0.1:{}", free_port())));
    let new = start::<Described<AlwaysWritten>>(folder.path(), &peers, 0);
    let old = start::<Described<Key>>(folder.path(), &peers, 1);
    new.create(group, &[NodeId(1), NodeId(2)]).unwrap();
    let mut options = only(new.serve_clients(any_port()).unwrap());
    options.group = Some(group);
    let remote = RemoteClient::<Program<Described<Key>>>::new(options).unwrap();
    let (new, old) = (new.client(group).unwrap(), old.client(group).unwrap());
    eventually("a new leader", || new.campaign().ok());
    remote.propose(&Described(KEY)).unwrap();
    eventually("an old leader", || old.campaign().ok());
    remote.propose(&Described(KEY)).unwrap();
    let seen = eventually("the state", || old.query(()).ok());
    assert_eq!(seen, vec![format!("{:?}", Described(KEY)); 2]);
}

#[test]
fn neither_wrapper_reads_the_commands_of_the_other() {
    halts::<Serde<Key>>(&Described(KEY), "`version_of`", &Described(KEY));
    halts::<Described<Key>>(&Serde(KEY), "removed", &Serde(KEY));
}

#[test]
fn described_types_with_attributes_of_serde_can_grow() {
    fn wrapped<T: Clone>(rest: T) -> Described<(Tagged<T>, Untagged<T>, Flat<T>)> {
        let (tagged, untagged) = (Tagged::Set(rest.clone()), Untagged::Other(rest.clone()));
        Described((tagged, untagged, Flat { id: 1, rest }))
    }
    compatible(&wrapped(KEY), &wrapped(UNSET));
}

#[test]
fn described_fields_and_variants_may_move() {
    let new = (Reordered { life: 3, key: 7 }, Inserted::Add(1));
    compatible(&Described((REQUIRED, Two::Add(1))), &Described(new));
}

#[test]
fn compact_fields_and_variants_that_move_change_their_meaning() {
    let misread = (Reordered { life: 7, key: 3 }, Inserted::Mul(1));
    compatible(&Serde((REQUIRED, Two::Add(1))), &Serde(misread));
}

#[test]
fn a_new_variant_waits_for_the_agreement() {
    waits_for_the_agreement::<Described<Two>, _>(&Described(Inserted::Mul(2)), |command| {
        matches!(command.0, Inserted::Mul(_)).into()
    });
    compatible(&Serde(Two::Sub(1)), &Serde(Appended::Sub(1)));
    waits_for_the_agreement::<Serde<Two>, _>(&Serde(Appended::Mul(2)), |command| {
        matches!(command.0, Appended::Mul(_)).into()
    });
}

#[test]
fn an_unknown_nested_variant_or_a_longer_tuple_halts_a_node() {
    // A leader refuses a variant of the command's own enum that a member lacks.
    let described = Described((KEY, Inserted::Mul(2)));
    let compact = Serde((KEY, Appended::Mul(2)));
    halts::<Described<(Key, Two)>>(&described, "`version_of`", &described);
    halts::<Serde<(Key, Two)>>(&compact, "`version_of`", &compact);
    let longer = Described((1_u8, 2_u8, 3_u8));
    halts::<Described<(u8, u8)>>(&longer, "`version_of`", &longer);
}

/// Regression: the error advised only `#[serde(default)]`, which does not help an old node.
#[test]
fn a_new_field_without_its_attributes_halts_a_node_that_names_them() {
    let unset = Described(AlwaysWritten { key: 7, life: None });
    halts::<Described<Key>>(&unset, "`skip_serializing_if`", &unset);
    let mended = Described(Defaulted { key: 7, life: 0 });
    halts::<Described<Required>>(&Described(KEY), "`#[serde(default)]`", &mended);
}

#[test]
fn a_compact_type_can_neither_get_nor_lose_a_field() {
    halts::<Serde<Key>>(&Serde(REQUIRED), "removed", &Serde(REQUIRED));
    halts::<Serde<Defaulted>>(&Serde(KEY), "`version_of`", &Serde(KEY));
}

#[test]
fn a_renamed_field_or_variant_keeps_its_name_in_the_data() {
    let new = (Renamed { name: 7 }, Plus::Plus(1));
    compatible(&Described((KEY, Two::Add(1))), &Described(new));
    let new = (Name { name: 7 }, Plus::Plus(1));
    compatible(&Serde((KEY, Two::Add(1))), &Serde(new));
}

#[test]
fn an_alias_does_not_help_old_nodes() {
    let aliased = Described(Aliased { name: 7 });
    halts::<Described<Key>>(&aliased, "renamed", &aliased);
}

#[test]
fn a_field_is_removed_in_two_releases() {
    let defaulted = |life| Described(Defaulted { key: 7, life });
    let retired = Described(Retired { key: 7, life: 0 });
    compatible(&Described(REQUIRED), &defaulted(3));
    compatible(&defaulted(0), &retired);
    halts::<Described<Required>>(&retired, "`#[serde(default)]`", &defaulted(0));
}

#[test]
fn an_unknown_field_is_an_error_in_a_query_and_ignored_in_a_reply() {
    /// Answers every query with its value.
    struct Constant<T>(T);

    impl<T: Serialize + DeserializeOwned + Clone> SimpleMachine for Constant<T> {
        type Command = ();
        type Query = T;
        type Reply = T;
        type Image = ();

        fn apply(&mut self, _: Applied<()>) -> T {
            self.0.clone()
        }
        fn query(&self, _: &T) -> T {
            self.0.clone()
        }
        fn image(&self) {}
        fn restore(&mut self, (): ()) {}
    }
    let (_network, old, new) = mixed(Simple(Constant(KEY)), Simple(Constant(SET)));
    new.lead();
    let client = RemoteClient::<Simple<Constant<Key>>>::new(only(new.port)).unwrap();
    assert_eq!(client.query(&Described(KEY)).unwrap().key, 7);
    assert_eq!(client.propose(&Described(())).unwrap().key, 7);
    let client = RemoteClient::<Simple<Constant<Added>>>::new(only(old.port)).unwrap();
    is_refused(client.query(&Described(SET)), "run the same version");
    assert_eq!(client.query(&Described(UNSET)).unwrap().life, None);
}
