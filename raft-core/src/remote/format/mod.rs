//! The messages between a client and the port of a server or host: format "client 1.6".
//!
//! Both directions are streams of frames: the length of the body and its CRC-32 (`u32` each), then the body. All
//! numbers are little-endian.
//!
//! | body | fields |
//! | --- | --- |
//! | hello, the client's first | magic `raft-cli`, major and minor version (`u16` each), length of the password (`u16`), password; at a host, the group |
//! | question, optional before the hello | a hello without a password, the optional group, 1 (`u8`) |
//! | answer to it | magic, major and minor version, 1, the cluster of the server or of the hosts (`u128`) |
//! | welcome, the server's first | magic, major and minor version, 0, longest request (`u64`), most requests without an answer (`u32`); as values of [`calls`]: the node's id, its roster, the group of the hello, the most bytes of requests without an answer, and at a host the cluster of hosts |
//! | refusal, instead of it or before the end | magic, major and minor version, code of the failure (`u8`), text in UTF-8 |
//! | request | id (`u64`), kind (`u8`), fields |
//! | answer, in any order | id of the request, kind (`u8`), fields |
//!
//! | request | kind | fields |
//! | --- | --- | --- |
//! | begin a session | 0 | |
//! | command | 1 | session as term and index, sequence, lowest sequence without a reply (`u64` each), encoded command |
//! | query | 2 | consistency (`u8`): 0 linearizable, 1 with a lease; encoded query |
//! | end a session | 3 | term and index (`u64` each); the answer is an empty reply |
//! | call | 4 | see [`calls`] |
//! | withdraw the request with this id | 5 | nanoseconds for which the port must have had it (`u64`) |
//! | request to a group | 6 | group (`u64`), its cluster or 0 (`u128`); kind from 0 to 4, and its fields |
//!
//! | answer | kind | fields |
//! | --- | --- | --- |
//! | reply | 0 | encoded reply |
//! | new session | 1 | term and index (`u64` each) |
//! | failure | 2 to 7, see `messages::failure` | text in UTF-8 |
//! | the group belongs to another cluster | 8 | |
//! | result of a withdrawal | 9 | 0 released, 1 executing, 2 delayed (`u8`); the request still gets its own answer |
//!
//! The group is an optional value of [`calls`]. A connection to a host serves all groups: each request names its group, and the
//! limits apply to each group. A request that names none is for the group of the hello.
//!
//! The id 0 belongs to no request. A client withdraws it to learn whether a port is alive, and a port that cannot read on answers
//! it unasked, with an empty reply. A host also sends the client ports of all hosts with this id, after its welcome and whenever
//! they change: a reply whose value is the list of their ids and addresses. A second value may follow: the number of hosts that it
//! reaches, the ids of those that it does not, and the ids of those whose ports it has not learned yet.
//!
//! A client that knows its cluster asks first, so that no other one gets its password. A server of
//! 1.5 takes the question for a hello. The client then connects again, and does not ask.
//!
//! Another major version is refused, and so is a minor version below 5. In a later one, a hello or welcome may be longer, and there
//! may be more kinds of requests and answers. A server ignores the rest of a longer hello, and refuses a request of an unknown kind
//! without ending the connection.
//!
//! Invariant: before a client has sent the password, it learns nothing but the version and the
//! cluster, and can make the server store no more than a hello.

pub(super) mod calls;
#[cfg(any(test, feature = "test-hooks"))]
pub(super) mod check;
pub(super) mod frame;
pub(super) mod intake;
pub(super) mod messages;
pub(super) mod reason;
pub(super) mod send_buffer;
#[cfg(test)]
mod tests;
pub(super) mod wrong_protocol;
