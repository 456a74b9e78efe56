//! Decimal numbers of `INCRBYFLOAT`.
//!
//! Redis adds with the 64 significant bits of x86's `long double` and writes up to 17 decimals, so that `0.1` and `0.2`
//! are `0.3`. Fixed-point numbers with 17 decimals give the same text, on every processor.

use std::fmt;

/// The number of decimals.
const DECIMALS: i32 = 17;
const ONE: i128 = 10_i128.pow(DECIMALS.unsigned_abs());
/// The maximum number of digits of a number that fits.
const DIGITS_MAX: usize = 38;

/// A number, in units of its last decimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Decimal(i128);

/// The reason why a text is not such a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotDecimal {
    Malformed,
    /// It is infinite, or has more than 21 digits before the point.
    TooLarge,
}

impl Decimal {
    pub(crate) const ZERO: Self = Self(0);

    /// Parses a number with an optional sign, point and exponent.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, NotDecimal> {
        let text = core::str::from_utf8(text).map_err(|_| NotDecimal::Malformed)?;
        let negative = text.starts_with('-');
        let text = text.strip_prefix(['-', '+']).unwrap_or(text);
        if text.eq_ignore_ascii_case("inf") || text.eq_ignore_ascii_case("infinity") {
            return Err(NotDecimal::TooLarge);
        }
        let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let exponent: i32 = exponent.parse().map_err(|_| NotDecimal::Malformed)?;
        let exponent = exponent.clamp(-10_000, 10_000);
        let (whole, part) = number.split_once('.').unwrap_or((number, ""));
        let digits = [whole, part].concat();
        if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
            return Err(NotDecimal::Malformed);
        }
        // The number of digits up to the last decimal that is kept.
        let kept = i64::from(exponent) + i64::from(DECIMALS) + whole.len() as i64;
        let kept = usize::try_from(kept).unwrap_or(0);
        let rounds_up = kept < digits.len() && digits.as_bytes()[kept] >= b'5';
        let digits = format!("{digits:0<kept$}");
        let digits = digits[..kept].trim_start_matches('0');
        if digits.len() > DIGITS_MAX {
            return Err(NotDecimal::TooLarge);
        }
        // The limit on the digits rules out an overflow.
        let append = |units: i128, digit: u8| units * 10 + i128::from(digit - b'0');
        let units = digits.bytes().fold(0, append) + i128::from(rounds_up);
        Ok(Self(if negative { -units } else { units }))
    }

    pub(crate) fn checked_add(self, other: Self) -> Option<Self> {
        self.0.checked_add(other.0).map(Self)
    }
}

/// Formats the number without an exponent, trailing zeros or a negative zero, as Redis does.
impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = self.0.unsigned_abs();
        let whole = units / ONE.unsigned_abs();
        let part = units % ONE.unsigned_abs();
        let sign = if self.0 < 0 { "-" } else { "" };
        write!(f, "{sign}{whole}")?;
        if part == 0 {
            return Ok(());
        }
        let part = format!("{part:017}");
        write!(f, ".{}", part.trim_end_matches('0'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(one: &str, other: &str) -> String {
        let parse = |text: &str| Decimal::parse(text.as_bytes()).unwrap();
        parse(one).checked_add(parse(other)).unwrap().to_string()
    }

    /// Values of Redis' own tests and documentation.
    #[test]
    fn sums_are_formatted_as_in_redis() {
        for (one, other, expected) in [
            ("0", "1", "1"),
            ("1", "0.25", "1.25"),
            ("10.50", "0.1", "10.6"),
            ("0.1", "0.2", "0.3"),
            ("17179869184", "1.5", "17179869185.5"),
            ("1", "-1.1", "-0.1"),
            ("5.0e3", "2.0e2", "5200"),
            ("3", "1.23", "4.23"),
            ("-0.5", "0.5", "0"),
            ("1e-17", "0", "0.00000000000000001"),
            ("1e-18", "0", "0"),
            ("6e-18", "0", "0.00000000000000001"),
            ("1.", ".5", "1.5"),
            ("0", "123456789012345678901", "123456789012345678901"),
        ] {
            assert_eq!(sum(one, other), expected, "{one} + {other}");
        }
    }

    #[test]
    fn malformed_and_too_large_numbers_are_refused() {
        let parse = |text: &str| Decimal::parse(text.as_bytes());
        for text in [
            "", "-", ".", " 1", "1 ", "1e", "e1", "0x1", "abc", "1.2.3", "nan", "--1", "1e1.5",
        ] {
            assert_eq!(parse(text), Err(NotDecimal::Malformed), "{text}");
        }
        for text in ["+inf", "1e22", "1e2147483647", "9999999999999999999999"] {
            assert_eq!(parse(text), Err(NotDecimal::TooLarge), "{text}");
        }
    }

    properties! {
        fn printed_decimals_parse_to_the_same_value(number: i64, exponent: u8) -> bool {
            let text = format!("{number}e-{}", exponent % 17);
            let read = Decimal::parse(text.as_bytes()).unwrap();
            Decimal::parse(read.to_string().as_bytes()) == Ok(read)
        }
    }
}
