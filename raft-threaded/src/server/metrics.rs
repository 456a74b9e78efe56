//! The metrics and health checks of a server.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use prometheus_client::registry::Registry;
use raft_core::replica::StateMachine;

use super::Server;
use crate::client::Client;
use crate::error::{ClientError, StartError};
use crate::metrics::prometheus::Metrics;
use crate::metrics::readiness::Reads;
use crate::metrics::{register, serve};
use crate::ports::Ports;
use crate::runtime::group::SendMachine;

impl<S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static> Server<S> {
    /// Adds the [metrics](crate::guide::monitoring) of this server to a registry of your program,
    /// with the prefix `raft`. Each scrape waits for a turn of the server, and gets no metrics once
    /// that has stopped.
    pub fn register_metrics(&self, registry: &mut Registry) {
        let client = self.client();
        register(registry, move || client.status().map(Metrics));
    }
}

/// Opens the port for metrics, which asks the client once the start has provided it.
pub(super) fn open_port<S: SendMachine>(
    ports: &Ports,
    address: SocketAddr,
    client: &Arc<OnceLock<Client<S>>>,
) -> Result<(), StartError> {
    let reader = Arc::clone(client);
    let read = move || {
        let client = reader.get().ok_or(ClientError::Stopped)?;
        client.without_retries().read_barrier().map(drop)
    };
    let client = Arc::clone(client);
    let ask = move || client.get()?.status().map(Metrics);
    serve(ports, address, ask, Some(Reads::start(read)?)).map(drop)
}
