//! Bulk writes with `raft-kv bench`.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::Failure;
use crate::clock::now;
use crate::systems::Scene;

/// Interval between two calls of the observer.
const LOOK: Duration = Duration::from_millis(100);
/// Time limit of all writes.
const PATIENCE: Duration = Duration::from_secs(3_600);

/// A number of SETs, in an order given by the seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writes {
    pub(crate) requests: u64,
    pub(crate) clients: u64,
    /// Outstanding writes per client.
    pub(crate) pipeline: u64,
    pub(crate) keys: u64,
    pub(crate) value_bytes: u64,
    /// Unique within a scene, because it names the log file.
    pub(crate) seed: u64,
}

/// Result of the writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Written {
    /// Answered writes per second.
    pub(crate) rate: u64,
    /// Writes that were refused or never answered.
    pub(crate) failed: u64,
}

impl Writes {
    /// Sends the writes to a local port and calls `look` periodically meanwhile.
    ///
    /// # Errors
    ///
    /// The load or `look` fails, or the run was interrupted.
    pub(crate) fn run(
        self,
        scene: &Scene,
        port: u16,
        mut look: impl FnMut() -> Result<(), Failure>,
    ) -> Result<Written, Failure> {
        let mut bench = Command::new(&scene.raft_kv);
        bench
            .args(["bench", "--json"])
            .arg(format!("--to=127.0.0.1:{port}"))
            .arg(format!("--requests={}", self.requests))
            .arg(format!("--clients={}", self.clients))
            .arg(format!("--pipeline={}", self.pipeline))
            .arg(format!("--keys={}", self.keys))
            .arg(format!("--value-bytes={}", self.value_bytes))
            .arg(format!("--seed={}", self.seed));
        let log = scene.log(&format!("writes-{}.log", self.seed));
        let mut load = scene.stage.start(&mut bench, log)?;
        let end = now() + PATIENCE;
        let status = loop {
            if let Some(status) = load.ended_within(LOOK)? {
                break status;
            }
            scene.stage.check()?;
            look()?;
            if now() >= end {
                return Err(load.failed("the writes timed out"));
            }
        };
        scene.stage.check()?;
        if !status.success() {
            return Err(load.failed("the writes failed"));
        }
        let said: Value = serde_json::from_str(&load.said()?)?;
        Ok(written(&said).ok_or("the report of raft-kv bench lacks a field")?)
    }
}

/// Reads the report of `raft-kv bench`.
fn written(report: &Value) -> Option<Written> {
    let number = |name: &str| report[name].as_u64();
    let errors = report["errors"].as_object()?;
    let errors = errors.values().map(|errors| errors["count"].as_u64());
    let errors = errors.sum::<Option<u64>>()?;
    Some(Written {
        rate: number("requests_per_second")?,
        failed: errors + number("lost")? + number("unanswered")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_write_without_success_counts_as_failed() {
        let report = json!({
            "requests_per_second": 1_234,
            "errors": { "BUSY": { "count": 2 }, "UNKNOWN": { "count": 3 } },
            "lost": 10,
            "unanswered": 100,
        });
        let expected = Written {
            rate: 1_234,
            failed: 115,
        };
        assert_eq!(written(&report), Some(expected));
        assert_eq!(written(&json!({ "errors": {} })), None);
    }
}
