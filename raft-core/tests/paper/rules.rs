//! Every rule that a comment or a page cites by number is explained, and every explained rule can be found in the code.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The files of the workspace that can cite rules.
fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a readable folder") {
        let path = entry.expect("a readable entry").path();
        let name = path
            .file_name()
            .expect("a name")
            .to_string_lossy()
            .into_owned();
        if path.is_dir() {
            if name != "target" && !name.starts_with('.') {
                sources(&path, found);
            }
        } else if name.ends_with(".rs") || name.ends_with(".md") {
            found.push(path);
        }
    }
}

/// The numbers in `text` that name a rule, such as S44, an invariant of the simulator, such as I15, or a planted bug, such as E05.
fn cited(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| {
            let (Some(kind), Some(number)) = (word.chars().next(), word.get(1..)) else {
                return false;
            };
            let digits = number.bytes().all(|byte| byte.is_ascii_digit());
            digits
                && (("SPIVD".contains(kind) && matches!(number.len(), 1 | 2))
                    || ("CELMRT".contains(kind) && number.len() == 2))
        })
}

#[test]
fn every_cited_rule_is_explained_and_every_rule_is_cited() {
    let core = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(core.join("docs/rules.md")).expect("the page of the rules");
    // The first column of a row has the number; the others say what the rule is, and why.
    let mut rules = BTreeSet::new();
    for line in page.lines().filter(|line| line.starts_with('|')) {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        if let Some(id) = cited(cells[0]).next() {
            assert!(
                cells.len() >= 3 && cells.iter().all(|cell| !cell.is_empty()),
                "{id} lacks a column"
            );
            assert!(rules.insert(id), "{id} is there twice");
        }
    }

    // A published crate has no siblings; then there is nothing else to compare with.
    let Some(workspace) = core
        .parent()
        .filter(|folder| folder.join("raft-sim").is_dir())
    else {
        return;
    };
    let read = |path| fs::read_to_string(workspace.join(path)).expect("a page of the workspace");
    let (invariants, bugs) = (
        read("raft-sim/src/judge/invariant.rs"),
        read("raft-sim/docs/planted-bugs.md"),
    );
    let explained: BTreeSet<&str> = cited(&invariants)
        .chain(cited(&bugs))
        .chain(rules.iter().copied())
        .collect();

    let mut files = Vec::new();
    sources(workspace, &mut files);
    let (mut in_code, mut unexplained) = (BTreeSet::new(), Vec::new());
    for file in files.iter().filter(|file| !file.ends_with("docs/rules.md")) {
        let text = fs::read_to_string(file).expect("text");
        let is_code = file.extension().is_some_and(|kind| kind == "rs");
        for (line, text) in text.lines().enumerate() {
            let text = if is_code {
                text.split_once("//").map_or("", |(_, comment)| comment)
            } else {
                text
            };
            for id in cited(text) {
                if !explained.contains(id) {
                    unexplained.push(format!("{}:{}: {id}", file.display(), line + 1));
                }
                if is_code {
                    in_code.insert(id.to_owned());
                }
            }
        }
    }
    assert!(
        unexplained.is_empty(),
        "cited, and explained on no page:\n{}",
        unexplained.join("\n")
    );
    let uncited: Vec<_> = rules.iter().filter(|id| !in_code.contains(**id)).collect();
    assert!(
        uncited.is_empty(),
        "explained, and cited by no comment: {uncited:?}"
    );
}
