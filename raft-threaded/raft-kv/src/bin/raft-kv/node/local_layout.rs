//! The layout of a `raft-kv local` cluster, kept in its folder: the number of nodes, and their ports.

use std::io::Write;
use std::path::{Path, PathBuf};

use raft_core::NodeId;
use raft_threaded::InitialMember;
use raft_threaded::os::private_files;
use serde::{Deserialize, Serialize};

use super::super::failure::{Failure, not_understood};
use super::local::Arguments;
use crate::args::counted;
use crate::args::environment::read_text;

/// The number of nodes and their ports. They are fixed once the cluster exists, because its configuration holds the
/// addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Layout {
    pub(super) nodes: u16,
    #[serde(default)]
    pub(super) spares: u16,
    pub(super) base_port: u16,
}

/// The maximum number of nodes, spares included: each adds one digit to the base port.
pub(super) const NODES_MAX: u16 = 9;
/// The highest base port, so that the ports above it are valid.
pub(super) const PORT_MAX: u16 = 65_000;
const LAYOUT_NAME: &str = "local.toml";

impl Layout {
    /// Returns the number of nodes, spares included.
    pub(super) const fn all(self) -> u16 {
        self.nodes + self.spares
    }

    fn is_right(self) -> bool {
        self.nodes >= 1 && self.all() <= NODES_MAX && self.base_port <= PORT_MAX
    }

    pub(super) const fn client_port(self, node: u16) -> u16 {
        self.base_port + node
    }

    pub(super) const fn peer_port(self, node: u16) -> u16 {
        self.base_port + 100 + node
    }

    pub(super) fn data(dir: &Path, node: u16) -> PathBuf {
        dir.join(format!("node-{node}"))
    }
}

pub(super) fn read_layout(dir: &Path) -> Result<Option<Layout>, Failure> {
    let file = dir.join(LAYOUT_NAME);
    let wrong = |what: String| Err(format!("{} {what}", file.display()).into());
    let expected = format!("expected 1 to {NODES_MAX} nodes");
    match read_text(&file).map(|text| toml::from_str::<Layout>(&text)) {
        Ok(Ok(layout)) if layout.is_right() => Ok(Some(layout)),
        Ok(Ok(layout)) => wrong(format!("is not right: {layout:?}, {expected}")),
        Ok(Err(error)) => wrong(format!("is not right: {error}")),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => wrong(format!("cannot be read: {error}")),
    }
}

/// Checks that the arguments do not contradict the layout of an existing folder.
pub(super) fn agree(arguments: &Arguments, layout: Layout) -> Result<Layout, Failure> {
    let dir = arguments.dir.display();
    let differs = |asked: Option<u16>, found| asked.is_some_and(|asked| asked != found);
    let (flag, found) = if differs(arguments.nodes, layout.nodes) {
        let nodes = counted(layout.nodes.into(), "node");
        ("--nodes", format!("of {nodes}"))
    } else if differs(arguments.spare, layout.spares) {
        let spares = counted(layout.spares.into(), "spare node");
        ("--spare", format!("with {spares}"))
    } else if differs(arguments.base_port, layout.base_port) {
        let port = layout.base_port;
        ("--base-port", format!("with base port {port}"))
    } else {
        return Ok(layout);
    };
    Err(format!("{dir} holds a cluster {found}; leave out {flag}, or give another --dir").into())
}

/// Returns the layout of a new folder, from the arguments.
pub(super) fn wanted(arguments: &Arguments) -> Result<Layout, Failure> {
    let layout = Layout {
        nodes: arguments.nodes.unwrap_or(3),
        spares: arguments.spare.unwrap_or(0),
        base_port: arguments.base_port.unwrap_or(7000),
    };
    if !layout.is_right() {
        return Err(not_understood(format!(
            "expected at most {NODES_MAX} nodes, spare ones included, found {}",
            layout.all()
        )));
    }
    Ok(layout)
}

/// Creates the data folders of a new cluster.
pub(super) fn make(dir: &Path, layout: Layout) -> Result<(), Failure> {
    let member = |node: u16| InitialMember {
        node: NodeId(node.into()),
        data: Layout::data(dir, node),
        address: format!("127.0.0.1:{}", layout.peer_port(node)),
    };
    let members: Vec<InitialMember> = (1..=layout.nodes).map(member).collect();
    // Node folders without a layout come from an interrupted first start, not from a complete cluster.
    if let Some(member) = members.iter().find(|member| member.data.exists()) {
        return Err(format!(
            "{} exists, but no {LAYOUT_NAME} beside it: not a folder of `raft-kv local`, or its \
             first start was cut short; give another --dir, or remove it if nothing in it is needed",
            member.data.display()
        )
        .into());
    }
    raft_threaded::init(&members)?;
    private_files::create(&dir.join(LAYOUT_NAME))?
        .write_all(toml::to_string(&layout)?.as_bytes())?;
    Ok(())
}
