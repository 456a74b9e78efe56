//! The names before 0.1.2 work in every position, without warnings. Most checks are the compiler's.
//!
//! `.ci/compat/api` checks that each old name is a re-export of the new one.

#![deny(deprecated, ambiguous_glob_imports)]

// The second glob imports the name `raft_core`, too.
use raft_core::*;
use raft_sim::*;

#[test]
fn variants_can_be_imported_through_old_names() {
    use raft_sim::Order::*;
    use raft_sim::conformance::Part::*;

    let node = NodeId(1);
    let command: AdminCommand = Add { node };
    assert_eq!(command.to_string(), "add 1");
    assert!(conformance::Capability::ALL.contains(&Compaction));
}

#[test]
fn an_old_name_is_still_a_constructor() {
    let error: AdminCommandError = OrderError("nonsense".into());
    assert_eq!("nonsense".parse::<Order>(), Err(error));
}

#[test]
fn the_core_is_exported() {
    use raft_sim::raft_core::NodeId as Exported;

    assert_eq!(Exported(1), NodeId(1));
}
