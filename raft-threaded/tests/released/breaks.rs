//! Compares the names of the latest release that are gone with the list `.ci/compat/breaks.txt`.

use std::collections::BTreeSet;
use std::path::Path;

/// Fails unless the names that no longer hold are exactly the listed ones of their kind.
/// `.ci/compat/breaks.py` checks the form of the list, and the changelog entries that it names.
pub(super) fn check<'a>(
    kind: &str,
    names: impl IntoIterator<Item = &'a str>,
    holds: impl Fn(&str) -> bool,
) {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join(super::REPOSITORY);
    let file = repository.join(".ci/compat/breaks.txt");
    // A published package has no list.
    let list = std::fs::read_to_string(file).unwrap_or_default();
    let listed: BTreeSet<&str> = list
        .lines()
        .filter_map(|line| line.strip_prefix(kind)?.strip_prefix(" | "))
        .filter_map(|rest| rest.split(" | ").next())
        .collect();
    let gone: BTreeSet<&str> = names.into_iter().filter(|name| !holds(name)).collect();
    assert!(
        gone == listed,
        "promise broken: names of the kind '{kind}' in the latest release keep working, or have an \
         upgrade step.\nGone, but not listed: {:?}\nListed, but not gone: {:?}\n\
         If users gain from the break, add its step to the changelog, and a line to \
         .ci/compat/breaks.txt.",
        gone.difference(&listed).collect::<Vec<_>>(),
        listed.difference(&gone).collect::<Vec<_>>(),
    );
}
