//! The limits and the isolation of a worker process.
//!
//! Invariant: after [`enter`] has succeeded, the process can only compute, and use the descriptors that it has.

/// The processor time in seconds at which the kernel ends a worker. Its node replaces it before, and kills it when a
/// script takes too long; this limit holds if the node does neither.
pub(super) const PROCESSOR_SECONDS_MAX: u64 = 120;

/// Limits and isolates this process, which must have one thread. Returns what could not be done.
#[cfg(target_os = "linux")]
pub(super) fn enter() -> Result<(), String> {
    use std::os::unix::process::CommandExt;

    use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};

    /// The address space: Lua's memory, copies of the longest reply, and the program.
    const MEMORY_BYTES_MAX: u64 = 768 << 20;

    // Returns whether the limit was higher. A lower one stays.
    let lower = |resource, most: u64| {
        let Rlimit { current, maximum } = getrlimit(resource);
        let new = Some(current.map_or(most, |current| current.min(most)));
        let limit = Rlimit {
            current: new,
            maximum: new,
        };
        let set = setrlimit(resource, limit).map(|()| maximum != new);
        set.map_err(|error| format!("cannot limit {resource:?}: {error}"))
    };
    let memory = lower(Resource::As, MEMORY_BYTES_MAX).and_then(|was_higher| {
        if !was_higher {
            return Ok(());
        }
        // Allocators reserve gigabytes at the start, and the limit only refuses further mappings.
        let mut arguments = std::env::args_os();
        let mut again = std::process::Command::new("/proc/self/exe");
        let error = again
            .arg0(arguments.next().unwrap_or_default())
            .args(arguments)
            .exec();
        Err(format!("cannot start again with limited memory: {error}"))
    });
    let time = lower(Resource::Cpu, PROCESSOR_SECONDS_MAX).and(lower(Resource::Core, 0));
    // Without these, the worker is as harmless, and ends with its connection.
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    let _ = std::fs::write("/proc/self/comm", "script-worker");
    // If the machine runs out of memory, the kernel should end this process, not the node.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let filtered =
        filter_system_calls().map_err(|error| format!("cannot filter system calls: {error}"));
    filtered.and(memory).and(time.map(drop))
}

#[cfg(not(target_os = "linux"))]
pub(super) fn enter() -> Result<(), String> {
    Err("limits on memory and system calls need Linux".to_string())
}

/// Lets all system calls fail, except those for memory, clocks, open descriptors and the end of the process.
#[cfg(all(
    target_os = "linux",
    any(
        target_arch = "x86_64",
        target_arch = "aarch64",
        target_arch = "riscv64"
    )
))]
fn filter_system_calls() -> Result<(), Box<dyn std::error::Error>> {
    use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
    use std::collections::BTreeMap;

    let allowed = [
        libc::SYS_read,
        libc::SYS_write,
        libc::SYS_recvfrom,
        libc::SYS_sendto,
        libc::SYS_brk,
        libc::SYS_mmap,
        libc::SYS_mremap,
        libc::SYS_mprotect,
        libc::SYS_munmap,
        libc::SYS_madvise,
        libc::SYS_clock_gettime,
        libc::SYS_getrandom,
        libc::SYS_futex,
        libc::SYS_rt_sigaction,
        libc::SYS_rt_sigreturn,
        libc::SYS_exit_group,
    ];
    let rules = BTreeMap::from_iter(allowed.into_iter().map(|call| (call, Vec::new())));
    let refuse = SeccompAction::Errno(libc::EPERM.cast_unsigned());
    let processor = std::env::consts::ARCH.try_into()?;
    let filter = SeccompFilter::new(rules, refuse, SeccompAction::Allow, processor)?;
    Ok(seccompiler::apply_filter_all_threads(
        &BpfProgram::try_from(filter)?,
    )?)
}

#[cfg(all(
    target_os = "linux",
    not(any(
        target_arch = "x86_64",
        target_arch = "aarch64",
        target_arch = "riscv64"
    ))
))]
fn filter_system_calls() -> Result<(), Box<dyn std::error::Error>> {
    Err("there is no filter for this processor".into())
}
