//! The calls of clients: writes go through the log, and reads go to the local database.

use std::path::{Path, PathBuf};

use raft_threaded::AsyncClient;
use rusqlite::OptionalExtension;
use tonic::{Request, Response, Status};

use crate::proto::notes_server::Notes;
use crate::proto::{Id, Note};
use crate::store::{Store, reader};

pub struct Service {
    pub client: AsyncClient<Store>,
    pub file: PathBuf,
}

#[tonic::async_trait]
impl Notes for Service {
    async fn add(&self, request: Request<Note>) -> Result<Response<Id>, Status> {
        // The client retries across elections, and the note is still inserted only once.
        let id = self.client.propose(request.into_inner().text).await;
        // Not `unavailable`, which invites a retry: the note may have been stored.
        let id = id.map_err(|error| Status::unknown(error.to_string()))?;
        Ok(Response::new(Id { id }))
    }

    async fn get(&self, request: Request<Id>) -> Result<Response<Note>, Status> {
        // Afterwards, the database of this node contains every write that any node acknowledged.
        self.client.read_barrier().await.map_err(unavailable)?;
        let file = self.file.clone();
        let read = tokio::task::spawn_blocking(move || select(&file, request.get_ref().id));
        match read.await.map_err(unavailable)?.map_err(unavailable)? {
            Some(text) => Ok(Response::new(Note { text })),
            None => Err(Status::not_found("no such note")),
        }
    }
}

fn select(file: &Path, id: i64) -> rusqlite::Result<Option<String>> {
    let sql = "SELECT text FROM notes WHERE id = ?";
    let text = reader(file)?.query_row(sql, [id], |row| row.get(0));
    text.optional()
}

fn unavailable(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}
