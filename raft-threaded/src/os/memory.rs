//! The memory of this process, and its limit.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// Returns the memory of this process that is in RAM, if the system is Linux.
#[must_use]
pub fn memory_bytes() -> Option<u64> {
    Some(Resident::read()?.all_bytes)
}

/// Returns the part of that memory that no file backs, so that the kernel cannot take it away.
#[must_use]
pub fn anonymous_bytes() -> Option<u64> {
    Some(Resident::read()?.anonymous_bytes)
}

/// The memory of this process that is in RAM.
struct Resident {
    all_bytes: u64,
    anonymous_bytes: u64,
}

impl Resident {
    /// Returns the present figures, if the system is Linux. The call uses no disk.
    fn read() -> Option<Self> {
        let text = fs::read_to_string("/proc/self/statm").ok()?;
        let mut pages = text.split(' ').skip(1).map(str::parse::<u64>);
        let resident = pages.next()?.ok()?;
        let shared = pages.next()?.ok()?;
        let page_bytes = rustix::param::page_size() as u64;
        Some(Self {
            all_bytes: resident * page_bytes,
            anonymous_bytes: resident.saturating_sub(shared) * page_bytes,
        })
    }
}

/// Prompts the allocator to return freed memory to the system. It needs the feature `mimalloc`.
///
/// mimalloc returns unused pages after a delay, but only in the course of later allocations. A
/// process that is idle or refuses writes makes few. The calling thread does the work, for about a
/// quarter of the allocator's arenas per call.
pub fn let_allocator_purge() {
    #[cfg(feature = "mimalloc")]
    mimalloc::collect(false);
}

/// Returns the memory that this process may use, if the system is Linux.
#[must_use]
pub fn memory_limit_bytes() -> Option<u64> {
    let machine = fs::read_to_string("/proc/meminfo").ok()?;
    let total = machine
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let total: u64 = total.trim().strip_suffix(" kB")?.parse().ok()?;
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let of_groups = limit_of_control_groups(Path::new("/sys/fs/cgroup"), &groups);
    let of_process = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
    let of_process = of_process.into_iter().flatten().map(memory_of_addresses);
    Some(of_process.chain(of_groups).fold(total << 10, u64::min))
}

/// Returns the memory in RAM that fits into a limit of `ulimit`. Such a limit counts addresses, including those that are not in
/// RAM: stacks, the spare capacity of buffers, and the free pages that the allocator keeps for blocks of other sizes.
const fn memory_of_addresses(limit: u64) -> u64 {
    limit - limit / 8
}

/// Returns the lowest memory limit of these control groups, in version 1 or 2, and of the groups around them.
fn limit_of_control_groups(mount: &Path, groups: &str) -> Option<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let Some((controllers, group)) = line
            .split_once(':')
            .and_then(|(_, rest)| rest.split_once(":/"))
        else {
            continue;
        };
        for group in Path::new(group).ancestors() {
            if controllers.is_empty() {
                // Above `memory.high`, the kernel stalls a process that has nothing to give back.
                let folder = mount.join(group);
                limits.extend(
                    ["memory.max", "memory.high"].map(|name| number_in(&folder.join(name))),
                );
            } else if controllers.split(',').any(|name| name == "memory") {
                let folder = mount.join("memory").join(group);
                limits.push(number_in(&folder.join("memory.limit_in_bytes")));
                limits.push(hierarchical_limit(&folder));
            }
        }
    }
    limits.into_iter().flatten().min()
}

fn number_in(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// Returns the lowest limit around a group of version 1. It includes the groups outside of a container, whose folders are hidden.
fn hierarchical_limit(folder: &Path) -> Option<u64> {
    let statistics = fs::read_to_string(folder.join("memory.stat")).ok()?;
    let mut lines = statistics.lines();
    lines.find_map(|line| {
        line.strip_prefix("hierarchical_memory_limit ")?
            .parse()
            .ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(groups: &str, files: &[(&str, &str)], expected: Option<u64>) {
        let mount = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = mount.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, format!("{text}\n")).unwrap();
        }
        assert_eq!(limit_of_control_groups(mount.path(), groups), expected);
    }

    /// Regression: a container whose pod had the limit got a quota for the memory of the whole machine.
    #[test]
    fn the_lowest_limit_of_all_control_groups_counts() {
        let first = "5:cpu:/b\n4:memory:/pod/a\n0::/\n";
        let own = "memory/pod/a/memory.limit_in_bytes";
        check(first, &[("memory/b/memory.limit_in_bytes", "1")], None);
        check(first, &[(own, "7")], Some(7));
        check(
            first,
            &[(own, "7"), ("memory/pod/memory.limit_in_bytes", "5")],
            Some(5),
        );
        let hidden = (
            "memory/memory.stat",
            "rss 1\nhierarchical_memory_limit 3\nhierarchical_memsw_limit 2",
        );
        check(
            first,
            &[("memory/memory.limit_in_bytes", "9"), hidden],
            Some(3),
        );

        let second = "0::/pod/a\n";
        check(second, &[("pod/a/memory.max", "max")], None);
        check(
            second,
            &[("pod/a/memory.max", "max"), ("pod/memory.max", "8")],
            Some(8),
        );
        check(
            second,
            &[("pod/a/memory.max", "8"), ("pod/a/memory.high", "6")],
            Some(6),
        );
        check(
            second,
            &[("pod/a/memory.high", "max"), ("memory.high", "4")],
            Some(4),
        );
    }
}
