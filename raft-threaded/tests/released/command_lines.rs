//! Checks recorded command lines against a program of this version.

use std::process::Command;

/// Returns whether a program knows all words of a recorded command line. It executes none.
pub(super) fn understands(program: &str, line: &str) -> bool {
    let help = |words: &[&str]| {
        let output = Command::new(program).args(words).arg("--help").output();
        output.unwrap()
    };
    let words: Vec<&str> = line.split(' ').collect();
    match &words[..] {
        // Clap does not take `--help` for the value of the flag, and says that there is none.
        [.., flag, value] if value.starts_with('<') => {
            let errors = help(&words[..words.len() - 1]).stderr;
            String::from_utf8_lossy(&errors).contains(&format!("a value is required for '{flag} <"))
        }
        _ => help(&words).status.success(),
    }
}
