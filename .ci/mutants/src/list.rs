//! The mutants that cargo-mutants lists.

use std::collections::BTreeMap;
use std::process::Command;

use serde::Deserialize;

#[derive(Clone, Debug, Deserialize)]
pub struct Mutant {
    /// Selects the mutant in the tests. Counted from 1, because 0 selects none.
    #[serde(skip)]
    pub id: u32,
    /// Identifies the mutant from one run to the next: its file, its description, and its number among equal ones.
    #[serde(skip)]
    pub key: String,
    pub file: String,
    pub genre: Genre,
    pub name: String,
    pub replacement: String,
    pub span: Span,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum Genre {
    BinaryOperator,
    FnValue,
    MatchArm,
    MatchArmGuard,
    StructField,
    UnaryOperator,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Span {
    pub start: Place,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Place {
    pub line: usize,
    pub column: usize,
}

/// Returns all mutants of a package.
pub fn mutants(package: &str) -> Result<Vec<Mutant>, String> {
    let listed = Command::new("cargo")
        .args(["mutants", "--list", "--json", "--package", package])
        .output()
        .map_err(|error| format!("cargo did not start: {error}"))?;
    if !listed.status.success() {
        let said = String::from_utf8_lossy(&listed.stderr);
        return Err(format!(
            "cannot list the mutants; install cargo-mutants with `cargo install --locked cargo-mutants`\n{said}"
        ));
    }
    let mut mutants: Vec<Mutant> = serde_json::from_slice(&listed.stdout)
        .map_err(|error| format!("unexpected output format of cargo-mutants: {error}"))?;
    let mut counts: BTreeMap<String, u32> = BTreeMap::new();
    for (id, mutant) in (1..).zip(&mut mutants) {
        // The name is `FILE:LINE:COLUMN: DESCRIPTION`.
        let description = mutant.name.splitn(4, ':').last().unwrap_or_default();
        let known = format!("{}:{description}", mutant.file);
        let count = counts.entry(known.clone()).or_default();
        *count += 1;
        mutant.id = id;
        mutant.key = format!("{known} #{count}");
    }
    Ok(mutants)
}
