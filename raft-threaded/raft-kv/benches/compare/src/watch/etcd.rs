//! Writers and subscribers of etcd, over gRPC.

use etcd_client::{Client, KvClient, WatchOptions, WatchResponse, WatchStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::load::{Connect, Subscriber, Writer};
use super::order::Event;
use crate::Failure;

const ENDED: &str = "etcd ended a watch";

/// The gRPC streams of the subscribers on one connection. etcd buffers and batches events for each stream, so either way
/// can be faster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Streams {
    /// One stream for all, as in etcd's client for Go.
    Shared,
    /// One stream for each.
    Separate,
}

pub(super) struct Watcher {
    source: Source,
    /// The latest response, and the number of its events that were returned.
    response: Option<WatchResponse>,
    returned: usize,
}

enum Source {
    Stream(Box<WatchStream>),
    /// The responses that [`dispatch`] takes from a shared stream.
    Channel(UnboundedReceiver<Result<WatchResponse, Failure>>),
}

impl Connect for Streams {
    type Writer = KvClient;
    type Subscriber = Watcher;

    async fn writer(&self, port: u16) -> Result<KvClient, Failure> {
        Ok(connect(port).await?.kv_client())
    }

    async fn subscribers(
        &self,
        port: u16,
        prefix: &str,
        count: usize,
    ) -> Result<Vec<Watcher>, Failure> {
        let mut client = connect(port).await?;
        // Without a start revision, a watcher is synced from the beginning, which is etcd's fast path.
        let options = || Some(WatchOptions::new().with_prefix());
        let mut sources = Vec::new();
        // A single subscriber has nothing to share, and needs no task between it and its stream.
        if *self == Self::Separate || count == 1 {
            for _ in 0..count {
                let mut stream = client.watch(prefix, options()).await?;
                created(&mut stream, 0).await?;
                sources.push(Source::Stream(Box::new(stream)));
            }
        } else {
            let mut stream = client.watch(prefix, options()).await?;
            let mut senders = Vec::new();
            for id in 0..count {
                if id > 0 {
                    stream.watch(prefix, options()).await?;
                }
                created(&mut stream, id).await?;
                let (sender, receiver) = unbounded_channel();
                senders.push(sender);
                sources.push(Source::Channel(receiver));
            }
            tokio::spawn(dispatch(stream, senders));
        }
        let watchers = sources.into_iter().map(|source| Watcher {
            source,
            response: None,
            returned: 0,
        });
        Ok(watchers.collect())
    }
}

impl Writer for KvClient {
    async fn put(&mut self, (key, value): (String, String)) -> Result<(), Failure> {
        Self::put(self, key, value, None).await?;
        Ok(())
    }

    async fn get(&mut self, key: String) -> Result<Option<usize>, Failure> {
        let found = Self::get(self, key, None).await?;
        Ok(found.kvs().first().map(|pair| pair.value().len()))
    }
}

impl Subscriber for Watcher {
    async fn next(&mut self) -> Result<Event, Failure> {
        loop {
            let events = self.response.as_ref().map(WatchResponse::events);
            if let Some(event) = events.and_then(|events| events.get(self.returned)) {
                self.returned += 1;
                let pair = event.kv().ok_or("etcd sent an event without a key")?;
                return Event::read(pair.mod_revision().try_into()?, pair.key(), pair.value());
            }
            let response = match &mut self.source {
                Source::Stream(stream) => message(stream).await?,
                Source::Channel(channel) => channel.recv().await.ok_or(ENDED)??,
            };
            (self.response, self.returned) = (Some(response), 0);
        }
    }
}

async fn connect(port: u16) -> Result<Client, Failure> {
    Ok(Client::connect([format!("127.0.0.1:{port}")], None).await?)
}

async fn message(stream: &mut WatchStream) -> Result<WatchResponse, Failure> {
    let response = stream.message().await?.ok_or(ENDED)?;
    if response.canceled() {
        return Err(format!("{ENDED}: {}", response.cancel_reason()).into());
    }
    Ok(response)
}

/// Waits until etcd confirms a watcher. It numbers those of a stream from 0.
async fn created(stream: &mut WatchStream, id: usize) -> Result<(), Failure> {
    let response = message(stream).await?;
    if !response.created() || usize::try_from(response.watch_id()) != Ok(id) {
        return Err(format!("expected the creation of watcher {id}, found {response:?}").into());
    }
    Ok(())
}

/// Passes each response of a shared stream to its subscriber, and an error to the first one.
async fn dispatch(
    mut stream: WatchStream,
    senders: Vec<UnboundedSender<Result<WatchResponse, Failure>>>,
) {
    let error = loop {
        let response = match message(&mut stream).await {
            Ok(response) => response,
            Err(error) => break error,
        };
        let id = response.watch_id();
        let Some(sender) = usize::try_from(id).ok().and_then(|id| senders.get(id)) else {
            break format!("etcd sent events for the unknown watcher {id}").into();
        };
        // The subscriber may have ended.
        let _ = sender.send(Ok(response));
    };
    let _ = senders[0].send(Err(error));
}
