//! Asks the resolver of the operating system for a name, and tells an answer from a failure.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use raft_core::Span;

use crate::os::clock;
use crate::text::read_text;

/// Just below the shortest timeout that a resolver can have.
const ANSWER_MAX: Span = Span::from_millis(900);
/// The file in which glibc finds the order of its sources. Other systems lack it.
const NAME_SERVICES: &str = "/etc/nsswitch.conf";

/// The reason why a lookup has found no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LookupError {
    /// The resolver says that the name has none. Its former addresses may belong to anybody.
    #[error("{0}")]
    NoSuchName(String),
    /// The resolver has failed, so the last known addresses are the best guess.
    #[error("{0}")]
    Failed(String),
}

/// Returns the addresses of `host:port`, and blocks meanwhile.
pub(super) fn resolve(name: &str) -> Result<Vec<SocketAddr>, LookupError> {
    let explain = |error: io::Error| format!("cannot resolve {name}: {error}");
    let Some((host, port)) = name.rsplit_once(':') else {
        let error = io::Error::new(ErrorKind::InvalidInput, "it has no port");
        return Err(LookupError::Failed(explain(error)));
    };
    let hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };
    let asked = clock::now();
    match getaddrinfo(Some(host), Some(port), Some(hints)) {
        Ok(found) => Ok(found.flatten().map(|found| found.sockaddr).collect()),
        Err(error) => {
            let took = clock::now() - asked;
            let services = || read_text(Path::new(NAME_SERVICES)).unwrap_or_default();
            if is_definite(error.kind(), took) && !hides_failures(&services()) {
                Err(LookupError::NoSuchName(explain(error.into())))
            } else {
                Err(LookupError::Failed(explain(error.into())))
            }
        }
    }
}

/// Returns whether an error shows that a name has no address.
///
/// glibc reports NXDOMAIN as `NoName`, and an answer without addresses as `NoData`. SERVFAIL, a
/// refusal and silence are `Again`. But it reports only its last attempt: a timeout or a
/// refusal becomes `NoName` if a later search domain lacks the name. Only the timeout can be told.
fn is_definite(kind: LookupErrorKind, took: Span) -> bool {
    matches!(kind, LookupErrorKind::NoName | LookupErrorKind::NoData) && took < ANSWER_MAX
}

/// Returns whether the text of [`NAME_SERVICES`] has a source of host names after `dns`. glibc then
/// reports every failure of the name server as `NoName`, because that source lacks the name.
fn hides_failures(services: &str) -> bool {
    // For glibc, the colon is optional, the last line counts, and `#` begins no comment inside it.
    let words = |line| str::split(line, [' ', '\t', ':', '[']).filter(|word| !word.is_empty());
    let mut lines = services.lines().map(words);
    let Some(mut sources) = lines.rfind(|line| line.clone().next() == Some("hosts")) else {
        return false;
    };
    sources.any(|source| source == "dns") && sources.next().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prompt_denial_is_definite() {
        for (kind, millis, expected) in [
            (LookupErrorKind::NoName, 20, true),
            (LookupErrorKind::NoData, 20, true),
            (LookupErrorKind::NoName, 1_000, false),
            (LookupErrorKind::Again, 20, false),
            (LookupErrorKind::Fail, 20, false),
            (LookupErrorKind::System, 20, false),
        ] {
            let found = is_definite(kind, Span::from_millis(millis));
            assert_eq!(found, expected, "{kind:?} after {millis} ms");
        }
    }

    /// Regression: with `myhostname` after `dns`, nodes forgot their peers when the name server
    /// failed, and the cluster stopped at the next loss of its connections.
    #[test]
    fn a_source_after_dns_hides_the_failures_of_the_name_server() {
        for (services, expected) in [
            ("passwd: files\nhosts:      files dns myhostname\n", true),
            ("# hosts: files dns\nhosts: dns files", true),
            ("hosts: files dns\nnetworks: dns files", false),
            ("hosts: files dns # myhostname", true),
            ("hosts : files dns[NOTFOUND=return] myhostname", true),
            ("hosts: files dns\nhosts\tfiles dns myhostname", true),
            ("hosts: myhostname resolve [!UNAVAIL=return] dns", false),
            ("hosts: files", false),
            ("", false),
        ] {
            assert_eq!(hides_failures(services), expected, "{services}");
        }
    }
}
