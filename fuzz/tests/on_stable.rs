//! Runs all targets without a fuzzer, on the saved inputs and on random bytes.

use quickcheck::{Arbitrary, Gen};
use raft_core::codec::DecodeError;
use raft_core::groups::Packet;
use raft_fuzz::{TARGETS, corpus};

/// Largest random input, long enough for several events in a node or cluster.
const BYTES_MAX: usize = 600;
/// Default number of random inputs per target; `QUICKCHECK_TESTS` overrides it.
const TESTS: u64 = 300;

#[test]
fn every_corpus_file_passes_its_target() {
    for (name, target) in TARGETS {
        for (place, bytes) in corpus(name).iter().enumerate() {
            println!("{name}, file {place} in the order of names");
            target(bytes);
        }
    }
}

#[test]
fn random_inputs_pass_every_target() {
    let tests = std::env::var("QUICKCHECK_TESTS").map_or(Ok(TESTS), |tests| tests.parse());
    for seed in 0..tests.expect("QUICKCHECK_TESTS is a number") {
        let bytes = Vec::arbitrary(&mut Gen::from_size_and_seed(BYTES_MAX, seed));
        for (name, target) in TARGETS {
            println!("{name}, seed {seed}");
            target(&bytes);
        }
    }
}

/// The target `decode_message` allows a second encoding for this reason.
#[test]
fn a_packet_may_list_members_in_any_order_but_not_twice() {
    // The answer of a host to a procedure, with one group of two voters. A voter is a node and a store.
    let frame = |voters: [[u8; 2]; 2]| {
        let head = [1, 20, 0, 9, 0, 0, 0, 1, 0, 0, 2];
        [&head, voters.as_flattened(), &[0; 14]].concat()
    };
    let (first, second) = ([1, 7], [2, 8]);

    let packet = Packet::decode(&frame([second, first]).into()).expect("a packet");
    let mut written = Vec::new();
    packet.encode(&mut written);
    assert_eq!(written, frame([first, second]));

    let repeated = Packet::decode(&frame([first, first]).into());
    assert!(matches!(repeated, Err(DecodeError::NotCanonical { .. })));
}
