//! `--to` and `--timeout`: sends a request to a node and waits for its outcome.

use std::time::Duration;

use clap::builder::TypedValueParser as _;
use raft_kv::resp::{Link, Reply};
use serde_json::Value;

use super::error_text::verb;
use super::{CallError, STATUS_TIMEOUT, ask, ask_status, connect};
use crate::args;
use crate::clock::{now, sleep};
use crate::failure::{Failure, OutcomeUnknown};

/// The longest wait for an outcome, in seconds: a day.
const TIMEOUT_MAX: u64 = 86_400;
/// The maximum number of attempts, if the cluster refuses a request only for the moment.
const ATTEMPTS: u32 = 25;
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(200);
/// A request that is refused after this time is not repeated: the node has waited for a leader itself.
const ATTEMPT_MAX: Duration = Duration::from_secs(20);
/// The beginning of the error while another change of membership is in progress. That change may take hours.
const OTHER_CHANGE: &str = "BUSY another membership change is in progress";
/// Sockets do not accept a timeout of zero.
const SOCKET_TIMEOUT_MIN: Duration = Duration::from_millis(1);

/// The node that receives the request.
#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// The client address of any node of the cluster.
    #[arg(long, value_name = "HOST:PORT", value_parser = args::host_port, default_value = "127.0.0.1:6379")]
    to: String,
    /// The maximum time to wait for the outcome, including retries, in seconds or as 5m.
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = args::seconds(1..=TIMEOUT_MAX).map(Duration::from_secs))]
    timeout: Duration,
}

impl Target {
    /// Returns a target for each of these addresses, or this one if there are none.
    pub(crate) fn or_each(&self, addresses: &[String]) -> Vec<(String, Self)> {
        let addresses = if addresses.is_empty() {
            std::slice::from_ref(&self.to)
        } else {
            addresses
        };
        let target = |to: String| (to.clone(), Self { to, ..*self });
        addresses.iter().cloned().map(target).collect()
    }

    /// Sends a request and waits for its outcome.
    pub(crate) fn administer(&self, words: &[String]) -> Result<Reply, Failure> {
        let to = &self.to;
        let unknown = |error: String| OutcomeUnknown {
            verb: verb(&words[0]),
            to: to.clone(),
            error,
            shows: match verb(&words[0]) {
                // These concern only the node that received the request.
                "init" | "solo" | "reset" | "snapshot" | "record" => "status",
                _ => "members",
            },
        };
        // One connection for all attempts: the next one could reach another cluster.
        let mut link = self.connect()?;
        match self.repeat(|left| ask(&mut link, words, left)) {
            Ok(answer) => Ok(answer),
            Err(CallError::Refused(error)) if error.starts_with("UNKNOWN ") => {
                Err(unknown(error).into())
            }
            Err(CallError::NotAnswered(error)) => Err(unknown(error.to_string()).into()),
            Err(
                error @ (CallError::NotAsked(_) | CallError::Refused(_) | CallError::Nonsense(_)),
            ) => Err(format!("{to}: {error}").into()),
        }
    }

    /// Connects to the node, for several requests.
    pub(crate) fn connect(&self) -> Result<Link, Failure> {
        connect(&self.to, self.timeout).map_err(|error| format!("{}: {error}", self.to).into())
    }

    /// Waits until the status of the node has this standing. While the node restarts, it has none.
    pub(crate) fn wait_for_standing(&self, standing: &str) -> Result<(), Failure> {
        let end = now() + self.timeout;
        while now() < end {
            let status = ask_status(&self.to, STATUS_TIMEOUT).ok();
            let status = status.and_then(|json| serde_json::from_str::<Value>(&json).ok());
            if status.is_some_and(|status| status["standing"] == standing) {
                return Ok(());
            }
            sleep(BETWEEN_ATTEMPTS);
        }
        let to = &self.to;
        let error = format!(
            "the data of the node at {to} is deleted, but it does not answer again: start it"
        );
        Err(error.into())
    }

    /// Sends a request with `send`, which gets the time left. Repeats it for a while if it had no effect and may soon succeed.
    pub(crate) fn repeat(
        &self,
        mut send: impl FnMut(Duration) -> Result<Reply, CallError>,
    ) -> Result<Reply, CallError> {
        let end = now() + self.timeout;
        let mut attempts = 0;
        loop {
            let start = now();
            let left = end.saturating_duration_since(start);
            let answer = send(left.max(SOCKET_TIMEOUT_MIN));
            attempts += 1;
            let time_left = now() + BETWEEN_ATTEMPTS < end;
            let took = now() - start;
            match answer {
                Err(CallError::Refused(error))
                    if time_left && is_repeated(&error, attempts, took) =>
                {
                    sleep(BETWEEN_ATTEMPTS);
                }
                answer => return answer,
            }
        }
    }
}

/// Whether to send a request again that the cluster refused only for the moment.
fn is_repeated(error: &str, attempts: u32, took: Duration) -> bool {
    let kinds = ["BUSY ", "CLUSTERDOWN ", "NOTLEADER "];
    let is_early = kinds.iter().any(|kind| error.starts_with(kind));
    (is_early && attempts < ATTEMPTS && took < ATTEMPT_MAX) || error.starts_with(OTHER_CHANGE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a repeated `attach` gave up after seconds, while the first one was sending a large snapshot.
    #[test]
    fn a_request_waits_for_another_change_until_its_timeout() {
        let change = format!("{OTHER_CHANGE}: add node 2");
        assert!(is_repeated(&change, ATTEMPTS * 100, ATTEMPT_MAX));
        let busy = "BUSY the leader is transferring leadership";
        let at_once = Duration::ZERO;
        assert!(is_repeated(busy, 1, at_once) && !is_repeated(busy, ATTEMPTS, at_once));
        assert!(!is_repeated(busy, 1, ATTEMPT_MAX));
        assert!(!is_repeated("ERR node 2 is not a member", 1, at_once));
    }
}
