//! Runs the tool on a package of a few lines. It needs cargo-mutants.

#![cfg(feature = "mutants")]

use std::fs;
use std::path::Path;
use std::process::Command;

const SOURCE: &str = "
#![no_std]
pub struct Limit(pub u32);
impl Limit {
    pub const fn get(value: u32) -> Self { Self(twice(value)) }
}
const fn twice(value: u32) -> u32 { value * 2 }
pub const LIMIT: Limit = Limit::get(2);
pub fn get(value: u32) -> bool { value > LIMIT.0 }
pub fn padding() -> usize { let bytes = [0u8; 2 + 1]; bytes.len() }
pub fn untested(first: u32, second: u32) -> Limit { Limit(first + second) }
#[test]
fn only_larger_values_pass() { assert!(get(5) && !get(4) && padding() == 3); }
";

/// Returns the exit code and the output.
fn run(folder: &Path, program: &str, args: &str) -> (i32, String) {
    let mut command = Command::new(program);
    let output = command.args(args.split(' ')).current_dir(folder).output();
    let output = output.unwrap();
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    (output.status.code().unwrap(), text)
}

#[test]
fn a_sample_is_tested_extended_and_written() {
    let folder = std::env::temp_dir().join(format!("mutants-{}", std::process::id()));
    for (file, text) in [
        ("Cargo.toml", "[workspace]\nmembers = ['a']\nresolver = '3'"),
        ("a/Cargo.toml", "[package]\nname = 'a'\nedition = '2024'"),
        ("a/src/lib.rs", SOURCE),
        ("a/tests/long.rs", ""),
        ("a/docs/mutants.md", ""),
    ] {
        let path = folder.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    run(&folder, "cargo", "generate-lockfile");
    run(&folder, "git", "init -q");
    let identity = "-c user.name=a -c user.email=a@localhost -c commit.gpgsign=false";
    run(
        &folder,
        "git",
        &format!("{identity} commit --allow-empty -m a"),
    );
    let expect = |options: &str, summary: &str| {
        let args = format!("--package a --tests a --within 30 --write {options}");
        let (code, output) = run(&folder, env!("CARGO_BIN_EXE_mutants"), &args);
        assert!(output.contains(summary), "{options}: {output}");
        code
    };
    let page = || fs::read_to_string(folder.join("a/docs/mutants.md")).unwrap();

    expect("--sample 3 --seed 1", "3 were tested in this run");
    assert!(
        page().contains("sample of 3 of the 9 mutants"),
        "{}",
        page()
    );
    let summary = "7 of 9 selected mutants are caught, and 6 were tested in this run";
    assert_eq!(expect("--resume", summary), 1);
    let explained = page().replace("nobody has looked yet", "nobody calls it");
    fs::write(folder.join("a/docs/mutants.md"), explained).unwrap();
    assert_eq!(expect("--missed", "0 of 2 selected mutants"), 0);
    assert!(
        page().contains("| all | 9 | 9 | 7 | 77.8 % |"),
        "{}",
        page()
    );
    fs::remove_dir_all(folder).unwrap();
}
