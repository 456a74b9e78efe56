//! The command lines, metrics and fields of the hosts of the latest release work.

use std::collections::BTreeSet;

use raft_core::{GroupId, NodeId};

use super::hosts;
use super::lists::{check_shown, metrics_in_both_formats, paths};
use super::support::{Authority, eventually, free_port};

#[cfg(feature = "raft-hosts")]
#[test]
fn command_lines_of_the_released_raft_hosts_are_understood() {
    use super::command_lines::understands;
    use super::{breaks, lists};

    let lines = lists::read("host-command-lines");
    breaks::check("raft-hosts", lines.lines(), |line| {
        understands(env!("CARGO_BIN_EXE_raft-hosts"), line)
    });
}

#[test]
fn metrics_and_fields_of_the_released_hosts_are_shown() {
    let folder = tempfile::tempdir().unwrap();
    // Encrypted hosts also show their certificates.
    let authority = Authority::new(folder.path(), "ca");
    hosts::init(folder.path(), hosts::CLUSTER);
    let ports = [(); 2].map(|()| free_port());
    let [host, _other] = hosts::start(folder.path(), |node, options| {
        options.tls = Some(authority.certify(&options.data, &[&format!("raft-node-{node}")]));
        let port = ports[usize::from(node != NodeId(1))];
        options.metrics = Some(([127, 0, 0, 1], port).into());
    });
    let members = [NodeId(1), NodeId(2)];
    eventually("a group", || host.create(GroupId(1), &members).ok());
    // The free space is measured on another thread.
    let status = eventually("the free space", || {
        host.status().filter(|status| status.space.is_some())
    });

    let metrics = metrics_in_both_formats(ports[0]);
    check_shown("host-metric", "host-metrics", &metrics);

    let status = serde_json::to_value(status).unwrap();
    let group = serde_json::to_value(host.groups().next().unwrap()).unwrap();
    let fields = [paths("HostStatus ", &status), paths("GroupStatus ", &group)];
    let fields = BTreeSet::from_iter(fields.concat());
    check_shown("host-field", "host-fields", &fields);
}
