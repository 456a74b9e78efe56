//! Builds the tests of a copy of the workspace that contains all mutants.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proc_macro2::LineColumn;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::list::Mutant;
use crate::sample::hash;
use crate::tree::{self, Sources, told};
use crate::weave::{Places, runtime, weave};

pub struct Built {
    /// Test programs, each with its working directory.
    pub programs: Vec<(PathBuf, PathBuf)>,
    /// Mutants that the programs contain. The others do not compile, or not together with the rest.
    pub woven: BTreeSet<u32>,
}

/// The causes of compiler errors. They are stored, because finding them takes several rounds, after which everything is built again.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Rejected {
    sources_hash: u64,
    /// By their keys.
    mutants: BTreeSet<String>,
    /// Names of the functions that constants call.
    constant: BTreeSet<String>,
}

/// Adds the mutants to a copy of the workspace and builds the tests of `packages` there.
///
/// A run that `goes_on` with an earlier one leaves out the same mutants, even if the sources have changed.
pub fn build(
    mutants: &[Mutant],
    package: &str,
    packages: &[String],
    into: &Path,
    goes_on: bool,
) -> Result<Built, String> {
    let tree = into.join("tree");
    let sources = tree::sources(package)?;
    let sources_hash = sources.values().fold(0, |seed, text| hash(seed, text));
    let path = into.join("rejected");
    let stored = serde_json::from_slice::<Rejected>(&fs::read(&path).unwrap_or_default());
    let mut rejected = stored
        .ok()
        .filter(|stored| goes_on || stored.sources_hash == sources_hash)
        .unwrap_or_default();
    rejected.sources_hash = sources_hash;
    // `--tests` would leave out the long tests, which a plain `cargo test` does not run.
    let mut targets = vec!["--lib", "--bins", "--test", "*"];
    targets.extend(packages.iter().flat_map(|name| ["--package", name]));
    loop {
        let (changed, woven) = weave_all(mutants, &rejected, package, &sources);
        tree::lay_out(&tree, package, &changed)?;
        // With this profile, the unit tests of the library are checked, too.
        let check = ["check", "--keep-going", "--profile", "test"];
        let errors = compile(&tree, into, &check, &targets)?.errors;
        if errors.is_empty() {
            let built = compile(&tree, into, &["test", "--no-run"], &targets)?;
            if let Some(error) = built.errors.first() {
                return Err(rendered(error));
            }
            let json = serde_json::to_string(&rejected).expect("strings and a number");
            fs::write(&path, json).map_err(told(&path))?;
            return Ok(Built {
                programs: built.programs,
                woven,
            });
        }
        rejected = with_causes(&rejected, &errors, mutants, &tree)?;
        eprintln!(
            "{} mutants do not compile, and constants call {} functions",
            rejected.mutants.len(),
            rejected.constant.len()
        );
    }
}

/// Returns the sources of the package with all mutants except the rejected ones, and the IDs of the included mutants.
fn weave_all(
    mutants: &[Mutant],
    rejected: &Rejected,
    package: &str,
    sources: &Sources,
) -> (Sources, BTreeSet<u32>) {
    let mut files: BTreeMap<&Path, Vec<&Mutant>> = BTreeMap::new();
    for mutant in mutants {
        let file = Path::new(&mutant.file).strip_prefix(package);
        let file = file.and_then(|file| file.strip_prefix("src"));
        let of_file = files.entry(file.expect("cargo-mutants changes sources"));
        let of_file = of_file.or_default();
        if !rejected.mutants.contains(&mutant.key) {
            of_file.push(mutant);
        }
    }
    let mut changed = sources.clone();
    let mut all = BTreeSet::new();
    for (file, of_file) in files {
        let source = changed.get_mut(file).expect("cargo-mutants read it too");
        let (text, woven) = weave(
            &String::from_utf8_lossy(source),
            &of_file,
            &rejected.constant,
        );
        *source = text.into_bytes();
        all.extend(woven);
    }
    changed.insert("mutants.rs".into(), runtime(mutants.len()).into());
    let library = changed.entry("lib.rs".into()).or_default();
    library.extend(b"\nmod mutants;\n");
    (changed, all)
}

struct Compiled {
    errors: Vec<Value>,
    programs: Vec<(PathBuf, PathBuf)>,
}

fn compile(tree: &Path, into: &Path, verb: &[&str], targets: &[&str]) -> Result<Compiled, String> {
    let output = Command::new("cargo")
        .args(verb)
        .args(targets)
        .args(["--locked", "--message-format=json"])
        .current_dir(tree)
        .env("CARGO_TARGET_DIR", into.join("target"))
        .env("RUSTFLAGS", "--cap-lints=allow")
        // The tests run thousands of times and need no debugger.
        .env("CARGO_PROFILE_TEST_OPT_LEVEL", "1")
        .env("CARGO_PROFILE_DEV_OPT_LEVEL", "1")
        .env("CARGO_PROFILE_TEST_DEBUG", "0")
        .env("CARGO_PROFILE_DEV_DEBUG", "0")
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cargo did not start: {error}"))?;
    let mut compiled = Compiled {
        errors: Vec::new(),
        programs: Vec::new(),
    };
    for line in output
        .stdout
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty())
    {
        let said: Value = serde_json::from_slice(line).map_err(|error| error.to_string())?;
        match said["reason"].as_str() {
            Some("compiler-message") if said["message"]["level"] == "error" => {
                compiled.errors.push(said["message"].clone());
            }
            Some("compiler-artifact") if said["profile"]["test"] == true => {
                if let (Some(program), Some(manifest)) =
                    (said["executable"].as_str(), said["manifest_path"].as_str())
                {
                    let folder = Path::new(manifest)
                        .parent()
                        .expect("a manifest is in a folder");
                    compiled.programs.push((program.into(), folder.into()));
                }
            }
            _ => {}
        }
    }
    if !output.status.success() && compiled.errors.is_empty() {
        return Err(format!("cargo failed with {}", output.status));
    }
    Ok(compiled)
}

fn rendered(error: &Value) -> String {
    error["rendered"]
        .as_str()
        .unwrap_or("an error without a message")
        .to_owned()
}

/// Adds the causes of compiler errors to what was rejected before. Fails if it finds none.
fn with_causes(
    before: &Rejected,
    errors: &[Value],
    mutants: &[Mutant],
    tree: &Path,
) -> Result<Rejected, String> {
    let mut rejected = before.clone();
    let mut files: BTreeMap<&str, Places> = BTreeMap::new();
    let mut exact = Vec::new();
    let mut near = Vec::new();
    for error in errors {
        if let Some(name) = called_by_constant(error)
            && !before.constant.contains(name)
        {
            rejected.constant.insert(name.to_owned());
            continue;
        }
        for (file, place) in places(error) {
            let places = files.entry(file).or_insert_with(|| {
                Places::of(&fs::read_to_string(tree.join(file)).unwrap_or_default())
            });
            if let Some(id) = places.mutant_at(place) {
                exact.push(id);
                break;
            }
            near.extend(places.mutants_near(place));
        }
    }
    // Whole functions are given up last, because their errors may vanish with the others.
    let has_cause = !exact.is_empty() || rejected != *before;
    let causes = if has_cause { exact } else { near };
    let keys = causes
        .iter()
        .map(|id| mutants[*id as usize - 1].key.clone());
    rejected.mutants.extend(keys);
    if rejected == *before {
        let error = rendered(&errors[0]);
        return Err(format!("no mutant explains this compiler error:\n{error}"));
    }
    Ok(rejected)
}

/// Returns the name of the function, if the error is that a constant calls one that is not `const`.
fn called_by_constant(error: &Value) -> Option<&str> {
    if error["code"]["code"] != "E0015" {
        return None;
    }
    let path = error["message"].as_str()?.split('`').nth(1)?;
    // Generic arguments follow the name as `::<T>`, and may contain paths themselves.
    let mut depth = 0;
    let mut parts = path.split(|sign| {
        depth += i32::from(sign == '<') - i32::from(sign == '>');
        sign == ':' && depth == 0
    });
    let mut name = parts.next()?;
    for part in parts.filter(|part| !part.is_empty() && !part.starts_with('<')) {
        name = part;
    }
    Some(name)
}

/// Returns the places that an error names, the primary ones first. A place in a macro is followed by the call of that macro.
fn places(error: &Value) -> Vec<(&str, LineColumn)> {
    let mut spans: Vec<_> = error["spans"].as_array().into_iter().flatten().collect();
    spans.sort_by_key(|span| span["is_primary"] != true);
    let mut places = Vec::new();
    for mut span in spans {
        while let Some(file) = span["file_name"].as_str() {
            let number = |key: &str| span[key].as_u64().unwrap_or(1) as usize;
            let place = LineColumn {
                line: number("line_start"),
                column: number("column_start") - 1,
            };
            places.push((file, place));
            span = &span["expansion"]["span"];
        }
    }
    places
}

#[cfg(test)]
mod tests {
    use super::called_by_constant;

    #[test]
    fn the_name_of_a_called_function_has_no_generic_arguments() {
        for path in ["of", "a::B::of", "B::<c::D>::of", "B::of::<c::D<E>>"] {
            let message = format!("cannot call non-const function `{path}` in constants");
            let error = serde_json::json!({ "code": { "code": "E0015" }, "message": message });
            assert_eq!(called_by_constant(&error), Some("of"), "{path}");
        }
    }
}
