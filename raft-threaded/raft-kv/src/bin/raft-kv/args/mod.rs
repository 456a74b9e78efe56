//! Parsers for values of flags and settings. Each error says what was expected; clap adds what was found.

pub(crate) mod environment;
pub(crate) mod nodes;
pub(crate) mod paths;

use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;

use raft_core::ClusterId;
use raft_threaded::{parse_address, parse_listen_address, parse_node_id, text};

/// Units of time, in milliseconds.
const TIMES: [(&str, u64); 5] = [
    ("ms", 1),
    ("s", SECOND),
    ("m", 60 * SECOND),
    ("min", 60 * SECOND),
    ("h", 3_600 * SECOND),
];
const SECOND: u64 = 1_000;
/// Units of size, in bytes. `M` is missing, because it has two meanings.
const SIZES: [(&str, u64); 7] = [
    ("B", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", MIB),
    ("GiB", 1 << 30),
];
const MIB: u64 = 1 << 20;

/// Parses the id of a node.
pub(super) fn node_id(text: &str) -> Result<u64, String> {
    let id = parse_node_id(text).map_err(|error| error.to_string())?;
    Ok(id.0)
}

/// Parses the id of a cluster.
pub(super) fn cluster_id(text: &str) -> Result<ClusterId, String> {
    let id = text::trimmed(text).parse::<ClusterId>();
    id.map_err(|error| error.to_string())
}

/// Parses an address to connect to.
pub(super) fn host_port(text: &str) -> Result<String, String> {
    parse_address(text).map_err(|error| error.to_string())
}

/// Parses an address to connect to, or an endpoint of etcd.
pub(super) fn endpoint(text: &str) -> Result<String, String> {
    let text = text::trimmed(text);
    host_port(text.strip_prefix("http://").unwrap_or(text))
}

/// Parses the id of an entry, which also identifies a configuration.
pub(super) fn entry_id(text: &str) -> Result<String, String> {
    let numbers = text.split_once('.');
    let numbers = numbers.and_then(|(term, index)| {
        let term = text::number::<u64>(term)?;
        let index = text::number::<u64>(index)?;
        Some(format!("{term}.{index}"))
    });
    numbers.ok_or_else(|| "expected TERM.INDEX, two numbers such as 3.17".to_string())
}

/// Parses an address to listen on.
pub(super) fn ip_port(text: &str) -> Result<SocketAddr, String> {
    parse_listen_address(text).map_err(|error| error.to_string())
}

/// Parses a duration in milliseconds.
pub(super) fn millis(text: &str) -> Result<u64, String> {
    let expected = || "expected a number of milliseconds, or a duration such as 50ms or 2s";
    amount(text, 1, &TIMES).ok_or_else(|| expected().to_string())
}

/// Returns a parser for durations in seconds.
pub(super) fn seconds(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    let what = "seconds, or a duration such as 90s or 5m";
    within(range, SECOND, &TIMES, what)
}

/// Returns a parser for sizes in MiB.
pub(super) fn mebibytes(
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<u64, String> + Clone {
    within(range, MIB, &SIZES, "MiB, or a size such as 64MiB or 1GiB")
}

/// Returns a parser for sizes in bytes.
pub(super) fn bytes(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<usize, String> + Clone {
    let parse = within(range, 1, &SIZES, "bytes, or a size such as 64KiB");
    move |text| usize::try_from(parse(text)?).map_err(|error| error.to_string())
}

/// Returns a parser for numbers in a range.
pub(super) fn number<N>(range: RangeInclusive<N>) -> impl Fn(&str) -> Result<N, String> + Clone
where
    N: Clone + Display + FromStr + PartialOrd,
{
    move |text| {
        let found = text::number(text).filter(|found| range.contains(found));
        let low = range.start();
        let high = range.end();
        found.ok_or_else(|| format!("expected a number from {low} to {high}"))
    }
}

/// Returns a parser for amounts in a range, in multiples of `own`.
fn within(
    range: RangeInclusive<u64>,
    own: u64,
    units: &'static [(&str, u64)],
    what: &'static str,
) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let found = amount(text, own, units).filter(|found| range.contains(found));
        let low = range.start();
        let high = range.end();
        found.ok_or_else(|| format!("expected a number from {low} to {high}, in {what}"))
    }
}

/// Parses a number with one of these units, or without one. Returns it as a multiple of `own`, if it is a whole one.
fn amount(text: &str, own: u64, units: &[(&str, u64)]) -> Option<u64> {
    let text = text::trimmed(text);
    let unit = text.find(|c: char| c.is_alphabetic());
    let (count, unit) = text.split_at(unit.unwrap_or(text.len()));
    let count: u64 = text::number(count)?;
    if unit.is_empty() {
        return Some(count);
    }
    let is_named = |(name, _): &&(&str, u64)| name.eq_ignore_ascii_case(unit);
    let (_, unit) = units.iter().find(is_named)?;
    let total = count.checked_mul(*unit)?;
    (total % own == 0).then_some(total / own)
}

/// Formats a count with its noun in the singular or plural.
pub(super) fn counted(count: usize, what: &str) -> String {
    let ending = if count == 1 { "" } else { "s" };
    format!("{count} {what}{ending}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_values_are_refused_with_the_expected_form() {
        assert_eq!(node_id("3"), Ok(3));
        assert!(node_id("x").unwrap_err().contains("the id of a node"));
        assert!(millis("fast").unwrap_err().contains("milliseconds"));
        assert_eq!(host_port("db1:6379"), Ok("db1:6379".to_string()));
        assert!(host_port("db1:0").unwrap_err().contains("HOST:PORT"));
        assert!(ip_port("db1:7101").unwrap_err().contains("IP:PORT"));
        assert!(cluster_id("c1").unwrap_err().contains("32 hexadecimal"));
        let small = number(1..=9_u16);
        assert_eq!(small("9"), Ok(9));
        for wrong in ["0", "10", "x", ""] {
            let expected = "expected a number from 1 to 9".to_string();
            assert_eq!(small(wrong), Err(expected));
        }
    }

    #[test]
    fn amounts_may_have_units_that_convert_exactly() {
        for (typed, meant) in [("50", 50), (" 50 ms ", 50), ("2s", 2_000), ("1_000", 1_000)] {
            assert_eq!(millis(typed), Ok(meant), "{typed}");
        }
        let timeout = seconds(1..=86_400);
        let log = mebibytes(1..=4_096);
        for (typed, meant) in [("120", 120), ("5m", 300), ("5min", 300), ("24h", 86_400)] {
            assert_eq!(timeout(typed), Ok(meant), "{typed}");
        }
        for (typed, meant) in [("64", 64), ("64MiB", 64), ("64 mib", 64), ("1GiB", 1_024)] {
            assert_eq!(log(typed), Ok(meant), "{typed}");
        }
        assert_eq!(bytes(0..=4_096)("1kB"), Ok(1_000));
        for wrong in ["500ms", "0", "25h", "1.5s", "s", "5 weeks"] {
            let said = timeout(wrong).unwrap_err();
            assert!(said.starts_with("expected a number from 1 to 86400, in seconds"));
        }
        for wrong in ["64M", "64MB", "0"] {
            assert!(log(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn ids_may_have_surrounding_spaces() {
        assert_eq!(entry_id(" 3.17\n"), Ok("3.17".to_string()));
        assert!(entry_id("3").unwrap_err().contains("TERM.INDEX"));
        let id = "000000000000000000000000000000c1";
        assert_eq!(cluster_id(&format!(" {id}\n")), Ok(ClusterId(0xc1)));
        let upper = id.to_ascii_uppercase();
        assert_eq!(cluster_id(&upper), Ok(ClusterId(0xc1)));
    }

    #[test]
    fn etcd_endpoints_may_be_urls() {
        assert_eq!(endpoint("http://db1:2379"), Ok("db1:2379".to_string()));
        assert!(endpoint("https://db1:2379").is_err());
    }
}
