//! The properties of the format that hold for any bytes. Tests and the fuzz target `client_frames` use them.

use alloc::vec::Vec;

use bytes::{BufMut, Bytes, BytesMut};

use super::calls::{Call, decode_events, encode, encode_events, take};
use super::frame::{frame, put_frame};
use super::intake::{Intake, Received};
use super::messages::{Answer, Hello, Refusal, Request, Welcome};

/// Small enough for short inputs to exceed it.
const REQUEST_BYTES_MAX: u64 = 64;

/// Checks that a client port finds the same messages however the network splits a stream, that it buffers no more than
/// its limits, and that decoded messages survive encoding and decoding.
///
/// # Panics
///
/// If the format violates this.
pub fn check_client_frames(bytes: &[u8], piece: usize) {
    let hello = Hello {
        password: Bytes::new(),
        group: None,
        asks_cluster: false,
    };
    let mut stream = frame(|out| hello.put(out));
    // With a valid frame around them, the bytes reach the decoder.
    put_frame(&mut stream, |out| out.put_slice(bytes));
    stream.extend_from_slice(bytes);
    for stream in [bytes, &stream] {
        let whole = read(stream, stream.len());
        assert_eq!(read(stream, piece), whole, "in pieces of {piece} bytes");
    }

    // If the bytes decode as any kind of message, encoding and decoding that message must give it back.
    let body = Bytes::copy_from_slice(bytes);
    let written = |put: &dyn Fn(&mut BytesMut)| {
        let mut out = BytesMut::new();
        put(&mut out);
        out.freeze()
    };
    if let Ok((id, request)) = Request::decode(body.clone()) {
        let again = Request::decode(written(&|out| request.put(id, out)));
        assert_eq!(again, Ok((id, request)));
    }
    if let Ok((id, answer)) = Answer::decode(body.clone()) {
        let again = Answer::decode(written(&|out| answer.put(id, out)));
        assert_eq!(again, Ok((id, answer)));
    }
    if let Some(call) = take::<Call>(&mut body.clone()) {
        assert_eq!(take(&mut encode(&call, &[])), Some(call));
    }
    if let Some(events) = decode_events(body.clone()) {
        assert_eq!(decode_events(encode_events(&events)), Some(events));
    }
    if let Ok(welcome) = Welcome::decode(body) {
        let again = Welcome::decode(written(&|out| welcome.put(out)));
        assert_eq!(again, Ok(welcome));
    }
}

/// Returns the messages that a server finds in a stream that arrives in pieces, and the reason to end it.
pub(super) fn read(stream: &[u8], piece: usize) -> (Vec<Received>, Option<Refusal>) {
    let mut intake = Intake::new(BytesMut::new(), REQUEST_BYTES_MAX);
    let mut messages = Vec::new();
    for piece in stream.chunks(piece.max(1)) {
        intake.buffer.extend_from_slice(piece);
        loop {
            match intake.take() {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(refusal) => return (messages, Some(refusal)),
            }
        }
        let kept = intake.buffer.len() as u64;
        assert!(kept < intake.frame_bytes_max(), "{kept} bytes wait");
    }
    (messages, None)
}
