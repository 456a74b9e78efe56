//! Ends the command with the cause if its input needs more memory than Linux allows it.
//!
//! The length of a file does not tell how much memory its contents take, so no length is refused.
//! At a limit of `ulimit`, an allocation fails. At that of a control group or of the machine, the
//! kernel kills the process without a message, so a thread ends it shortly before.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use signal_hook::consts::SIGABRT;
use signal_hook::flag::register_conditional_shutdown;

/// More than a process can fill in a millisecond.
const BYTES_PER_MILLISECOND: u64 = 8 << 20;
/// The memory that stays free for the time between two checks, unless the limit is small.
const MARGIN_BYTES: u64 = 32 << 20;

/// A limit that the kernel enforces by killing.
struct Limit {
    bytes: u64,
    owner: Owner,
}

enum Owner {
    Machine,
    /// A control group of version 1, by its folder.
    GroupV1(PathBuf),
    /// A control group of version 2, by its folder.
    GroupV2(PathBuf),
}

/// Makes the process exit with this code when its memory runs out.
pub(crate) fn guard(code: u8) {
    let mut limits = limits(
        Path::new("/sys/fs/cgroup"),
        &read("/proc/self/cgroup"),
        &read("/proc/meminfo"),
    );
    let ulimits = read("/proc/self/limits");
    let ulimits = ["Max address space", "Max data size"].map(|name| field(&ulimits, name));
    if let Some(ulimit) = ulimits.into_iter().flatten().min() {
        // The readers report a failure of their large allocations. For any other one, the standard
        // library prints the cause and aborts.
        let _ = register_conditional_shutdown(SIGABRT, code.into(), Arc::new(true.into()));
        // A needless thread would take a part of the addresses.
        limits.retain(|limit| limit.bytes <= ulimit);
    }
    if !limits.is_empty() {
        let thread = thread::Builder::new().name("raft-memory".to_string());
        // The command also works without it.
        let _ = thread.spawn(move || watch(&limits, code));
    }
}

fn watch(limits: &[Limit], code: u8) {
    loop {
        let machine = read("/proc/meminfo");
        let rooms = limits
            .iter()
            .filter_map(|limit| Some((limit.room(&machine)?, limit)));
        let Some((room, limit)) = rooms.min_by_key(|(room, _)| *room) else {
            return;
        };
        if room == 0 {
            let owner = match limit.owner {
                Owner::Machine => "this machine",
                Owner::GroupV1(_) | Owner::GroupV2(_) => "its container or control group",
            };
            let mib = limit.bytes >> 20;
            let _ = writeln!(
                io::stderr(),
                "raft-sim: out of memory: the input is too large for the {mib} MiB of {owner}"
            );
            std::process::exit(code.into());
        }
        thread::park_timeout(Duration::from_millis((room / BYTES_PER_MILLISECOND).max(1)));
    }
}

/// Returns the limit of the machine, and the lower ones of these control groups and their parents.
fn limits(mount: &Path, groups: &str, machine: &str) -> Vec<Limit> {
    let Some(machine_bytes) = field(machine, "MemTotal:").map(|kib| kib << 10) else {
        return Vec::new();
    };
    let mut limits = vec![Limit {
        bytes: machine_bytes,
        owner: Owner::Machine,
    }];
    let groups = groups
        .lines()
        .filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    for (controllers, group) in groups {
        for group in Path::new(group).ancestors() {
            let (bytes, owner) = if controllers.is_empty() {
                let folder = mount.join(group);
                (number(&folder, "memory.max"), Owner::GroupV2(folder))
            } else if controllers.split(',').any(|name| name == "memory") {
                let folder = mount.join("memory").join(group);
                (
                    number(&folder, "memory.limit_in_bytes"),
                    Owner::GroupV1(folder),
                )
            } else {
                break;
            };
            if let Some(bytes) = bytes.filter(|bytes| *bytes < machine_bytes) {
                limits.push(Limit { bytes, owner });
            }
        }
    }
    limits
}

impl Limit {
    /// Returns the bytes that may still be used. Swap and the page cache count as free.
    fn room(&self, machine: &str) -> Option<u64> {
        let (used, swap_allowed) = match &self.owner {
            Owner::Machine => {
                let available = field(machine, "MemAvailable:")? << 10;
                (self.bytes.saturating_sub(available), None)
            }
            Owner::GroupV1(folder) => {
                let statistics = read(folder.join("memory.stat"));
                let bytes = |name| field(&statistics, name).unwrap_or(0);
                let with_swap = number(folder, "memory.memsw.limit_in_bytes");
                let swap =
                    with_swap.map(|all| all.saturating_sub(self.bytes + bytes("total_swap")));
                (bytes("total_rss") + bytes("total_shmem"), swap)
            }
            Owner::GroupV2(folder) => {
                let statistics = read(folder.join("memory.stat"));
                let bytes = |name| field(&statistics, name).unwrap_or(0);
                let swapped = number(folder, "memory.swap.current").unwrap_or(0);
                let swap = number(folder, "memory.swap.max").map(|all| all.saturating_sub(swapped));
                (bytes("anon") + bytes("shmem"), swap)
            }
        };
        let swap = (field(machine, "SwapFree:")? << 10).min(swap_allowed.unwrap_or(u64::MAX));
        // Each page of 4 KiB takes 8 bytes in a page table.
        let margin = MARGIN_BYTES.min(self.bytes / 16) + self.bytes / 512;
        Some((self.bytes + swap).saturating_sub(used + margin))
    }
}

fn read(file: impl AsRef<Path>) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

fn number(folder: &Path, name: &str) -> Option<u64> {
    read(folder.join(name)).trim().parse().ok()
}

/// Returns the first number in the line with this name.
fn field(text: &str, name: &str) -> Option<u64> {
    let rest = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn least_room(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let machine = "MemTotal: 1000 kB\nMemAvailable: 900 kB\nSwapFree: 1 kB\n";
        let mount = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = mount.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        let limits = limits(mount.path(), groups, machine);
        limits.iter().filter_map(|limit| limit.room(machine)).min()
    }

    #[test]
    fn the_room_in_a_control_group_includes_its_cache_and_its_swap() {
        let second = [
            ("pod/a/memory.max", "max"),
            ("pod/memory.max", "160"),
            ("pod/memory.stat", "anon_thp 7\nanon 100\nfile 60\nshmem 20"),
            ("pod/memory.swap.max", "0"),
        ];
        assert_eq!(least_room("0::/pod/a", &second), Some(30));
        assert_eq!(least_room("0::/pod/a", &second[..3]), Some(30 + 1_024));
        let first = [
            ("memory/memory.limit_in_bytes", "160"),
            ("memory/memory.memsw.limit_in_bytes", "160"),
            ("memory/memory.stat", "total_rss 155"),
        ];
        assert_eq!(least_room("4:memory:/hidden", &first), Some(0));
    }
}
