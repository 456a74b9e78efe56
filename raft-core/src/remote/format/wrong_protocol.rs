//! Clients of other protocols, recognized by their first bytes, and answers that they understand.

use alloc::{format, string::String};

/// The starts of HTTP requests. As lengths, they would exceed the limit of every port.
const HTTP_METHODS: [&[u8; 4]; 8] = [
    b"GET ", b"HEAD", b"POST", b"PUT ", b"OPTI", b"CONN", b"DELE", b"PATC",
];

/// Returns whether a stream begins with an HTTP request.
pub fn is_http(stream: &[u8]) -> bool {
    HTTP_METHODS
        .iter()
        .any(|method| stream.starts_with(*method))
}

/// Returns whether a stream begins with a TLS handshake. As a length, these bytes would exceed the limit of every port.
pub const fn is_tls(stream: &[u8]) -> bool {
    // A record of type 22 (handshake), with the version 3.1 (TLS 1.0) or a later one.
    matches!(stream, [22, 3, minor, ..] if *minor > 0)
}

/// Returns the response to an HTTP request at a port for another protocol.
pub fn refuse_http(sentence: &str) -> String {
    // The body ends with a newline.
    let length = sentence.len() + 1;
    format!(
        "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n\
         {sentence}\n"
    )
}
