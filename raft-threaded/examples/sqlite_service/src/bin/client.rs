//! A client for the terminal. It answers each line `add TEXT` or `get ID` with one line.

mod proto {
    tonic::include_proto!("notes");
}

use proto::notes_client::NotesClient;
use proto::{Id, Note};
use tonic::transport::{Channel, Endpoint};

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).unwrap_or("127.0.0.1:7441".into());
    let channel = Endpoint::from_shared(format!("http://{address}"))?.connect_lazy();
    let mut notes = NotesClient::new(channel);
    for line in std::io::stdin().lines() {
        match call(&mut notes, &line?).await {
            Ok(answer) => println!("ok {answer}"),
            Err(status) => println!("{:?}: {}", status.code(), status.message()),
        }
    }
    Ok(())
}

async fn call(notes: &mut NotesClient<Channel>, line: &str) -> tonic::Result<String> {
    let usage = || tonic::Status::invalid_argument("expected `add TEXT` or `get ID`");
    match line.split_once(' ') {
        Some(("add", text)) => {
            let answer = notes.add(Note { text: text.into() }).await?;
            Ok(answer.into_inner().id.to_string())
        }
        Some(("get", id)) => {
            let id = id.parse().map_err(|_| usage())?;
            Ok(notes.get(Id { id }).await?.into_inner().text)
        }
        _ => Err(usage()),
    }
}
