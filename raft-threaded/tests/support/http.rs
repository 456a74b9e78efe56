//! A small HTTP client.

use std::io::{Read, Write};
use std::net::TcpStream;

/// Sends a request to a port and returns the status line and the body, or `None` without a connection.
pub fn asked(port: u16, request: &str) -> Option<(String, String)> {
    let (head, body) = exchange(port, request)?;
    Some((head.lines().next().unwrap().to_string(), body))
}

/// Asks for metrics with an `Accept` header, and returns their content type and text.
pub fn metrics_as(port: u16, accept: &str) -> Option<(String, String)> {
    let request = format!("GET /metrics HTTP/1.1\r\nHost: node\r\nAccept: {accept}\r\n\r\n");
    let (head, text) = exchange(port, &request)?;
    let kind = head
        .lines()
        .find_map(|line| line.strip_prefix("Content-Type: "));
    Some((kind.unwrap().to_string(), text))
}

/// Returns the head and the body of the response.
fn exchange(port: u16, request: &str) -> Option<(String, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    Some((head.to_string(), body.to_string()))
}

pub fn get(port: u16, path: &str) -> Option<(String, String)> {
    asked(port, &format!("GET {path} HTTP/1.1\r\nHost: node\r\n\r\n"))
}
