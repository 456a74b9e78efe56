//! Measures what it costs that `Serde` and `Described` read an image back before it is stored.
//!
//! `cargo run --release -p raft-core --example image_cost`

use std::collections::BTreeMap;
use std::time::Instant;

use raft_core::replica::{Described, Image, ImageError, Serde, Sink};
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
struct Service {
    host: String,
    port: u16,
}

/// Counts bytes. Images check themselves only for a sink that claims to store them.
struct Counting {
    bytes: u64,
    is_stored: bool,
}

impl Sink for Counting {
    fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    fn is_stored(&self) -> bool {
        self.is_stored
    }
}

#[expect(clippy::disallowed_methods, reason = "the time is the result")]
fn measure(name: &str, image: &impl Image) {
    for is_stored in [false, true] {
        let mut sink = Counting {
            bytes: 0,
            is_stored,
        };
        let start = Instant::now();
        let memory = allocation_counter::measure(|| assert_eq!(image.write(&mut sink), Ok(())));
        let (time, bytes, peak) = (start.elapsed(), sink.bytes, memory.bytes_max);
        println!(
            "{name}, checked: {is_stored}: {bytes} bytes in {time:?}, with {peak} bytes of memory"
        );
    }
}

fn main() {
    let service = |number: u32| {
        let host = format!("host-{number}.example.com");
        (format!("service-{number}"), Service { host, port: 443 })
    };
    let state: BTreeMap<String, Service> = (0..100_000).map(service).collect();
    let copy = allocation_counter::measure(|| drop(state.clone())).bytes_max;
    println!("the state has {copy} bytes");
    measure("Serde", &Serde(state.clone()));
    measure("Described", &Described(state));
}
