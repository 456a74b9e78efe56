//! Medians and ranges over several rounds, and their format in tables.

/// Result of one load on one system.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Figure {
    /// Requests per second.
    pub(crate) rate: u64,
    /// Median latency in microseconds.
    pub(crate) p50: u64,
    /// 99th percentile of the latency in microseconds.
    pub(crate) p99: u64,
}

/// Median, minimum and maximum of some numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spread {
    pub(crate) least: u64,
    pub(crate) median: u64,
    pub(crate) most: u64,
}

impl Spread {
    /// Returns `None` if there are no numbers.
    pub(crate) fn of(numbers: impl IntoIterator<Item = u64>) -> Option<Self> {
        let mut numbers: Vec<u64> = numbers.into_iter().collect();
        numbers.sort_unstable();
        let (least, most) = (*numbers.first()?, *numbers.last()?);
        let half = numbers.len() / 2;
        // An even count has two middle numbers.
        let median = if numbers.len().is_multiple_of(2) {
            numbers[half - 1].midpoint(numbers[half])
        } else {
            numbers[half]
        };
        Some(Self {
            least,
            median,
            most,
        })
    }

    /// Formats the numbers for a table, as `median (minimum–maximum)`.
    pub(crate) fn show(self, write: fn(u64) -> String) -> String {
        let Self {
            least,
            median,
            most,
        } = self;
        if least == most {
            return write(median);
        }
        format!("{} ({}–{})", write(median), write(least), write(most))
    }
}

/// Returns the quotient in thousandths, rounded.
pub(crate) fn thousandths(this: u64, that: u64) -> u64 {
    (this * 1_000 + that / 2) / that.max(1)
}

/// Formats a number of thousandths with two or three significant digits.
pub(crate) fn write_thousandths(number: u64) -> String {
    let digits = match number {
        0..200 => 3,
        200..9_995 => 2,
        9_995..99_950 => 1,
        _ => 0,
    };
    let unit = 10_u64.pow(3 - digits);
    let rounded = (number + unit / 2) / unit;
    let one = 10_u64.pow(digits);
    let (whole, part) = (rounded / one, rounded % one);
    let width = digits as usize;
    if width == 0 {
        return whole.to_string();
    }
    format!("{whole}.{part:0width$}")
}

/// Formats requests per second, in thousands from 1,000 on.
pub(crate) fn write_rate(rate: u64) -> String {
    if rate < 1_000 {
        return rate.to_string();
    }
    format!("{} k", write_thousandths(rate))
}

/// Formats microseconds as milliseconds.
pub(crate) fn write_millis(micros: u64) -> String {
    write_thousandths(micros)
}

/// Parses milliseconds such as `0.391` into microseconds.
pub(crate) fn read_millis(text: &str) -> Option<u64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let part: String = part.chars().chain("000".chars()).take(3).collect();
    Some(whole.parse::<u64>().ok()? * 1_000 + part.parse::<u64>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_rounded_to_significant_digits() {
        let rates = [351, 1_020, 9_996, 12_345, 99_949, 480_700];
        let written = rates.map(write_rate);
        let expected = ["351", "1.02 k", "10.0 k", "12.3 k", "99.9 k", "481 k"];
        assert_eq!(written, expected);
        let millis = [4, 391, 1_600, 37_000].map(write_millis);
        assert_eq!(millis, ["0.004", "0.39", "1.60", "37.0"]);
    }

    #[test]
    fn redis_benchmark_latencies_are_read_in_microseconds() {
        let read = ["0.391", "12", "1.5", "x", "1.x"].map(read_millis);
        assert_eq!(read, [Some(391), Some(12_000), Some(1_500), None, None]);
    }

    #[test]
    fn a_spread_shows_the_median_and_the_range() {
        let spread = Spread::of([7, 1, 5]).unwrap();
        assert_eq!(spread.show(|n| n.to_string()), "5 (1–7)");
        assert_eq!(Spread::of([1, 9, 3, 4]).unwrap().median, 3);
        assert_eq!(Spread::of([4]).unwrap().show(|n| n.to_string()), "4");
        assert!(Spread::of([]).is_none());
    }
}
