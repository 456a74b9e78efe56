//! Stores the result of each mutant as it arrives, so that an interrupted run can go on.
//!
//! The file has a line of JSON for each change, and only grows. Delete it to forget all results.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::run::Fate;
use crate::tree::told;

/// The code and the options with which a mutant was tested.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    pub commit: String,
    pub options: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    pub fate: Fate,
    pub origin: Origin,
}

#[derive(Serialize, Deserialize)]
enum Change {
    /// A run is about to test these mutants. Their earlier outcomes count until then.
    Planned(Vec<String>),
    Tested {
        key: String,
        outcome: Outcome,
    },
}

/// The latest outcome of each mutant, by its key.
pub struct Results {
    path: PathBuf,
    file: File,
    outcomes: BTreeMap<String, Outcome>,
    planned: BTreeSet<String>,
}

impl Results {
    pub fn open(path: &Path) -> Result<Self, String> {
        let file = File::options().append(true).create(true).open(path);
        let mut results = Self {
            path: path.to_owned(),
            file: file.map_err(told(path))?,
            outcomes: BTreeMap::new(),
            planned: BTreeSet::new(),
        };
        let stored = fs::read(path).map_err(told(path))?;
        for line in stored.split(|byte| *byte == b'\n') {
            // An interruption may have cut a line.
            if let Ok(change) = serde_json::from_slice(line) {
                results.apply(change);
            }
        }
        Ok(results)
    }

    pub fn outcome(&self, key: &str) -> Option<&Outcome> {
        self.outcomes.get(key)
    }

    pub fn is_missed(&self, key: &str) -> bool {
        self.outcome(key)
            .is_some_and(|outcome| outcome.fate.is_missed())
    }

    /// Returns whether a mutant was never tested, or an interrupted run did not get to it.
    pub fn is_due(&self, key: &str) -> bool {
        self.outcome(key).is_none() || self.planned.contains(key)
    }

    pub fn plan(&mut self, keys: Vec<String>) -> Result<(), String> {
        self.store(Change::Planned(keys))
    }

    pub fn add(&mut self, key: String, outcome: Outcome) -> Result<(), String> {
        self.store(Change::Tested { key, outcome })
    }

    fn store(&mut self, change: Change) -> Result<(), String> {
        let json = serde_json::to_string(&change).expect("strings and enums");
        // The line break comes first, to end a line that was cut.
        let line = format!("\n{json}");
        self.file
            .write_all(line.as_bytes())
            .map_err(told(&self.path))?;
        self.apply(change);
        Ok(())
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Planned(keys) => self.planned.extend(keys),
            Change::Tested { key, outcome } => {
                self.planned.remove(&key);
                self.outcomes.insert(key, outcome);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(fate: Fate) -> Outcome {
        let origin = Origin {
            commit: "1234abcd".into(),
            options: String::new(),
        };
        Outcome { fate, origin }
    }

    #[test]
    fn an_interrupted_run_leaves_only_the_untested_mutants_due() {
        let path = std::env::temp_dir().join(format!("mutant-results-{}", std::process::id()));
        let mut results = Results::open(&path).unwrap();
        results.add("b".into(), outcome(Fate::Missed)).unwrap();
        results.plan(vec!["a".into(), "b".into()]).unwrap();
        results.file.write_all(b"\n{\"Tested\":{\"ke").unwrap();
        results.add("a".into(), outcome(Fate::Caught)).unwrap();

        let results = Results::open(&path).unwrap();
        fs::remove_file(&path).unwrap();
        assert!(!results.is_due("a") && results.is_due("b") && results.is_due("c"));
        assert!(!results.is_missed("a") && results.is_missed("b") && !results.is_missed("c"));
    }
}
