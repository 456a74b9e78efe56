//! Valid ranges of `Options`, as documented for each field.

use core::time::Duration;

use raft_core::groups::GroupsOptions;
use raft_core::{Options, Span};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
const MS: u64 = 1_000_000;

macro_rules! fields {
    ($($field:ident $kind:ident $low:expr, $high:expr;)*) => {
        [$((
            stringify!($field),
            (|options, value| options.$field = fields!($kind value)) as fn(&mut Options, u64),
            $low,
            $high,
        )),*]
    };
    (count $value:ident) => { u32::try_from($value).unwrap() };
    (bytes $value:ident) => { $value };
    (span $value:ident) => { Span($value) };
}

#[test]
fn each_option_is_refused_only_outside_its_range() {
    let longest = u64::MAX / 4;
    // These ranges hold while all other fields have their defaults.
    let fields = fields! {
        heartbeat_interval span 1, 125 * MS;
        request_timeout span 250 * MS, 3_600_000 * MS;
        lease_promise span 0, 250 * MS;
        clock_drift_per_mille count 0, 500;
        disk_stall_timeout span 250 * MS, u64::MAX;
        catch_up_timeout span 250 * MS, u64::MAX;
        session_timeout span 5_000 * MS, longest;
        command_bytes_max bytes 1, 256 * MIB;
        append_bytes_max bytes 1, 64 * MIB;
        inflight_appends_max count 1, 65_536;
        inflight_bytes_max bytes 1, GIB;
        uncommitted_bytes_max bytes 1, GIB;
        undurable_bytes_max bytes 1, GIB;
        inflight_persists_max count 1, 65_536;
        requests_max count 1, 16_777_216;
        sessions_max count 1, 16_777_216;
        session_reply_bytes_max count 0, MIB / 16;
        tail_bytes_max bytes 0, 16 * GIB;
        apply_bytes_max bytes 1, 64 * MIB;
        priority count 0, 255;
        catch_up_rounds count 1, 1_000;
        snapshot_log_bytes bytes 1, TIB;
        compact_keep_bytes bytes 0, 256 * MIB;
        compact_wait_bytes_max bytes 16 * MIB, TIB;
        snapshot_chunk_bytes bytes 1, 8 * MIB;
        snapshot_chunks_max count 1, 128;
    };
    for (name, set, low, high) in fields {
        let with = |value| {
            let mut options = Options::default();
            set(&mut options, value);
            options.validate()
        };
        assert_eq!(with(low), Ok(()), "{name} = {low}");
        assert_eq!(with(high), Ok(()), "{name} = {high}");
        for value in [low.checked_sub(1), high.checked_add(1)]
            .into_iter()
            .flatten()
        {
            assert!(with(value).is_err(), "{name} = {value}");
        }
    }
}

#[test]
fn an_error_names_the_option_and_its_range() {
    let options = Options {
        snapshot_chunks_max: 129,
        ..Options::default()
    };
    let error = options.validate().unwrap_err();
    assert_eq!(
        (error.option, error.value, error.low, error.high),
        ("snapshot_chunks_max", 129, 1, 128)
    );
    let short = Options {
        election_timeout: Span(99 * MS),
        ..Options::default()
    };
    assert_eq!(short.validate().unwrap_err().option, "heartbeat_interval");
    let long = Options {
        election_timeout: Span(u64::MAX / 4 + 1),
        request_timeout: Span(u64::MAX),
        ..Options::default()
    };
    assert_eq!(long.validate().unwrap_err().option, "election_timeout");
}

#[test]
fn a_span_converts_from_and_to_a_duration_in_nanoseconds() {
    assert_eq!(Span::from_secs(2), Span(2_000 * MS));
    for nanos in [0, 1, 1_500 * MS, u64::MAX] {
        assert_eq!(Span::from(Duration::from_nanos(nanos)), Span(nanos));
        assert_eq!(Duration::from(Span(nanos)), Duration::from_nanos(nanos));
    }
}

#[test]
fn a_span_that_is_too_long_saturates() {
    assert_eq!(Span::from(Duration::from_secs(1 << 40)), Span(u64::MAX));
    assert_eq!(Span::from_secs(1 << 40), Span(u64::MAX));
}

#[test]
fn options_stay_valid_with_every_legal_election_timeout() {
    let around_powers = (2..62).flat_map(|bit| [(1 << bit) - 1, 1 << bit]);
    for timeout in around_powers.chain([2, 100 * MS - 1, 100 * MS, u64::MAX / 4]) {
        let mut node = Options {
            lease_promise: Span(200 * MS),
            ..Options::default()
        };
        node.set_election_timeout(Span(timeout));
        assert_eq!(node.election_timeout, Span(timeout));
        assert_eq!(node.validate(), Ok(()), "{timeout}");

        let mut host = GroupsOptions::default();
        host.set_election_timeout(Span(timeout));
        assert_eq!(host.link_timeout, Span(timeout));
        assert_eq!(host.pulse_interval, node.heartbeat_interval);
        assert_eq!(
            host.call_timeout,
            Span(timeout).times(16).max(Span::from_secs(30))
        );
        assert_eq!(host.validate(), Ok(()), "{timeout}");
    }
}

#[test]
fn an_election_timeout_changes_only_the_options_that_do_not_fit() {
    for (election, heartbeat, stall, request) in [
        (5_000, 50, 5_000, 20_000),
        (100, 50, 2_000, 5_000),
        (95, 19, 2_000, 5_000),
    ] {
        let mut options = Options::default();
        options.set_election_timeout(Duration::from_millis(election));
        let expected = Options {
            election_timeout: Span::from_millis(election),
            heartbeat_interval: Span::from_millis(heartbeat),
            disk_stall_timeout: Span::from_millis(stall),
            request_timeout: Span::from_millis(request),
            ..Options::default()
        };
        assert_eq!(options, expected);
    }
}

#[test]
fn an_illegal_election_timeout_is_not_blamed_on_another_option() {
    for timeout in [0, 1, u64::MAX / 4 + 1, u64::MAX] {
        let mut options = Options::default();
        options.set_election_timeout(Span(timeout));
        assert_eq!(options.validate().unwrap_err().option, "election_timeout");
    }
}

/// Regression: an election timeout of 5 s failed with "disk_stall_timeout is 2000000000".
#[test]
fn an_error_shows_spans_with_a_unit_and_names_the_call_that_helps() {
    let unit = "(if the clock counts nanoseconds)";
    let remedy = "`set_election_timeout` sets the election timeout together with the options \
                  that depend on it";
    let check = |change: fn(&mut Options), expected: &str| {
        let mut options = Options::default();
        change(&mut options);
        assert_eq!(options.validate().unwrap_err().to_string(), expected);
    };
    check(
        |options| options.election_timeout = Span::from_secs(5),
        &format!("option disk_stall_timeout is 2s, expected at least 5s {unit}; {remedy}"),
    );
    check(
        |options| options.lease_promise = Span::from_secs(1),
        &format!("option lease_promise is 1s, expected at most 250ms {unit}; {remedy}"),
    );
    check(
        |options| options.heartbeat_interval = Span(0),
        &format!("option heartbeat_interval is 0ns, expected at least 1ns {unit}"),
    );
    check(
        |options| options.priority = 256,
        "option priority is 256, expected 0 to 255",
    );
}

#[test]
fn an_error_of_a_host_names_the_call_for_hosts() {
    for link_timeout in [Span::from_millis(60), Span::from_secs(60)] {
        let mut options = GroupsOptions::default();
        options.link_timeout = link_timeout;
        let error = options.validate().unwrap_err().to_string();
        assert!(
            error.contains("of `HostOptions` or `GroupsOptions`"),
            "{error}"
        );
    }
}
