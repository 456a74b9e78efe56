//! The names before 0.1.2 work in every position, without warnings. Most checks are the compiler's.
//!
//! `.ci/compat/api` checks that each old name is a re-export of the new one.

#![allow(unused_qualifications, reason = "the paths are under test")]
#![deny(deprecated, ambiguous_glob_imports)]

use raft_core::{Bytes, NodeId};
use raft_threaded::conformance::{Ground, Journal, TestEnvironment};
use raft_threaded::{Alone, Courier, InitialMember, Seat, Server, SoloOutcome, StartError};

struct Unconnected;

impl Courier for Unconnected {
    fn send(&mut self, _: &str, _: Bytes) {}
}

impl Ground for Unconnected {
    fn start(&mut self, _: NodeId) -> Result<Server<Journal>, StartError> {
        unreachable!("no test starts a server");
    }

    fn address(&self, node: NodeId) -> String {
        node.to_string()
    }
}

#[test]
fn an_implementation_of_an_old_trait_is_one_of_the_new_trait() {
    let old: &mut dyn raft_threaded::custom_transport::Courier = &mut Unconnected;
    let new: &mut dyn raft_threaded::Transport = old;
    new.send("nowhere", Bytes::new());
    assert_eq!(TestEnvironment::address(&Unconnected, NodeId(1)), "1");
}

#[test]
fn old_names_build_and_match_structs() {
    let member: InitialMember = Seat {
        node: NodeId(1),
        data: "data".into(),
        address: "db1:7100".into(),
    };
    assert!(matches!(
        member,
        Seat {
            node: NodeId(1),
            ..
        }
    ));
    assert!(matches!(
        SoloOutcome {
            committed: 1,
            last: 2
        },
        Alone { last: 2, .. }
    ));
}

#[test]
fn variants_can_be_imported_through_old_names() {
    use raft_core::groups::Obstacle::*;
    use raft_core::remote::Order::Status;
    use raft_core::replica::Trouble::DiskFull;
    use raft_threaded::Part::*;
    use raft_threaded::Trouble::WrongState;

    assert_eq!(
        InvalidHosts,
        raft_core::groups::ProcedureError::InvalidHosts
    );
    assert_eq!(Status, raft_core::remote::AdminRequest::Status);
    assert_eq!(DiskFull, raft_core::replica::HealthIssue::DiskFull);
    assert_eq!(Voter, raft_threaded::MemberRole::Voter);
    assert_eq!(WrongState, raft_threaded::HealthIssue::WrongState);
}

#[test]
fn glob_imports_bring_old_names_and_leave_those_of_the_application_alone() {
    // The second glob imports the name `raft_core`, too.
    use raft_core::*;
    use raft_threaded::*;

    struct Transport(Term);

    assert_eq!(Transport(Term(1)).0, Term(1));
    assert_eq!(Part::Voter, MemberRole::Voter);
}

#[test]
fn the_core_is_exported() {
    let node: NodeId = raft_threaded::raft_core::NodeId(1);
    assert_eq!(node, NodeId(1));
}
