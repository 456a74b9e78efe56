//! Metrics and health checks of a server over HTTP.
//!
//! Invariant: each connection carries one request and is closed after the response.

mod prometheus;
mod readiness;

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use raft_core::{Span, Time};
use tracing::warn;

use crate::base::clock;
use crate::server::metrics::prometheus::Format;
use crate::server::metrics::readiness::{Reads, why_no_read, why_not_ready};
use crate::types::error::{ClientError, StartError};
use crate::types::status::ServerStatus;

/// Time limit for a connection, from accept to the last byte of the response.
const CONNECTION_TIMEOUT: Span = Span::from_millis(2_000);
/// Pause after `accept` failed.
const PAUSE: Duration = Duration::from_millis(200);
const REQUEST_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 64;

const BAD: &str = "400 Bad Request";
const TEXT: &str = "text/plain; charset=utf-8";

/// Serves metrics and health checks over HTTP, and returns the address that it listens on. The listener is closed
/// when the process ends.
///
/// - `GET /metrics` returns metrics in the text format of Prometheus, or in that of OpenMetrics if the request's
///   `Accept` header prefers it.
/// - `GET /health` returns 200, unless the server hangs.
/// - `GET /ready` returns 200 while the node can serve clients, as far as its status shows: it is a member of a cluster
///   with a leader, has all entries that it acknowledged, needs no snapshot, its disk works, and other nodes accept its
///   certificate. Otherwise it returns 503 with the reason. [`serve_metrics_with_reads`] also proves it.
///
/// `ask` returns the status, for example from [`crate::Server::status`], or `None` before the server has started.
///
/// # Errors
///
/// If the address is in use.
pub fn serve_metrics(
    address: SocketAddr,
    ask: impl Fn() -> Option<ServerStatus> + Send + 'static,
) -> Result<SocketAddr, StartError> {
    serve(address, ask, None)
}

/// Like [`serve_metrics`], but `GET /ready` also performs a linearizable read, and returns 503 if that fails or takes
/// longer than a second. A node that has started again is therefore ready once it has caught up.
///
/// `read` performs a cheap query with [`crate::Client::query`]. It is called at most once per second, and again if it
/// fails. Probes in between get the latest result.
///
/// ```no_run
/// # use raft_core::replica::StateMachine;
/// # use raft_threaded::{Server, StartError, serve_metrics_with_reads};
/// # fn serve<S>(server: &Server<S>) -> Result<(), StartError>
/// # where
/// #     S: StateMachine<Command: Send, Query = (), Reply: Send> + Send + 'static,
/// # {
/// let (asked, read) = (server.client(), server.client());
/// let address = "0.0.0.0:9121".parse().unwrap();
/// serve_metrics_with_reads(address, move || asked.status(), move || read.query(()).map(drop))?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// If the address is in use.
pub fn serve_metrics_with_reads(
    address: SocketAddr,
    ask: impl Fn() -> Option<ServerStatus> + Send + 'static,
    read: impl Fn() -> Result<(), ClientError> + Send + 'static,
) -> Result<SocketAddr, StartError> {
    serve(address, ask, Some(Reads::start(read)?))
}

fn serve(
    address: SocketAddr,
    ask: impl Fn() -> Option<ServerStatus> + Send + 'static,
    mut reads: Option<Reads>,
) -> Result<SocketAddr, StartError> {
    let listening = TcpListener::bind(address).and_then(|listener| {
        let address = listener.local_addr()?;
        Ok((listener, address))
    });
    let (listener, address) = listening.map_err(|error| StartError::Listen {
        address,
        purpose: "metrics",
        error,
    })?;
    let work = move || {
        let mut has_failed = false;
        for stream in listener.incoming() {
            match stream {
                // A client that disconnected early can ask again.
                Ok(stream) => {
                    has_failed = false;
                    drop(answer(stream, &ask, &mut reads));
                }
                // Usually too many open files.
                Err(error) => {
                    if !core::mem::replace(&mut has_failed, true) {
                        warn!(%error, "cannot accept a metrics connection; trying again");
                    }
                    clock::sleep(PAUSE);
                }
            }
        }
    };
    let thread = thread::Builder::new().name("raft-metrics".to_string());
    thread
        .spawn(work)
        .map_err(StartError::system("cannot start the metrics thread"))?;
    Ok(address)
}

/// A connection with a deadline for all reads and writes together: a slow client must not delay the others.
struct Timed {
    stream: TcpStream,
    until: Time,
}

impl Timed {
    fn left(&self) -> io::Result<Option<Duration>> {
        let left = self.until - clock::now();
        if left == Span(0) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(Some(Duration::from_nanos(left.0)))
    }
}

impl Read for Timed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(self.left()?)?;
        self.stream.read(buffer)
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(self.left()?)?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn answer(
    stream: TcpStream,
    ask: &dyn Fn() -> Option<ServerStatus>,
    reads: &mut Option<Reads>,
) -> io::Result<()> {
    let until = clock::now() + CONNECTION_TIMEOUT;
    let mut stream = Timed { stream, until };
    let mut request = Vec::new();
    let mut sends_body = true;
    let found = loop {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut parsed = httparse::Request::new(&mut headers);
        match parsed.parse(&request) {
            Ok(httparse::Status::Complete(_)) => {
                sends_body = parsed.method != Some("HEAD");
                break reply(&parsed, ask, reads);
            }
            Ok(httparse::Status::Partial) if request.len() < REQUEST_BYTES_MAX => {}
            Ok(httparse::Status::Partial) | Err(_) => {
                break (BAD, TEXT, "expected an HTTP request\n".to_string());
            }
        }
        let mut bytes = [0; 1 << 10];
        let count = stream.read(&mut bytes)?;
        if count == 0 {
            return Ok(());
        }
        request.extend_from_slice(&bytes[..count]);
    };
    let (status, kind, body) = found;
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes())?;
    if sends_body {
        stream.write_all(body.as_bytes())?;
    }
    if status == BAD {
        // Read the rest of the request: closing the connection earlier would discard the response.
        stream.stream.shutdown(Shutdown::Write)?;
        io::copy(&mut stream.take(1 << 20), &mut io::sink())?;
    }
    Ok(())
}

fn reply(
    request: &httparse::Request<'_, '_>,
    ask: &dyn Fn() -> Option<ServerStatus>,
    reads: &mut Option<Reads>,
) -> (&'static str, &'static str, String) {
    const WELL: &str = "200 OK";
    const NOT_WELL: &str = "503 Service Unavailable";
    if !matches!(request.method, Some("GET" | "HEAD")) {
        let why = "only GET and HEAD are supported\n".to_string();
        return ("405 Method Not Allowed", TEXT, why);
    }
    let path = request.path.unwrap_or_default();
    let path = path.split_once('?').map_or(path, |(path, _)| path);
    if !["/metrics", "/health", "/ready"].contains(&path) {
        let why = "expected /metrics, /health or /ready\n".to_string();
        return ("404 Not Found", TEXT, why);
    }
    let Some(status) = ask() else {
        let starting = "the server has not started yet\n".to_string();
        // `/health` succeeds: a restart would only interrupt the recovery of a long log.
        let is_well = path == "/health";
        return (if is_well { WELL } else { NOT_WELL }, TEXT, starting);
    };
    if path == "/metrics" {
        let format = Format::preferred(request.headers);
        return (WELL, format.content_type(), format.encode(status));
    }
    let why = (path == "/ready").then(|| {
        let has_reads = reads.is_some();
        let read = || {
            let failure = reads.as_mut()?.why_not(clock::now())?;
            Some(why_no_read(failure, &status))
        };
        why_not_ready(&status, has_reads).or_else(read)
    });
    match why.flatten() {
        Some(why) => (NOT_WELL, TEXT, format!("{why}\n")),
        None => (WELL, TEXT, well(path, &status)),
    }
}

/// Returns the text of a successful answer. A node that only answers reads stays ready, because no other node is better
/// for its clients.
fn well(path: &str, status: &ServerStatus) -> String {
    let trouble = match (&status.writes_fail, &status.divergence) {
        _ if path != "/ready" => None,
        (Some(why), _) => Some(format!("writes fail: {why}")),
        (None, Some(divergence)) => Some(format!("states differ: {}", divergence.text)),
        (None, None) => None,
    };
    match trouble {
        Some(trouble) => format!("ok, but {trouble}\n"),
        None => "ok\n".to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a client that sent one byte at a time kept an orchestrator's health check waiting.
    #[test]
    fn an_exchange_fails_after_its_deadline() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let until = clock::now();
        let mut stream = Timed { stream, until };
        let read = stream.read(&mut [0]).unwrap_err();
        let written = stream.write(b"x").unwrap_err();
        assert_eq!(read.kind(), io::ErrorKind::TimedOut);
        assert_eq!(written.kind(), io::ErrorKind::TimedOut);
    }

    /// Returns the complete response to these bytes. The client sends nothing more.
    fn response_to(request: &[u8]) -> String {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.write_all(request).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let served = answer(listener.accept().unwrap().0, &|| None, &mut None);
        served.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).unwrap();
        response
    }

    /// Parts of requests, right and wrong ones.
    const PARTS: [&[u8]; 12] = [
        b"GET ",
        b"HEAD ",
        b"POST ",
        b"/ready",
        b"/metrics?a=1",
        b"/",
        b" HTTP/1.1\r\n",
        b" HTTP/9\r\n",
        b"Accept: */*\r\n",
        b"\r\n",
        b"\n",
        b"\0\xff:",
    ];

    quickcheck::quickcheck! {
        fn each_request_gets_a_complete_response_or_none(parts: Vec<u8>) -> bool {
            let parts = parts.iter().map(|part| PARTS[usize::from(*part) % PARTS.len()]);
            let request: Vec<u8> = parts.take(40).flatten().copied().collect();
            let response = response_to(&request);
            let status = response.get(..13).unwrap_or_default();
            let is_known = ["200", "400", "404", "405", "503"]
                .iter()
                .any(|code| status == format!("HTTP/1.1 {code} "));
            response.is_empty() || (is_known && response.contains("\r\n\r\n"))
        }
    }

    #[test]
    fn a_request_without_an_end_is_refused_after_eight_kibibytes() {
        let long = [&b"GET /ready HTTP/1.1\r\nA: "[..], &[b'a'; 10 << 10]].concat();
        assert!(response_to(&long).starts_with("HTTP/1.1 400 "));
        assert!(response_to(b"GET /ready HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 503 "));
    }
}
