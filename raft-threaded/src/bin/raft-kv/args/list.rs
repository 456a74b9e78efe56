//! Lists as values of arguments. `raft-kv` and `raft-hosts` both compile this file.

use raft_threaded::split_list;

/// The items in one argument. A field of the type `Vec<List<T>>` has those of each repetition.
///
/// Without the alias, clap's derive macro would expect a parser for single items.
pub(crate) type List<T> = Vec<T>;

/// Returns a parser for lists of these items.
///
/// It refuses an empty list: that comes from an unset variable, and would select the default.
pub(crate) fn list_of<T>(
    item: fn(&str) -> Result<T, String>,
) -> impl Fn(&str) -> Result<List<T>, String> + Clone {
    move |text| {
        let items = split_list(text);
        if items.is_empty() {
            return Err("expected a list of at least one item, found none".to_string());
        }
        items.iter().map(|text| item(text)).collect()
    }
}
