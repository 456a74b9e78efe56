//! Log lines about certificates that expire.

use tracing::{error, warn};

use crate::status::CertificateStatus;

/// The reason to refuse the expired certificate of another node.
pub(crate) const EXPIRED: &str =
    "the certificate of that node has expired: renew it there, or correct the clock";

/// The reason to refuse a program at the port for peers that shows no certificate.
pub(crate) const NO_CERTIFICATE: &str = "the connecting program has no certificate of a node";

const DAY: u64 = 86_400;
/// The time before the expiry from which a certificate should be renewed, unless it is valid for a short time only.
const RENEWED_BEFORE: u64 = 30 * DAY;

/// The certificates whose expiry was logged.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    own: Told,
    authority: Told,
}

/// The last log line about a certificate: the time at which the certificate expires, whether it had expired, and the time
/// of the line.
type Told = Option<(u64, bool, u64)>;

impl Expiry {
    /// Logs which certificates expire soon or have expired: once, and then daily. Times are in seconds since 1970.
    pub(crate) fn check(&mut self, certificates: &CertificateStatus, now: u64) {
        let lifetime = certificates.expires.zip(certificates.valid_from);
        let lifetime = lifetime.map_or(u64::MAX, |(end, start)| end.saturating_sub(start));
        match news(&mut self.own, certificates.expires, lifetime, now) {
            None => {}
            Some(When::Past) => error!(
                "the certificate of this node has expired: nodes and clients refuse new connections with it; renew it, or \
                 correct the clock of this machine"
            ),
            Some(When::Within(time)) => {
                warn!("the certificate of this node expires within {time}: renew it");
            }
        }
        let end = certificates.authority_expires;
        match news(&mut self.authority, end, u64::MAX, now) {
            None => {}
            Some(When::Past) => error!(
                "a certificate in the file of the authority has expired: the certificates that it signed are refused"
            ),
            Some(When::Within(time)) => warn!(
                "a certificate in the file of the authority expires within {time}: replace the authority"
            ),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum When {
    Past,
    /// The remaining time, rounded up.
    Within(String),
}

/// Returns what to log about a certificate now, if anything.
fn news(told: &mut Told, end: Option<u64>, lifetime: u64, now: u64) -> Option<When> {
    let end = end?;
    let left = end.saturating_sub(now);
    // Certificates that are valid for days are renewed automatically after two thirds of that time.
    if left > RENEWED_BEFORE.min(lifetime / 3) {
        return None;
    }
    let is_over = left == 0;
    let is_known = told
        .is_some_and(|(known, was_over, at)| known == end && was_over == is_over && now < at + DAY);
    if is_known {
        return None;
    }
    *told = Some((end, is_over, now));
    Some(match left {
        0 => When::Past,
        1..7_200 => When::Within(format!("{} min", left.div_ceil(60))),
        7_200..172_800 => When::Within(format!("{} h", left.div_ceil(3_600))),
        172_800.. => When::Within(format!("{} days", left.div_ceil(DAY))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the times at which something is logged about a certificate that expires after `lifetime`.
    fn announcements(lifetime: u64, step: u64) -> Vec<(u64, When)> {
        let mut told = None;
        let times = (0..=lifetime + DAY).step_by(usize::try_from(step).unwrap());
        let found = times.filter_map(|now| {
            let when = news(&mut told, Some(lifetime), lifetime, now)?;
            Some((now, when))
        });
        found.collect()
    }

    /// Regression: certificates expired without a line in any log.
    #[test]
    fn an_expiry_is_logged_daily_in_advance_and_when_due() {
        let announced = announcements(365 * DAY, 3_600);
        let first = (335 * DAY, When::Within("30 days".to_string()));
        let last = (364 * DAY, When::Within("24 h".to_string()));
        assert_eq!((&announced[0], &announced[29]), (&first, &last));
        assert_eq!(announced[30], (365 * DAY, When::Past));
        assert_eq!(announced.len(), 32, "and again a day later");
    }

    #[test]
    fn a_one_day_certificate_is_announced_hours_before_its_expiry() {
        let announced = announcements(DAY, 600);
        let soon = When::Within("8 h".to_string());
        assert_eq!(announced[..2], [(16 * 3_600, soon), (DAY, When::Past)]);
    }

    #[test]
    fn a_renewed_certificate_is_not_announced() {
        let mut told = None;
        assert!(news(&mut told, Some(DAY), u64::MAX, 0).is_some());
        assert_eq!(news(&mut told, Some(366 * DAY), 366 * DAY, 1), None);
        assert!(news(&mut told, Some(2), u64::MAX, 1).is_some());
    }
}
