//! Fuzzes the parser for requests to `raft-kv`.

use arbitrary::Unstructured;
use bytes::BytesMut;
use raft_kv::resp::{Limits, ParseError, Parser, Request};

/// Low enough that short inputs exceed them.
const LIMITS: Limits = Limits {
    bulk_bytes_max: 64,
    request_bytes_max: 128,
    arguments_max: 8,
    line_bytes_max: 64,
};

type Parsed = (Vec<Request>, Option<ParseError>);

/// Checks that requests do not depend on how the network splits the stream, and that the parser buffers no more than
/// its limits.
pub fn resp(bytes: &[u8]) {
    let mut choices = Unstructured::new(bytes);
    let piece = choices.int_in_range(1..=32).unwrap_or(1);
    let stream = choices.take_rest();
    let whole = parse(stream, stream.len().max(1));
    assert_eq!(
        whole,
        parse(stream, piece),
        "cut into pieces of {piece} bytes"
    );
}

fn parse(stream: &[u8], piece: usize) -> Parsed {
    let (mut parser, mut input, mut requests) = (Parser::new(LIMITS), BytesMut::new(), Vec::new());
    for piece in stream.chunks(piece) {
        input.extend_from_slice(piece);
        loop {
            match parser.next(&mut input) {
                Ok(Some(request)) => requests.push(request),
                Ok(None) => break,
                Err(error) => return (requests, Some(error)),
            }
        }
        let wanted = parser.wanted() as u64;
        assert!(
            wanted <= LIMITS.bulk_bytes_max + 2,
            "it waits for {wanted} bytes"
        );
    }
    (requests, None)
}
