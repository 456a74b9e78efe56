//! Metrics and health checks of a server or host over HTTP.
//!
//! Invariant: each connection carries one request and is closed after the response.

mod connections;
pub(crate) mod prometheus;
pub(crate) mod readiness;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Poll, ready};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;
use tracing::info;

use crate::error::StartError;
use crate::metrics::connections::Connections;
use crate::metrics::prometheus::{Format, Metrics, PREFIX};
use crate::metrics::readiness::{Reads, caveat, why_no_read, why_not_ready};
use crate::net::listener::listen;
use crate::os::clock;
use crate::ports::{Open, Ports};
use crate::threads::spawn;

const REQUEST_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 64;

const TEXT: &str = "text/plain; charset=utf-8";

/// Serves `/metrics`, `/health` and `/ready` until `ports` are closed, and returns the address.
///
/// `ask` returns the status, or `None` before the start and after the stop. With `reads`, a
/// linearizable read has to prove the readiness.
pub(crate) fn serve<R: Report>(
    ports: &Ports,
    address: SocketAddr,
    ask: impl Fn() -> Option<R> + Send + 'static,
    reads: Option<Reads>,
) -> Result<SocketAddr, StartError> {
    let listener = listen(address, "metrics")?;
    let responder = Responder {
        has_run: ask().is_some(),
        ask: Box::new(ask),
        reads,
        status: None,
    };
    let started = listener.local_addr().and_then(|address| {
        let connections = Connections::new(listener)?;
        let wakeup = connections.wakeup()?;
        let stopping = Arc::new(AtomicBool::new(false));
        let is_stopping = Arc::clone(&stopping);
        let serve = move || connections.serve(responder, &is_stopping);
        ports.add(Open {
            stopping,
            wakeup,
            thread: spawn("raft-metrics", serve)?,
        });
        info!(%address, "answering GET /metrics, /health and /ready");
        Ok(address)
    });
    started.map_err(StartError::system("cannot start the metrics thread"))
}

/// Adds metrics to a registry of the program. `ask` returns them for each scrape, unless the server
/// has stopped.
pub(crate) fn register<R: Report>(
    registry: &mut Registry,
    ask: impl Fn() -> Option<R> + Send + Sync + 'static,
) {
    let registry = registry.sub_registry_with_prefix(PREFIX);
    registry.register_collector(Box::new(Live(Box::new(ask))));
}

struct Live<R>(Box<dyn Fn() -> Option<R> + Send + Sync>);

impl<R> fmt::Debug for Live<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Live").finish_non_exhaustive()
    }
}

impl<R: Report> Collector for Live<R> {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        (self.0)().map_or(Ok(()), |metrics| metrics.encode(encoder))
    }
}

/// The status of a server or a host, with its metrics.
pub(crate) trait Report: Collector + Clone {
    /// "server" or "host".
    const KIND: &str;

    /// Returns the text for `/ready`: an error if clients should go elsewhere.
    fn readiness(&self, reads: Option<&mut Reads>) -> Poll<Result<String, String>>;
}

/// A path that is served.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Endpoint {
    Metrics,
    Health,
    Ready,
}

impl Endpoint {
    /// Returns the endpoint for the target of a request, whose query is ignored.
    fn parse(target: &str) -> Option<Self> {
        let path = target.split_once('?').map_or(target, |(path, _query)| path);
        match path {
            "/metrics" => Some(Self::Metrics),
            "/health" => Some(Self::Health),
            "/ready" => Some(Self::Ready),
            _ => None,
        }
    }
}

/// Computes the responses to requests.
struct Responder<R> {
    ask: Box<dyn Fn() -> Option<R> + Send>,
    reads: Option<Reads>,
    /// Whether `ask` has ever returned a status.
    has_run: bool,
    /// The result of `ask`, which all requests of a round share. `None` until one needs it.
    #[expect(clippy::option_option, reason = "the result is an option")]
    status: Option<Option<R>>,
}

enum Response {
    /// The request is not complete.
    Incomplete,
    /// A read is in progress.
    Later,
    Now(Vec<u8>),
}

impl<R: Report> Responder<R> {
    fn respond(&mut self, request: &[u8]) -> Response {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut parsed = httparse::Request::new(&mut headers);
        let (status, kind, body) = match parsed.parse(request) {
            Ok(httparse::Status::Complete(_)) => match self.reply(&parsed) {
                Poll::Ready(reply) => reply,
                Poll::Pending => return Response::Later,
            },
            Ok(httparse::Status::Partial) if request.len() < REQUEST_BYTES_MAX => {
                return Response::Incomplete;
            }
            Ok(httparse::Status::Partial) | Err(_) => {
                let why = "expected an HTTP request\n".to_string();
                ("400 Bad Request", TEXT, why)
            }
        };
        let length = body.len();
        let mut response = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
        );
        if parsed.method != Some("HEAD") {
            response.push_str(&body);
        }
        Response::Now(response.into_bytes())
    }

    /// Returns the status line, the content type and the body.
    fn reply(
        &mut self,
        request: &httparse::Request<'_, '_>,
    ) -> Poll<(&'static str, &'static str, String)> {
        const WELL: &str = "200 OK";
        const NOT_WELL: &str = "503 Service Unavailable";
        if !matches!(request.method, Some("GET" | "HEAD")) {
            let why = "only GET and HEAD are supported\n".to_string();
            return Poll::Ready(("405 Method Not Allowed", TEXT, why));
        }
        let Some(endpoint) = Endpoint::parse(request.path.unwrap_or_default()) else {
            let why = "expected /metrics, /health or /ready\n".to_string();
            return Poll::Ready(("404 Not Found", TEXT, why));
        };
        let Some(status) = self.status.get_or_insert_with(&self.ask) else {
            let (state, is_well) = if self.has_run {
                ("has stopped", false)
            } else {
                // A restart would only interrupt the recovery of a long log.
                ("has not started yet", endpoint == Endpoint::Health)
            };
            let text = format!("the {} {state}\n", R::KIND);
            return Poll::Ready((if is_well { WELL } else { NOT_WELL }, TEXT, text));
        };
        self.has_run = true;

        Poll::Ready(match endpoint {
            Endpoint::Metrics => {
                let format = Format::preferred(request.headers);
                (WELL, format.content_type(), format.encode(status.clone()))
            }
            Endpoint::Health => (WELL, TEXT, "ok\n".to_string()),
            Endpoint::Ready => match ready!(status.readiness(self.reads.as_mut())) {
                Ok(text) => (WELL, TEXT, format!("{text}\n")),
                Err(why) => (NOT_WELL, TEXT, format!("{why}\n")),
            },
        })
    }
}

impl Report for Metrics {
    const KIND: &str = "server";

    fn readiness(&self, reads: Option<&mut Reads>) -> Poll<Result<String, String>> {
        let status = &self.0;
        let troubles = status.troubles();
        let mut why = why_not_ready(status, &troubles, reads.is_some());
        if let (None, Some(reads)) = (&why, reads) {
            let failure = ready!(reads.why_not(clock::now()));
            why = failure.map(|failure| why_no_read(failure, status, &troubles));
        }
        // A node that only answers reads stays ready, because no other node is better for its clients.
        Poll::Ready(match (why, caveat(&troubles)) {
            (Some(why), _) => Err(why),
            (None, Some(trouble)) => Ok(format!("ok, but {trouble}")),
            (None, None) => Ok("ok".to_string()),
        })
    }
}
