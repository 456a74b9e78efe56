//! Writes requests and reads answers in the format "client 1.5", independently of the library's own code.

use bytes::{Buf, BufMut};
use raft_core::remote::AdminRequest;
use raft_core::replica::Position;
use raft_core::{Bytes, NodeId, Span};
use serde::Serialize;

/// The kind of an answer with a reply.
pub(super) const REPLY: u8 = 0;
/// The kind of an answer to a request that had no effect, and may be repeated.
pub(super) const NOT_DONE: u8 = 2;
/// The kind of the result of a withdrawal.
pub(super) const WITHDRAWN: u8 = 9;

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) id: u64,
    pub(super) kind: u8,
    pub(super) fields: Bytes,
}

fn frame(body: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.put_u32_le(body.len().try_into().expect("a short frame"));
    frame.put_u32_le(crc32fast::hash(body));
    frame.put_slice(body);
    frame
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard()).expect("a plain value")
}

/// Returns the frame of a hello without a password.
pub(super) fn hello(group: Option<u64>) -> Vec<u8> {
    let mut body = b"raft-cli".to_vec();
    body.put_u16_le(1);
    body.put_u16_le(5);
    body.put_u16_le(0);
    body.extend(encode(&group));
    frame(&body)
}

/// Returns the frame of a request, whose kind and fields come from the functions below.
pub(super) fn request(id: u64, fields: &[u8]) -> Vec<u8> {
    frame(&[&id.to_le_bytes(), fields].concat())
}

pub(super) fn command(bytes: usize) -> Vec<u8> {
    let serial = [0; 32];
    [&[1][..], &serial, &vec![0; bytes]].concat()
}

pub(super) fn query() -> Vec<u8> {
    vec![2, 0]
}

pub(super) fn withdrawal(age: Span) -> Vec<u8> {
    [&[5][..], &age.0.to_le_bytes()].concat()
}

/// Addresses a request to a group of any cluster.
pub(super) fn in_group(group: u64, fields: &[u8]) -> Vec<u8> {
    let cluster = [0; 16];
    [&[6][..], &group.to_le_bytes(), &cluster, fields].concat()
}

fn call(variant: u32, fields: &impl Serialize) -> Vec<u8> {
    [vec![4], encode(&variant), encode(fields)].concat()
}

pub(super) fn position() -> Vec<u8> {
    call(2, &())
}

pub(super) fn poll(after: Position, wait: Span, key_bytes: usize) -> Vec<u8> {
    let is_prefix = false;
    [call(3, &(after, is_prefix, wait)), vec![0; key_bytes]].concat()
}

pub(super) fn order(order: &AdminRequest) -> Vec<u8> {
    call(5, &(None::<NodeId>, order))
}

/// Splits whole frames into answers.
pub(super) fn answers(mut stream: Bytes) -> Vec<Answer> {
    let mut answers = Vec::new();
    while !stream.is_empty() {
        let length = stream.get_u32_le() as usize;
        let checksum = stream.get_u32_le();
        let mut body = stream.split_to(length);
        assert_eq!(checksum, crc32fast::hash(&body));
        answers.push(Answer {
            id: body.get_u64_le(),
            kind: body.get_u8(),
            fields: body,
        });
    }
    answers
}
