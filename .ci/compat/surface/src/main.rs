//! `surface OLD.json NEW.json [--ignore-additions]`: compares the public items of two versions of a crate, as written by
//! `rustdoc --output-format json`. Prints each change that can break a program, one per line, and exits with 1 if there is
//! any.
//!
//! Invariant: the new version contains every declaration of the old one, types included. An addition breaks only
//! programs that name or implement all parts of an item; see [`is_closed`] for the items that allow this.

mod renamed;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::process::ExitCode;

use public_api::{Builder, PublicItem};
use rustdoc_types::{Crate, Id, ItemEnum, StructKind};

use self::renamed::{TypePaths, with_first_name};

/// Enums that may not gain variants although they are `non_exhaustive`: a program must handle every action of a node.
const CLOSED_ENUMS: [&str; 2] = ["raft_core::Action", "raft_core::Input"];
/// Inputs that were added although the enum is closed, because no driver has to give them.
const OPTIONAL_INPUTS: [&str; 13] = [
    "raft_core::Input::ApplyFromMemory",
    "raft_core::Input::Bootstrap",
    "raft_core::Input::CommitAwaited",
    "raft_core::Input::EvictEntries",
    "raft_core::Input::Init",
    "raft_core::Input::Link",
    "raft_core::Input::PersistedAhead",
    "raft_core::Input::PostponeCampaign",
    "raft_core::Input::ProposeInTerm",
    "raft_core::Input::ReleaseMemory",
    "raft_core::Input::RewriteHardState",
    "raft_core::Input::StateJudged",
    "raft_core::Input::Throttle",
];

/// Types with a new path. The old one must still exist, and name the same type.
const MOVED_TYPES: [(&str, &str); 2] = [
    (
        "raft_threaded::kv::KvClientError",
        "raft_threaded::RemoteError",
    ),
    ("raft_threaded::kv::Password", "raft_threaded::Password"),
];

/// Implementations to ignore: traits that programs cannot name, and negative implementations.
const IGNORED_IMPLS: [&str; 3] = ["core::Freeze for ", "core::UnsafeUnpin for ", " !core::"];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (old, new, checks_additions) = match &arguments[..] {
        [old, new] => (old, new, true),
        [old, new, flag] if flag == "--ignore-additions" => (old, new, false),
        _ => {
            eprintln!("usage: surface OLD.json NEW.json [--ignore-additions]");
            return ExitCode::from(2);
        }
    };
    let read = |file: &String| Version::read(file).map_err(|error| format!("{file}: {error}"));
    match (read(old), read(new)) {
        (Ok(old), Ok(new)) => {
            let mut breaks = removals_and_changes(&old, &new);
            breaks.extend(old.types.breaks_in(&new.types));
            if checks_additions {
                breaks.extend(additions_to_closed_items(&old, &new));
            }
            breaks.iter().for_each(|line| println!("{line}"));
            ExitCode::from(u8::from(!breaks.is_empty()))
        }
        (Err(error), _) | (_, Err(error)) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// The public items of one version of a crate. Each entry starts with the path of its item.
#[derive(Default)]
struct Version {
    /// Lines of Rust, types included.
    declarations: BTreeSet<(String, String)>,
    /// Properties of an item that its declaration does not show.
    abilities: BTreeSet<(String, &'static str)>,
    /// Variants, fields and required trait items, each with the item that contains it.
    parts: BTreeSet<(String, String)>,
    /// Items whose parts a program may name or implement completely.
    closed: BTreeSet<String>,
    /// The real paths of renamed types. All other fields know such a type by its first name.
    types: TypePaths,
}

fn removals_and_changes(old: &Version, new: &Version) -> Vec<String> {
    let mut lines = Vec::new();
    let removed: Vec<&str> = old.paths().difference(&new.paths()).copied().collect();
    let moved = |text: &str| {
        let mut text = text.to_string();
        for (from, to) in MOVED_TYPES {
            text = text.replace(from, to);
        }
        text
    };
    for (path, text) in old.declarations.difference(&new.declarations) {
        let is_type = MOVED_TYPES.iter().any(|(from, _)| from == path);
        if !is_type && new.declarations.contains(&(moved(path), moved(text))) {
            continue;
        }
        let mut added = new.declarations.difference(&old.declarations);
        if let Some((_, now)) = added.find(|(changed, _)| changed == path) {
            lines.push(format!("{path} was changed from `{text}` to `{now}`"));
        } else if !removed
            .iter()
            .any(|gone| gone != path && mentions(text, gone))
        {
            lines.push(format!("{path} was removed"));
        }
    }
    for (path, ability) in old.abilities.difference(&new.abilities) {
        if new.paths().contains(path.as_str()) {
            lines.push(format!("{path} no longer {ability}"));
        }
    }
    lines
}

fn additions_to_closed_items(old: &Version, new: &Version) -> Vec<String> {
    let mut lines = Vec::new();
    for (part, whole) in new.parts.difference(&old.parts) {
        if old.closed.contains(whole) && !OPTIONAL_INPUTS.contains(&part.as_str()) {
            lines.push(format!(
                "{part} was added, but programs name or implement all parts of {whole}"
            ));
        }
    }
    lines
}

impl Version {
    fn read(file: &str) -> Result<Self, Box<dyn Error>> {
        let text = std::fs::read_to_string(file)?;
        let mut json = serde_json::Deserializer::from_str(&text);
        json.disable_recursion_limit();
        let json: Crate = serde::Deserialize::deserialize(&mut json)?;
        let root = json.index[&json.root].name.clone().unwrap_or_default();
        let api = Builder::from_rustdoc_json(file)
            .omit_blanket_impls(true)
            .build()?;
        let lines = api
            .items()
            .map(|item| (item.id(), shorten(&item.to_string(), &root)));
        let lines: BTreeMap<Id, String> = lines.collect();
        let mut version = Self::default();
        for item in api.items() {
            version.add(item, &json, &lines, &root);
        }
        Ok(version)
    }

    fn paths(&self) -> BTreeSet<&str> {
        self.declarations
            .iter()
            .map(|(path, _)| path.as_str())
            .collect()
    }

    /// Adds a part to the item that its path names. An item that is exported twice has its parts under each path.
    fn add_part(&mut self, path: &str) {
        let (whole, _) = path.rsplit_once("::").unwrap_or_default();
        self.parts.insert((path.to_string(), whole.to_string()));
    }

    fn add(&mut self, item: &PublicItem, json: &Crate, lines: &BTreeMap<Id, String>, root: &str) {
        let inner = &json.index[&item.id()].inner;
        if matches!(
            inner,
            ItemEnum::Struct(_) | ItemEnum::Enum(_) | ItemEnum::Trait(_)
        ) {
            self.types.add(path(&item.to_string(), root), item.id());
        }
        let parent = item
            .parent_id()
            .and_then(|id| Some((&json.index.get(&id)?.inner, &lines[&id])));
        let mut line = shorten(&item.to_string(), root);
        if matches!(inner, ItemEnum::Impl(found) if found.is_synthetic) {
            // For auto traits such as `Send`, the order of the bounds depends on private fields.
            line = line.split(" where ").next().unwrap_or_default().to_string();
        }
        let path = path(&line, root).to_string();
        match (inner, parent) {
            (ItemEnum::Impl(found), _) if found.trait_.is_none() => return,
            (ItemEnum::Impl(_), _) if IGNORED_IMPLS.iter().any(|name| line.contains(name)) => {
                return;
            }
            // The trait already declares them.
            (ItemEnum::Function(_), Some((ItemEnum::Impl(found), _))) if found.trait_.is_some() => {
                return;
            }
            (_, Some((ItemEnum::Impl(_), header))) if header.starts_with("impl<") => {
                line = format!("{header} {{ {line} }}");
            }
            (ItemEnum::Variant(_) | ItemEnum::StructField(_), Some(_)) => self.add_part(&path),
            (_, Some((ItemEnum::Trait(_), _))) if is_required(inner) => self.add_part(&path),
            _ => {}
        }
        if is_closed(inner, &path, &line) {
            self.closed.insert(path.clone());
        }
        let in_trait = matches!(parent, Some((ItemEnum::Trait(_), _)));
        let abilities = abilities(inner, in_trait, &line);
        self.abilities
            .extend(abilities.map(|ability| (path.clone(), ability)));
        self.declarations.insert((
            path,
            line.replace("pub const fn ", "pub fn ")
                .replace("#[repr(C)] ", ""),
        ));
    }
}

/// Returns the properties of an item that its declaration does not show.
fn abilities(item: &ItemEnum, in_trait: bool, line: &str) -> impl Iterator<Item = &'static str> {
    let all = [
        (line.contains("pub const fn "), "can be called in constants"),
        (line.contains("#[repr(C)] "), "has the layout of C"),
        (in_trait && !is_required(item), "has a default"),
        (
            matches!(item, ItemEnum::Trait(found) if found.is_dyn_compatible),
            "can be used as `dyn`",
        ),
        (
            matches!(item, ItemEnum::Struct(found) if is_open(&found.kind)),
            "can be built from its fields",
        ),
    ];
    all.into_iter()
        .filter_map(|(holds, ability)| holds.then_some(ability))
}

/// Returns whether a line names this path or an item below it.
fn mentions(line: &str, path: &str) -> bool {
    let mut rest = line.split(path).skip(1);
    rest.any(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
}

/// Returns whether every implementation of a trait must provide this item.
fn is_required(item: &ItemEnum) -> bool {
    match item {
        ItemEnum::Function(function) => !function.has_body,
        ItemEnum::AssocType { type_, .. } => type_.is_none(),
        ItemEnum::AssocConst { value, .. } => value.is_none(),
        _ => false,
    }
}

/// Returns whether programs may name or implement all parts of an item, so that a new part breaks them.
fn is_closed(item: &ItemEnum, path: &str, line: &str) -> bool {
    let is_exhaustive = !line.contains("#[non_exhaustive]");
    match item {
        ItemEnum::Struct(found) => is_exhaustive && is_open(&found.kind),
        ItemEnum::Enum(_) => is_exhaustive || CLOSED_ENUMS.contains(&path),
        ItemEnum::Variant(_) => is_exhaustive,
        ItemEnum::Trait(_) => true,
        _ => false,
    }
}

/// Returns whether a struct has no private fields.
fn is_open(kind: &StructKind) -> bool {
    match kind {
        StructKind::Unit => true,
        StructKind::Tuple(fields) => fields.iter().all(Option::is_some),
        StructKind::Plain {
            has_stripped_fields,
            ..
        } => !has_stripped_fields,
    }
}

/// Removes the modules from paths of other crates: rustdoc prints the private module that defines a type, which may
/// change. Gives each renamed type its first name.
fn shorten(line: &str, root: &str) -> String {
    let mut short = String::new();
    let mut rest = line;
    while let Some(start) = rest.find(is_in_path) {
        let (before, path) = rest.split_at(start);
        let (path, after) = path.split_at(path.find(|c| !is_in_path(c)).unwrap_or(path.len()));
        short.push_str(before);
        let path = &with_first_name(path);
        match (path.split_once("::"), path.rsplit_once("::")) {
            (Some((first, _)), Some((_, last)))
                if !first.is_empty() && !last.is_empty() && first != root =>
            {
                short.push_str(&format!("{first}::{last}"));
            }
            _ => short.push_str(path),
        }
        rest = after;
    }
    short + rest
}

fn is_in_path(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == ':'
}

/// Returns the path that a line declares, without generics. An `impl` has no path and is identified by its whole line.
fn path<'a>(line: &'a str, root: &str) -> &'a str {
    let Some(start) = line
        .find(&format!("{root}::"))
        .filter(|_| !line.starts_with("impl"))
    else {
        return line;
    };
    let path = &line[start..];
    let (mut depth, mut end) = (0, 0);
    for (at, c) in path.char_indices() {
        match c {
            '<' => depth += 1,
            '>' => depth -= 1,
            _ if depth > 0 => {}
            _ if !is_in_path(c) || path[at..].starts_with(": ") => break,
            _ => end = at + c.len_utf8(),
        }
    }
    &path[..end]
}
