//! Bytes of another type, in which a number passes for a length.

use std::collections::BTreeMap;
use std::ffi::CString;

use raft_core::replica::{Command, Described, Image, Serde, decode_reply};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Checks that nothing decodes as `T`, and that the attempts need little more memory than the bytes.
fn check<T: Serialize + DeserializeOwned + Send + 'static>(number: u64) {
    let value = (number, "x".repeat(1_000));
    let mut image = Vec::new();
    Serde(value.clone())
        .write(&mut image)
        .expect("it has an encoding");
    let mut described_image = Vec::new();
    Described(value.clone())
        .write(&mut described_image)
        .expect("it has an encoding");
    let command = Serde(value.clone()).encode();
    let described = Described(value).encode();

    let used = allocation_counter::measure(|| {
        assert!(Serde::<T>::read(&mut &image[..]).is_err());
        assert!(Serde::<T>::decode(&command).is_err());
        assert!(decode_reply::<T>(&command).is_none());
        assert!(Described::<T>::read(&mut &described_image[..]).is_err());
        assert!(Described::<T>::decode(&described).is_err());
    });
    assert!(used.bytes_max < 100_000, "{number}: {used:?}");
}

/// A large image of a type that had changed made the decoder allocate gigabytes. That aborted the process, and with it
/// all groups of a host.
#[test]
fn a_value_of_another_type_is_an_error_that_takes_no_memory() {
    for number in [4_000_000, 1_000_000_000, 15_000_000_000, u64::MAX] {
        check::<(String, u64)>(number);
        check::<(CString, u64)>(number);
        check::<(Vec<u64>, u64)>(number);
        check::<(BTreeMap<u8, u8>, u64)>(number);
        check::<(Vec<()>, u64)>(number);
    }
}
