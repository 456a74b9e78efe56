//! Keys and values of the writes, and the check that a subscriber gets each write once and in order.

use crate::Failure;

pub(super) const VALUE_BYTES: usize = 128;
/// A value begins with the number of its write, in this many digits.
const NUMBER_DIGITS: usize = 8;
/// Number of keys with the watched prefix.
pub(super) const KEYS: usize = 1_000;

/// Returns the key and the value of a write.
pub(super) fn pair(prefix: &str, write: usize) -> (String, String) {
    let number = format!("{write:0NUMBER_DIGITS$}");
    let key = format!("{prefix}{:03}", write % KEYS);
    (key, format!("{number:x<VALUE_BYTES$}"))
}

/// The notification of a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    /// The place in the history of the cluster: our index, or etcd's revision.
    place: u64,
    /// The number of the write.
    pub(super) write: usize,
}

impl Event {
    /// # Errors
    ///
    /// Key and value are not those of a write.
    pub(super) fn read(place: u64, key: &[u8], value: &[u8]) -> Result<Self, Failure> {
        let number = |digits: &[u8]| str::from_utf8(digits).ok()?.parse::<usize>().ok();
        let write = value.get(..NUMBER_DIGITS).and_then(number);
        let slot = key.last_chunk::<3>().and_then(|digits| number(digits));
        match write {
            Some(write) if value.len() == VALUE_BYTES && slot == Some(write % KEYS) => {
                Ok(Self { place, write })
            }
            Some(_) | None => {
                let (key, value) = (key.escape_ascii(), value.escape_ascii());
                Err(format!("expected the event of a write, found {key} = {value}").into())
            }
        }
    }
}

/// The events that a subscriber has received.
#[derive(Debug)]
pub(super) struct Order {
    place: u64,
    is_seen: Vec<bool>,
    /// A hash of the sequence. The cluster chooses the order of concurrent writes, and all subscribers must agree on it.
    pub(super) digest: u64,
}

impl Order {
    pub(super) fn new(writes: usize) -> Self {
        Self {
            place: 0,
            is_seen: vec![false; writes],
            digest: 0,
        }
    }

    /// # Errors
    ///
    /// The event is out of order, repeated, or of no write.
    pub(super) fn take(&mut self, Event { place, write }: Event) -> Result<(), Failure> {
        let last = std::mem::replace(&mut self.place, place);
        if place <= last {
            return Err(format!("expected an event after {last}, found one at {place}").into());
        }
        match self.is_seen.get_mut(write) {
            Some(is_seen @ false) => *is_seen = true,
            Some(true) => return Err(format!("write {write} arrived twice").into()),
            None => return Err(format!("write {write} arrived, but was not sent").into()),
        }
        // The multiplier of FNV-1a.
        self.digest = (self.digest ^ write as u64).wrapping_mul(0x0100_0000_01b3);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the digest of events with these places and writes, out of three writes.
    fn digest(events: &[(u64, usize)]) -> Result<u64, Failure> {
        let mut order = Order::new(3);
        for (place, write) in events {
            let (key, value) = pair("a/", *write);
            order.take(Event::read(*place, key.as_bytes(), value.as_bytes())?)?;
        }
        Ok(order.digest)
    }

    #[test]
    fn a_late_repeated_or_unknown_event_is_an_error() {
        assert!(digest(&[(5, 0), (7, 2), (8, 1)]).is_ok());
        assert!(digest(&[(7, 2), (5, 0)]).is_err());
        assert!(digest(&[(5, 0), (7, 0)]).is_err());
        assert!(digest(&[(5, 3)]).is_err());
    }

    #[test]
    fn another_order_of_writes_has_another_digest() {
        let one = digest(&[(1, 0), (2, 1), (3, 2)]).unwrap();
        assert_ne!(one, digest(&[(1, 0), (2, 2), (3, 1)]).unwrap());
    }

    #[test]
    fn an_event_with_another_key_or_a_short_value_is_an_error() {
        let (key, value) = pair("a/", 1_007);
        let (key, value) = (key.as_bytes(), value.as_bytes());
        assert_eq!(Event::read(1, key, value).unwrap().write, 1_007);
        assert!(Event::read(1, b"a/008", value).is_err());
        assert!(Event::read(1, key, &value[..VALUE_BYTES - 1]).is_err());
    }
}
