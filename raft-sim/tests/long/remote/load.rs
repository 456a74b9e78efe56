//! Three remote clients that make all kinds of calls, alone and in bursts. The simulator checks the results.

use std::collections::BTreeMap;

use raft_core::replica::{
    Applied, Batch, Filter, Outbox, Position, Serde, StateMachine, WatchRefusal, decode_reply,
    encode_reply,
};
use raft_core::{Bytes, GroupId, NodeId, Span};
use raft_sim::client::{Environment, Pending, RemoteClient};

const GROUPS: u64 = 3;
const KEYS: u64 = 3;

/// Counts the commands for each key, and emits each count.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) counts: BTreeMap<u64, u64>,
    outbox: Outbox,
}

impl StateMachine for Counters {
    type Command = Serde<u64>;
    type Query = u64;
    type Reply = u64;
    type Image = Serde<BTreeMap<u64, u64>>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        let count = self.counts.entry(entry.command.0).or_default();
        *count += 1;
        self.outbox
            .emit(entry.command.0.to_string(), &Serde(*count));
        *count
    }

    fn query(&self, key: &u64) -> u64 {
        self.counts.get(key).copied().unwrap_or(0)
    }

    fn image(&self) -> Self::Image {
        Serde(self.counts.clone())
    }

    fn restore(&mut self, image: Self::Image) {
        self.counts = image.0;
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.outbox)
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Some(encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        decode_reply(bytes)
    }
}

/// The call for which a subscriber waits.
enum Subscription {
    Reading(Pending<Counters, (u64, Position)>),
    Polling(Position, Pending<Counters, Result<Batch, WatchRefusal>>),
}

impl Subscription {
    /// Makes the next call if the last one has ended. After a gap, that reads the state again.
    fn advance(self, client: &RemoteClient<Counters>) -> Self {
        let after = match self {
            Self::Reading(read) if read.is_done() => read.wait().ok().map(|(_, position)| position),
            Self::Polling(after, poll) if poll.is_done() => poll
                .wait()
                .map_or(Some(after), |batch| Some(batch.ok()?.end)),
            Self::Reading(_) | Self::Polling(..) => return self,
        };
        match after {
            Some(after) => Self::Polling(after, client.events(after, Filter::key("0"))),
            None => Self::Reading(client.query_with_position(&0)),
        }
    }
}

/// Uses servers in half of the runs, and hosts in the others.
pub(crate) fn mixed_load(environment: &Environment) -> Result<(), String> {
    let below = |bound| environment.draw(|draw| draw.below(bound));
    let groups = if below(2) == 0 { 1 } else { GROUPS };
    let mut cluster = match groups {
        1 => environment.remote_cluster(Counters::default),
        _ => environment.remote_hosts(groups, Counters::default),
    };
    if below(2) == 0 {
        cluster = cluster.replaceable().following_recovery();
    } else if below(2) == 0 {
        cluster = cluster.replaceable();
    }
    let clients = [(); 3].map(|()| cluster.client());
    let mut subscriptions = Vec::from_iter(
        clients
            .iter()
            .map(|client| Subscription::Reading(client.query_with_position(&0))),
    );
    for _ in 0..40 {
        let client = environment.draw(|draw| draw.pick(&clients.each_ref()));
        let timeout = environment.draw(|draw| draw.pick(&[300, 3_000, 30_000, 30_000, 30_000]));
        let client = client
            .group(GroupId(below(groups)))
            .with_timeout(Span::from_millis(timeout));
        match below(16) {
            0..=4 => drop(client.propose(&Serde(below(KEYS)))),
            5..=7 => drop(client.query(&below(KEYS))),
            8 | 9 => drop(client.query_stale(&below(KEYS))),
            10 => drop(client.position()),
            11..=13 => drop(client.backup(NodeId(1 + below(3)))),
            14 => (0..below(30)).for_each(|_| drop(client.propose(&Serde(below(KEYS))))),
            _ => (0..below(50)).for_each(|_| drop(client.query(&below(KEYS)))),
        }
        environment.sleep(Span::from_millis(
            environment.draw(|draw| draw.pick(&[1, 20, 20, 500, 3_000])),
        ));
        let advance = |(subscription, client): (Subscription, _)| {
            if below(2) == 0 {
                subscription.advance(client)
            } else {
                subscription
            }
        };
        subscriptions = subscriptions
            .into_iter()
            .zip(&clients)
            .map(advance)
            .collect();
    }
    clients.into_iter().take(1).for_each(RemoteClient::close);
    environment.settle();
    Ok(())
}
