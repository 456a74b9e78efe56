//! The loads that are compared.

/// Command of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Set,
    /// Linearizable.
    Get,
}

/// One load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) clients: u64,
    pub(crate) pipeline: u64,
}

/// Length of values, in bytes.
pub(crate) const VALUE_BYTES: u64 = 128;
/// Number of keys that are written.
pub(crate) const KEYS: u64 = 100_000;
/// Number of keys that are read: few enough to write all of them first.
pub(crate) const READ_KEYS: u64 = 1_000;

/// All loads, in the order in which they run.
pub(crate) const CASES: [Case; 6] = [
    Case {
        name: "SET, 1 client",
        kind: Kind::Set,
        clients: 1,
        pipeline: 1,
    },
    Case {
        name: "SET, 16 clients",
        kind: Kind::Set,
        clients: 16,
        pipeline: 1,
    },
    Case {
        name: "SET, 64 clients",
        kind: Kind::Set,
        clients: 64,
        pipeline: 1,
    },
    Case {
        name: "SET, 256 clients",
        kind: Kind::Set,
        clients: 256,
        pipeline: 1,
    },
    Case {
        name: "SET, 50 clients, 16 pipelined",
        kind: Kind::Set,
        clients: 50,
        pipeline: 16,
    },
    Case {
        name: "GET, 64 clients",
        kind: Kind::Get,
        clients: 64,
        pipeline: 1,
    },
];
