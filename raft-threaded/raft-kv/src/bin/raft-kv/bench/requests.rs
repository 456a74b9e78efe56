//! The requests of a load: the same seed gives the same requests in the same order, so that runs are comparable.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use crate::args;

/// The number of digits in a key after `key:`, as in redis-benchmark.
const KEY_DIGITS: usize = 12;
/// The maximum number of different keys.
const KEYS_MAX: u64 = 10_u64.pow(12);
/// The size of the pool of random bytes from which values are cut, which is faster than drawing each byte.
const POOL_BYTES: usize = 64 << 10;
/// The characters of values, which are readable text.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The mix of requests.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Mix {
    /// The number of different keys.
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = args::number(1..=KEYS_MAX))]
    pub(super) keys: u64,
    /// The length of the values, in bytes.
    #[arg(
        long,
        value_name = "BYTES",
        default_value_t = 128,
        value_parser = args::bytes(0..=64 << 20)
    )]
    pub(super) value_bytes: usize,
    /// The percentage of requests that read.
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = args::number(0..=100_u64))]
    pub(super) reads: u64,
    /// The seed of the random keys and values: the same seed gives the same requests in the same order.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = args::number(0..=u64::MAX))]
    pub(super) seed: u64,
}

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    Write,
}

/// The generator of requests.
#[derive(Debug)]
pub(super) struct Requests {
    mix: Mix,
    draws: ChaCha8Rng,
    pool: Vec<u8>,
    /// The encoded header of a write's value.
    value_length: String,
}

impl Requests {
    pub(super) fn new(mix: Mix) -> Self {
        let mut draws = ChaCha8Rng::seed_from_u64(mix.seed);
        let mut pool = vec![0; POOL_BYTES + mix.value_bytes];
        draws.fill_bytes(&mut pool);
        for byte in &mut pool {
            *byte = LETTERS[usize::from(*byte) % LETTERS.len()];
        }
        Self {
            mix,
            draws,
            pool,
            value_length: format!("\r\n${}\r\n", mix.value_bytes),
        }
    }

    /// Appends the next request to `out`; returns its kind.
    pub(super) fn encode_next(&mut self, out: &mut Vec<u8>) -> Kind {
        let (key, value) = self.draw();
        let Some(from) = value else {
            out.extend_from_slice(b"*2\r\n$3\r\nGET\r\n$16\r\nkey:");
            out.extend_from_slice(&key);
            out.extend_from_slice(b"\r\n");
            return Kind::Read;
        };
        out.extend_from_slice(b"*3\r\n$3\r\nSET\r\n$16\r\nkey:");
        out.extend_from_slice(&key);
        out.extend_from_slice(self.value_length.as_bytes());
        out.extend_from_slice(&self.pool[from..from + self.mix.value_bytes]);
        out.extend_from_slice(b"\r\n");
        Kind::Write
    }

    /// Returns the next request for another encoding: a key, and the value of a write.
    #[cfg(feature = "etcd")]
    pub(super) fn next_pair(&mut self) -> (Vec<u8>, Option<Vec<u8>>) {
        let (digits, value) = self.draw();
        let value = value.map(|from| self.pool[from..from + self.mix.value_bytes].to_vec());
        ([b"key:", &digits[..]].concat(), value)
    }

    /// Draws the digits of a key, and for a write the offset of its value in the pool.
    fn draw(&mut self) -> ([u8; KEY_DIGITS], Option<usize>) {
        let reads = self.below(100) < self.mix.reads;
        let key = digits(self.below(self.mix.keys));
        let value = (!reads).then(|| usize::try_from(self.below(POOL_BYTES as u64)).unwrap_or(0));
        (key, value)
    }

    /// Draws a number below a limit; the bias is at most `limit` / 2^64.
    fn below(&mut self, limit: u64) -> u64 {
        let product = u128::from(self.draws.next_u64()) * u128::from(limit);
        u64::try_from(product >> 64).unwrap_or(0)
    }
}

fn digits(mut number: u64) -> [u8; KEY_DIGITS] {
    let mut digits = [b'0'; KEY_DIGITS];
    for digit in digits.iter_mut().rev() {
        *digit += u8::try_from(number % 10).unwrap_or(0);
        number /= 10;
    }
    digits
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use raft_kv::resp::{Parser, Request};

    use super::*;

    const MIX: Mix = mix(10, 30);

    const fn mix(value_bytes: usize, reads: u64) -> Mix {
        Mix {
            keys: 50,
            value_bytes,
            reads,
            seed: 1,
        }
    }

    /// Returns the requests as a server parses them.
    fn understood(mix: Mix, count: usize) -> Vec<Vec<Bytes>> {
        let mut requests = Requests::new(mix);
        let mut out = Vec::new();
        for _ in 0..count {
            requests.encode_next(&mut out);
        }
        let mut parser = Parser::default();
        let mut input = BytesMut::from(&out[..]);
        let mut commands = Vec::new();
        while let Some(request) = parser.next(&mut input).unwrap() {
            match request {
                Request::Command(words) => commands.push(words),
                Request::TooLong { .. } => panic!("too long"),
            }
        }
        assert!(input.is_empty(), "nothing is left over");
        commands
    }

    #[test]
    fn every_request_parses_with_its_key_and_value() {
        let commands = understood(MIX, 1_000);
        assert_eq!(commands.len(), 1_000);
        for words in &commands {
            let key = std::str::from_utf8(&words[1]).unwrap();
            let number: u64 = key.strip_prefix("key:").unwrap().parse().unwrap();
            assert!(key.len() == 16 && number < 50, "{key}");
            match &words[0][..] {
                b"GET" => assert_eq!(words.len(), 2),
                b"SET" => assert_eq!((words.len(), words[2].len()), (3, 10)),
                other => panic!("{other:?}"),
            }
        }
        let keys: std::collections::BTreeSet<&Bytes> = commands.iter().map(|w| &w[1]).collect();
        assert_eq!(keys.len(), 50, "every key is used");
    }

    #[cfg(feature = "etcd")]
    #[test]
    fn etcd_gets_the_same_requests_as_a_resp_server() {
        let mut requests = Requests::new(MIX);
        for words in understood(MIX, 200) {
            let (key, value) = requests.next_pair();
            let expected = (&words[1][..], words.get(2).map(|v| &v[..]));
            assert_eq!(expected, (&key[..], value.as_deref()));
        }
    }

    #[test]
    fn the_share_of_reads_is_as_configured() {
        let reads = |percent| {
            let commands = understood(mix(10, percent), 10_000);
            commands.iter().filter(|words| words.len() == 2).count()
        };
        assert_eq!(reads(0), 0);
        assert!((2_800..3_200).contains(&reads(30)), "{}", reads(30));
        assert_eq!(reads(100), 10_000);
    }

    #[test]
    fn the_seed_determines_the_requests() {
        let with_seed = |seed| understood(Mix { seed, ..MIX }, 100);
        assert_eq!(with_seed(1), with_seed(1));
        assert_ne!(with_seed(1), with_seed(2));
    }

    #[test]
    fn empty_values_and_the_highest_key_are_valid() {
        let empty = understood(mix(0, 0), 10);
        assert!(empty.iter().all(|words| words[2].is_empty()));
        assert_eq!(&digits(KEYS_MAX - 1), b"999999999999");
        assert_eq!(&digits(42), b"000000000042");
    }
}
