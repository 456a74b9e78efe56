//! Finds installed programs and builds raft-kv.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::Failure;
use crate::stage::Stage;

/// Workspace of raft-kv.
const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../..");
/// Time limit of a full build on a slow machine.
const BUILD_PATIENCE: Duration = Duration::from_secs(3_600);
const PATIENCE: Duration = Duration::from_secs(30);

/// Required programs and their Debian packages.
const PACKAGES: [(&str, &str); 4] = [
    ("redis-server", "redis-server"),
    ("redis-benchmark", "redis-tools"),
    ("etcd", "etcd-server"),
    ("protoc", "protobuf-compiler"),
];

/// Checks that programs are installed.
///
/// # Errors
///
/// Names the missing programs and their packages.
pub(crate) fn require(names: &[&str]) -> Result<(), Failure> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there = |name: &&str| std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
    let missing: Vec<&str> = names
        .iter()
        .filter(|name| !is_there(name))
        .copied()
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let packages = PACKAGES
        .iter()
        .filter(|(program, _)| missing.contains(program));
    let packages: Vec<&str> = packages.map(|(_, package)| *package).collect();
    let (missing, packages) = (missing.join(", "), packages.join(" "));
    Err(format!(
        "not installed: {missing}; install with `apt-get install {packages}`, or select other systems with --only"
    )
    .into())
}

/// Features with which raft-kv is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Build {
    /// Default features, as released. This build is measured.
    Default,
    /// With the feature `etcd`. This build only generates the load for etcd.
    WithEtcd,
}

impl Build {
    fn name(self) -> &'static str {
        match self {
            Self::Default => "raft-kv",
            Self::WithEtcd => "raft-kv-with-etcd",
        }
    }
}

/// Builds raft-kv with the profile for production in the workspace's target folder, and copies it, because the next build would replace it.
///
/// # Errors
///
/// The build fails; the error has the compiler's output.
pub(crate) fn raft_kv(stage: &Stage, build: Build, to: &Path) -> Result<PathBuf, Failure> {
    let name = build.name();
    eprintln!("building {name}");
    let built = built(stage, build, to)?;
    let copy = to.join(name);
    std::fs::copy(built, &copy)?;
    Ok(copy)
}

fn built(stage: &Stage, build: Build, to: &Path) -> Result<PathBuf, Failure> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command
        .current_dir(WORKSPACE)
        .args(["build", "--profile=dist", "--locked", "-p", "raft-kv"])
        .args([
            "--bin",
            "raft-kv",
            "--message-format",
            "json-render-diagnostics",
        ]);
    match build {
        Build::Default => {}
        Build::WithEtcd => {
            command.args(["--features", "etcd"]);
        }
    }
    let messages = stage.output(&mut command, to.join("build.log"), BUILD_PATIENCE)?;
    let messages = messages.lines().rev();
    let executable = messages.filter_map(|line| {
        let message: Value = serde_json::from_str(line).ok()?;
        Some(PathBuf::from(message["executable"].as_str()?))
    });
    let executable = executable.into_iter().next();
    Ok(executable.ok_or("cargo reported no path of raft-kv")?)
}

/// Returns Cargo's target folder, the default place for data, because it is rarely in memory.
///
/// # Errors
///
/// `cargo metadata` fails.
pub(crate) fn target_dir(stage: &Stage) -> Result<PathBuf, Failure> {
    let folder = tempfile::tempdir()?;
    let log = folder.path().join("metadata.log");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    let arguments = ["metadata", "--no-deps", "--format-version", "1", "--locked"];
    command.current_dir(WORKSPACE).args(arguments);
    let metadata: Value = serde_json::from_str(&stage.output(&mut command, log, PATIENCE)?)?;
    let target = metadata["target_directory"].as_str();
    Ok(target.ok_or("cargo reported no target folder")?.into())
}

/// Returns the first line of a program's `--version`.
pub(crate) fn version(stage: &Stage, program: &str, to: &Path) -> Result<String, Failure> {
    let mut command = Command::new(program);
    command.arg("--version");
    let said = stage.output(&mut command, to.join("version.log"), PATIENCE)?;
    let line = said.lines().next().unwrap_or_default();
    // Redis adds details of its build.
    Ok(line.split(" sha=").next().unwrap_or_default().to_string())
}
