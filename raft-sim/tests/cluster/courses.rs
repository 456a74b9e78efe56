//! Coverage: random runs vary every option, and call every method of a state machine.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::Path;

use raft_sim::{Profile, RegisterWorkload, Simulation};

/// Returns the names and values of a structure's fields, from its `Debug` output.
fn fields(structure: &impl Debug) -> Vec<(String, String)> {
    let text = format!("{structure:#?}");
    let lines = text.lines().filter_map(|line| line.strip_prefix("    "));
    let whole = lines.collect::<Vec<_>>().join("\n");
    let fields = whole
        .split(",\n")
        .filter_map(|field| field.split_once(": "));
    fields
        .map(|(name, value)| (name.to_string(), value.to_string()))
        .collect()
}

/// Options that plans do not draw: all simulated nodes check their invariants, and holds and
/// priorities are set per node.
const NOT_DRAWN: [&str; 3] = ["check_invariants", "holds_versions", "priority"];

#[test]
fn options_vary_between_random_runs() {
    let simulation = Simulation::new(RegisterWorkload).profile(Profile::Tolerated);
    let mut values: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut has_priorities = false;
    for seed in 0..100 {
        let plan = simulation.plan(seed);
        has_priorities |= !plan.priorities.is_empty();
        for (name, value) in [fields(&plan.options), fields(&plan.wal_options)].concat() {
            values.entry(name).or_default().insert(value);
        }
    }
    assert!(has_priorities);
    assert!(values.len() > 20, "{values:?}");
    let fixed = values.iter().filter(|(_, values)| values.len() < 2);
    let fixed: Vec<&str> = fixed.map(|(name, _)| name.as_str()).collect();
    assert_eq!(fixed, NOT_DRAWN);
}

/// Returns the names of the functions in a block of a source file that starts with `from`.
fn functions(path: &str, from: &str) -> BTreeSet<String> {
    let path = format!("{}/{path}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    let (_, part) = text.split_once(from).unwrap();
    let (part, _) = part.split_once("\n}\n").unwrap();
    let declared = part.lines().filter_map(|line| line.strip_prefix("    fn "));
    let names = declared.map(|line| line.split(['(', '<']).next().unwrap().to_string());
    names.collect()
}

#[test]
fn simulated_nodes_implement_every_state_machine_method() {
    // A published crate has no siblings; then there is nothing to compare with.
    if !Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../raft-core")
        .is_dir()
    {
        return;
    }
    let offered = functions(
        "../raft-core/src/replica/machine/mod.rs",
        "pub trait StateMachine {",
    );
    let hosted = functions("src/workload/machine.rs", "StateMachine for Watched<S> {");
    assert!(offered.contains("apply_encoded"), "{offered:?}");
    assert_eq!(hosted, offered);
}
