//! Two guests pay their invoices, while an accountant follows the payments.

use raft_core::Span;
use raft_core::replica::{Filter, Serde};
use raft_sim::client::{Environment, RemoteClient};

use super::{Bug, Hotel, Order, Question, Reception, uses};

const INVOICES: u64 = 4;
const GUESTS: u64 = 2;

/// The notes of a guest, which survive a crash.
struct Notebook {
    paid: u64,
    invoice: u64,
}

pub(crate) fn checkout(environment: &Environment, bug: Option<Bug>) -> Result<(), String> {
    checkout_at(environment, Reception::new(uses::EVENTS, bug))
}

pub(crate) fn checkout_at(environment: &Environment, kind: Reception) -> Result<(), String> {
    let timeout = Span::from_millis(30_000 * kind.scale);
    let cluster = environment.remote_cluster_of(kind);
    let guests = Vec::from_iter((1..=GUESTS).map(|guest| {
        let mut notebook = Notebook {
            paid: 0,
            invoice: 100 * guest,
        };
        cluster.spawn_client(async move |client| {
            pay(&client.with_timeout(timeout), &mut notebook, kind).await
        })
    }));
    let own = environment.clone();
    let accountant = cluster.spawn_client(async move |client| {
        own.delay(Span::from_millis(own.draw(|draw| draw.below(10))))
            .await;
        count_payments(&client.with_timeout(timeout), kind).await
    });
    let manager = cluster.client().with_timeout(timeout);
    environment.block_on(async {
        for guest in guests {
            guest.await;
        }
        let ask = if kind.has(Bug::TrustsStaleRead) {
            RemoteClient::query_stale
        } else {
            RemoteClient::query
        };
        if let Ok(found) = ask(&manager, &Question::Payments).await
            && found != GUESTS * INVOICES
        {
            return Err(format!(
                "the manager finds {found} payments, expected {}",
                GUESTS * INVOICES
            ));
        }
        accountant.await;
        Ok(())
    })
}

async fn pay(
    client: &RemoteClient<Hotel>,
    notebook: &mut Notebook,
    kind: Reception,
) -> Result<(), String> {
    notebook.invoice += u64::from(kind.has(Bug::PaysAgainAfterCrash));
    while notebook.paid < INVOICES {
        let is_paid = client
            .propose(&Serde(Order::Pay(notebook.invoice)))
            .await
            .is_ok();
        notebook.paid += u64::from(is_paid);
        notebook.invoice += u64::from(is_paid || kind.has(Bug::PaysAgainInDoubt));
    }
    Ok(())
}

/// Reads the number of payments, and keeps it up to date by their events.
async fn count_payments(client: &RemoteClient<Hotel>, kind: Reception) -> Result<(), String> {
    loop {
        let Ok((mut count, mut after)) = client.query_with_position(&Question::Payments).await
        else {
            continue;
        };
        if kind.has(Bug::WatchesFromLater) {
            after = client.position().await.unwrap_or(after);
        }
        // After a gap, the state is read again.
        while count < GUESTS * INVOICES
            && let Ok(Ok(batch)) = client.events(after, Filter::key("paid")).await
        {
            count += batch.events.len() as u64;
            after = batch.end;
            if batch.events.is_empty()
                && let Ok((found, position)) = client.query_with_position(&Question::Payments).await
                && position <= after
                && found != count
            {
                return Err(format!(
                    "the accountant has counted {count} payments of {found}"
                ));
            }
        }
        if count >= GUESTS * INVOICES {
            return Ok(());
        }
    }
}
