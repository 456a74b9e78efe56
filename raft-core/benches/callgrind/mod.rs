//! Runs this program under callgrind.

use std::process::Command;

/// Runs this program with these arguments and returns the profile that callgrind wrote.
///
/// # Errors
///
/// If valgrind is missing or fails.
pub(crate) fn profile(arguments: &[String]) -> Result<String, String> {
    profile_with(&[], arguments)
}

/// Does the same with further options of callgrind.
pub(crate) fn profile_with(options: &[&str], arguments: &[String]) -> Result<String, String> {
    let this = std::env::current_exe()
        .map_err(|e| format!("cannot find the path of this program: {e}"))?;
    // The name must be unique, because several runs happen at the same time.
    let name = format!("raft-core-{}-{}", std::process::id(), arguments.join("-"));
    let file = std::env::temp_dir().join(name);
    let output = Command::new("valgrind")
        .arg("--tool=callgrind")
        .arg(format!("--callgrind-out-file={}", file.display()))
        .args(options)
        .arg(this)
        .args(arguments)
        .output()
        .map_err(|e| format!("cannot start valgrind ({e}); is it installed?"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    let profile = std::fs::read_to_string(&file).map_err(|e| format!("{said}\n{e}"))?;
    let _ = std::fs::remove_file(&file);
    if !output.status.success() {
        return Err(format!("{said}\nthe run failed: {}", output.status));
    }
    Ok(profile)
}

/// Returns the number of instructions of the whole run.
///
/// # Errors
///
/// If the profile has no total.
pub(crate) fn instructions(profile: &str) -> Result<u64, String> {
    let totals = profile
        .lines()
        .find_map(|line| line.strip_prefix("totals: "));
    let instructions = totals.and_then(|total| total.trim().parse().ok());
    instructions.ok_or_else(|| "the callgrind profile has no total".into())
}
