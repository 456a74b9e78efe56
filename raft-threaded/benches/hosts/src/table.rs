//! Judges figures against their targets, and prints them as a Markdown table.

use crate::figures::{Spread, thousandths, write_thousandths};

/// One figure of `Host`, with a value for each round.
pub(crate) struct Row {
    name: String,
    write: fn(u64) -> String,
    ours: Vec<u64>,
    /// The values of the same rounds with which they are compared.
    other: Option<Vec<u64>>,
    target: Option<Target>,
}

/// A limit for the median ratio in thousandths, or without a comparison for the value of every round.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    AtLeast(u64),
    AtMost(u64),
}

impl Row {
    pub(crate) fn new(name: impl Into<String>, write: fn(u64) -> String, ours: Vec<u64>) -> Self {
        Self {
            name: name.into(),
            write,
            ours,
            other: None,
            target: None,
        }
    }

    pub(crate) fn beside(mut self, other: Vec<u64>) -> Self {
        self.other = Some(other);
        self
    }

    pub(crate) fn target(mut self, target: Target) -> Self {
        self.target = Some(target);
        self
    }

    fn ratios(&self) -> Option<Spread> {
        let pairs = self.ours.iter().zip(self.other.as_ref()?);
        Spread::of(pairs.map(|(ours, other)| thousandths(*ours, *other)))
    }

    fn meets(&self, target: Target) -> bool {
        let median = self.ratios().map(|ratios| vec![ratios.median]);
        let mut judged = median.as_ref().unwrap_or(&self.ours).iter();
        match target {
            Target::AtLeast(limit) => judged.all(|value| *value >= limit),
            Target::AtMost(limit) => judged.all(|value| *value <= limit),
        }
    }

    fn cells(&self) -> [Option<String>; 5] {
        let show = |values: &Vec<u64>| Some(Spread::of(values.clone())?.show(self.write));
        let write_limit = |limit| match self.other {
            Some(_) => format!("{} ×", write_thousandths(limit)),
            None => (self.write)(limit),
        };
        let write_target = |target| match target {
            Target::AtLeast(limit) => format!("≥ {}", write_limit(limit)),
            Target::AtMost(limit) => format!("≤ {}", write_limit(limit)),
        };
        let verdict = |target| if self.meets(target) { "yes" } else { "**no**" }.to_owned();
        [
            show(&self.ours),
            self.other.as_ref().and_then(show),
            self.ratios().map(|ratios| ratios.show(write_thousandths)),
            self.target.map(write_target),
            self.target.map(verdict),
        ]
    }
}

pub(crate) fn print_header() {
    println!("| figure | `Host` | compared with | ratio | target | met |");
    println!("| --- | --: | --: | --: | --: | --- |");
}

pub(crate) fn print(rows: &[Row]) {
    for row in rows {
        let cells = row.cells().map(|cell| cell.unwrap_or_else(|| "–".into()));
        println!("| {} | {} |", row.name, cells.join(" | "));
    }
}
