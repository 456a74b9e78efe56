//! Ends the build with one message on systems that this crate does not support.
//!
//! After a `compile_error!`, the compiler would go on to report each use of a Unix interface.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // `cfg!(unix)` would describe the machine that builds, not the target.
    if std::env::var_os("CARGO_CFG_UNIX").is_none() {
        println!(
            "cargo::error=raft-threaded needs a Unix system, and its servers are tested on Linux. \
             On Windows, use WSL 2 or a Linux container. raft-core and raft-sim do not need Unix."
        );
    }
}
