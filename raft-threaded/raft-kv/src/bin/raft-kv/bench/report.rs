//! The results of a load, as a table for people and as JSON for scripts.

use serde_json::{Map, Value, json};

use super::Arguments;
use super::tally::Tally;

/// The reported latencies: names in the table and in JSON, and quantiles.
const QUANTILES: [(&str, &str, f64); 5] = [
    ("p50", "p50", 0.5),
    ("p90", "p90", 0.9),
    ("p99", "p99", 0.99),
    ("p99.9", "p999", 0.999),
    ("max", "max", 1.0),
];

/// The results of a load.
#[derive(Debug)]
pub(super) struct Report<'a> {
    pub(super) arguments: &'a Arguments,
    pub(super) tally: Tally,
    /// The duration of the measured part, in nanoseconds.
    pub(super) elapsed: u64,
}

impl Report<'_> {
    /// Returns the answers per second.
    fn throughput(&self) -> u64 {
        let answers = u128::from(self.tally.answered()) * 1_000_000_000;
        u64::try_from(answers / u128::from(self.elapsed.max(1))).unwrap_or(u64::MAX)
    }

    /// Returns the rows of the table.
    pub(super) fn rows(&self) -> Vec<(String, String)> {
        let tally = &self.tally;
        let mut rows: Vec<(String, String)> = Vec::new();
        let mut row = |name: &str, text: String| rows.push((name.to_string(), text));
        let answered = tally.answered();
        let lost = tally.lost;
        let unanswered = tally.unanswered;
        let requests = format!("{answered} answered, {lost} lost, {unanswered} unanswered");
        row("requests", requests);
        let reads = tally.reads;
        let not_found = tally.not_found;
        let reads = format!("{reads}, {not_found} of which found no value");
        row("reads", reads);
        row("writes", tally.writes.to_string());
        if tally.errors.is_empty() {
            row("errors", "none".to_string());
        }
        for (kind, errors) in &tally.errors {
            // Escaped, because a server's text could control this terminal.
            let kind = kind.escape_debug();
            let example = errors.example.escape_debug();
            let count = errors.count;
            row("errors", format!("{count} {kind}, the first: {example}"));
        }
        row("reconnects", tally.reconnects.to_string());
        let rate = self.throughput();
        let seconds = thousandths(self.elapsed / 1_000_000);
        let throughput = format!("{rate} requests per second, for {seconds} s");
        row("throughput", throughput);
        for (name, _, quantile) in QUANTILES {
            let latency = tally.latencies.value_at_quantile(quantile);
            row(name, format!("{} ms", thousandths(latency / 1_000)));
        }
        rows
    }

    /// Returns all results as JSON.
    pub(super) fn json(&self) -> Value {
        let load = self.arguments;
        let tally = &self.tally;
        let errors = tally.errors.iter().map(|(kind, errors)| {
            let errors = json!({ "count": errors.count, "example": errors.example });
            (kind.clone(), errors)
        });
        let latencies = QUANTILES.iter().map(|(_, name, quantile)| {
            let latency = tally.latencies.value_at_quantile(*quantile);
            ((*name).to_string(), json!(latency / 1_000))
        });
        json!({
            "to": load.servers(),
            "clients": load.clients,
            "pipeline": load.pipeline,
            "rate": load.rate,
            "warmup_s": load.warmup,
            "keys": load.mix.keys,
            "value_bytes": load.mix.value_bytes,
            "reads_percent": load.mix.reads,
            "seed": load.mix.seed,
            "answered": tally.answered(),
            "reads": tally.reads,
            "not_found": tally.not_found,
            "writes": tally.writes,
            "errors": errors.collect::<Map<_, _>>(),
            "lost": tally.lost,
            "unanswered": tally.unanswered,
            "reconnects": tally.reconnects,
            "elapsed_ms": self.elapsed / 1_000_000,
            "requests_per_second": self.throughput(),
            "latency_us": latencies.collect::<Map<_, _>>(),
        })
    }
}

/// Formats a number of thousandths as a decimal fraction.
fn thousandths(number: u64) -> String {
    format!("{}.{:03}", number / 1_000, number % 1_000)
}

#[cfg(test)]
pub(super) mod tests {
    use clap::Parser;

    use super::super::replies::Outcome;
    use super::super::requests::Kind;
    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: Arguments,
    }

    pub(in super::super) fn arguments(flags: &str) -> Arguments {
        Line::parse_from(format!("bench {flags}").split_whitespace()).arguments
    }

    /// Passes the report of a load that ended with this answer to `tell`.
    pub(in super::super) fn check(last: Outcome, tell: impl FnOnce(&Report<'_>)) {
        let mut tally = Tally::new();
        for millis in 1..=99 {
            tally.answer(Kind::Write, Outcome::Done, millis * 1_000_000, 0);
        }
        tally.answer(Kind::Read, last, 250_000_000, 0);
        tell(&Report {
            arguments: &arguments("--to db1:6379 --reads 25 --rate 100"),
            tally,
            elapsed: 2_500_000_000,
        });
    }

    fn refused() -> Outcome {
        Outcome::Error("BUSY \u{1b}[2J".to_string())
    }

    #[test]
    fn the_table_shows_throughput_latencies_and_errors() {
        check(refused(), |report| {
            let rows = report.rows();
            let row = |name: &str| {
                let row = rows.iter().find(|(found, _)| found == name);
                &row.unwrap().1[..]
            };
            assert_eq!(row("requests"), "100 answered, 0 lost, 0 unanswered");
            assert_eq!(row("throughput"), "40 requests per second, for 2.500 s");
            assert_eq!(row("errors"), r"1 BUSY, the first: BUSY \u{1b}[2J");
            for (name, millis) in [("p50", 50), ("p90", 90), ("p99", 99), ("max", 250)] {
                let found = row(name);
                assert!(found.starts_with(&format!("{millis}.")), "{name}: {found}");
            }
        });
    }

    #[test]
    fn json_contains_integers_in_the_named_units() {
        check(refused(), |report| {
            let json = report.json();
            assert_eq!(json["answered"], 100);
            assert_eq!(json["reads"], 1);
            assert_eq!(json["requests_per_second"], 40);
            assert_eq!(json["errors"]["BUSY"]["count"], 1);
            assert_eq!(json["rate"], 100);
            let p99 = json["latency_us"]["p99"].as_u64().unwrap();
            assert!((98_900..99_200).contains(&p99), "{p99}");
        });
    }

    #[test]
    fn a_load_without_replies_can_be_reported() {
        let report = Report {
            arguments: &arguments("--to db1:6379"),
            tally: Tally::new(),
            elapsed: 1,
        };
        let last = report.rows().pop().unwrap();
        assert_eq!(last, ("max".to_string(), "0.000 ms".to_string()));
    }
}
