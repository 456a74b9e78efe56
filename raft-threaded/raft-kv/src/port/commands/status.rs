//! The reply to `RAFT.STATUS`.

use raft_threaded::ServerStatus;
use serde::Serialize;

#[derive(Serialize)]
struct Status<T> {
    #[serde(flatten)]
    of_server: T,
    refuses_sessions: bool,
}

pub(super) fn json(status: &ServerStatus, refuses_sessions: bool) -> serde_json::Result<String> {
    serde_json::to_string(&Status {
        of_server: status.with_troubles(),
        refuses_sessions,
    })
}
