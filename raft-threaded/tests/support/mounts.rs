//! File systems of a test's own, which need no privileges.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, thread};

use super::skip_for_lack_of;

/// The variable with which a test finds its file system.
const MOUNTED: &str = "RAFT_TEST_MOUNTED";

/// Runs the calling test again, in a mount namespace with a file system that `mount` makes from these arguments.
///
/// There it returns the mount point. In the first process it returns `None` once the test has passed, or if this machine
/// allows no mounts.
pub fn own_file_system(arguments: &str) -> Option<PathBuf> {
    if let Some(mounted) = env::var_os(MOUNTED) {
        return Some(mounted.into());
    }
    let folder = tempfile::tempdir().unwrap();
    let script = format!(
        r#"mount {arguments} none "${MOUNTED}" && echo mounted && exec "$0" --exact --nocapture "$1""#
    );
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--mount", "sh", "-c", &script]);
    command.arg(env::current_exe().unwrap());
    command.arg(thread::current().name().unwrap());
    let ran = command.env(MOUNTED, folder.path()).output().ok();
    let Some(ran) = ran.filter(|ran| ran.stdout.starts_with(b"mounted")) else {
        skip_for_lack_of("mount", "`unshare` or `mount` is missing or not allowed");
        return None;
    };
    let output = [ran.stdout, ran.stderr].concat();
    let output = String::from_utf8_lossy(&output);
    assert!(
        ran.status.success() && output.contains(" 1 passed"),
        "{output}"
    );
    None
}

/// Mounts a file system of this size at a new folder, below that of [`own_file_system`]. Returns the folder.
pub fn mount_small_disk(folder: &Path, bytes: u64) -> PathBuf {
    fs::create_dir_all(folder).unwrap();
    let mut command = Command::new("mount");
    command.args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "none"]);
    assert!(command.arg(folder).status().unwrap().success());
    folder.to_path_buf()
}

/// Takes all free space of a small file system. Returns the file that has it.
pub fn fill_file_system(mounted: &Path) -> PathBuf {
    let filler = mounted.join("filler");
    // A repeated call must not free the space of the first one.
    let file = fs::File::options().create(true).append(true).open(&filler);
    let mut file = file.unwrap();
    std::io::copy(&mut std::io::repeat(0), &mut file).unwrap_err();
    filler
}

/// The options of a file system whose inodes run out long before its space.
pub const FEW_INODES: &str = "-t tmpfs -o size=600m,nr_inodes=64";
/// The cause that errors name then.
pub const NO_INODES: &str = "no free inodes";

/// Takes all free inodes of a file system. Returns the folder that has them.
pub fn take_inodes(mounted: &Path) -> PathBuf {
    let folder = mounted.join("others");
    fs::create_dir_all(&folder).unwrap();
    let mut number = 0;
    while fs::File::create(folder.join(number.to_string())).is_ok() {
        number += 1;
    }
    folder
}
