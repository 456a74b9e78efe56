//! Client sessions as replicated state: their ids, their table and its encoding in a snapshot.
//!
//! Read first: `table.rs`. The requests that change the table are in `replica/requests/sessions.rs`.

pub(crate) mod client;
pub(crate) mod encoding;
pub(crate) mod table;
