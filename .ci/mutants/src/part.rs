//! Divides the mutants into parts of about the same size, each with mutants from all files.

use std::str::FromStr;

/// One of several parts, written as `2/4`.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    /// Counted from 1.
    number: u64,
    parts: u64,
}

impl Part {
    /// Takes the hash of a mutant, which does not change with unrelated code.
    pub const fn contains(self, hash: u64) -> bool {
        hash % self.parts == self.number % self.parts
    }
}

impl FromStr for Part {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((number, parts)) = text.split_once('/')
            && let (Ok(number), Ok(parts)) = (number.parse(), parts.parse())
            && (1..=parts).contains(&number)
        {
            return Ok(Self { number, parts });
        }
        Err(format!("expected K/N with K from 1 to N, found {text}"))
    }
}

#[cfg(test)]
mod tests {
    use super::Part;

    #[test]
    fn each_mutant_is_in_exactly_one_part() {
        let parts = ["1/3", "2/3", "3/3"].map(|text| text.parse::<Part>().expect("a part"));
        for mutant in 1..10 {
            let containing = parts.iter().filter(|part| part.contains(mutant));
            assert_eq!(containing.count(), 1, "mutant {mutant}");
        }
    }

    #[test]
    fn a_part_that_does_not_exist_is_refused() {
        for text in ["0/3", "4/3", "1/0", "3", "a/b"] {
            assert!(text.parse::<Part>().is_err(), "{text}");
        }
    }
}
