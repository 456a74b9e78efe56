//! Renders a run as a self-contained HTML page: a timeline of its nodes.

use serde_json::{Value, json};

use raft_core::Time;

use crate::events::trace::{Happening, Trace};
use crate::judge::Violation;

const PAGE: &str = include_str!("page.html");
/// The placeholder in the page that the data replaces.
const PLACE: &str = "/*TRACE*/";

/// The content of a timeline page.
#[derive(Clone, Copy, Debug)]
pub struct Timeline<'a> {
    /// The headline.
    pub title: &'a str,
    /// The line below it.
    pub subtitle: &'a str,
    /// The number of nodes; they are numbered from 1.
    pub nodes: u64,
    /// The events of the run.
    pub trace: &'a Trace,
    /// The violation that ended the run, if an invariant was broken.
    pub violation: Option<&'a Violation>,
}

impl Timeline<'_> {
    /// Returns the page as HTML.
    #[must_use]
    pub fn html(&self) -> String {
        self.page(false)
    }

    /// Returns the page. It opens with the violation or the first seconds. With `opens_whole`, which is for shrunk runs, it
    /// labels the applied commands, and opens with these as well.
    pub(crate) fn page(&self, opens_whole: bool) -> String {
        let end = self.trace.events.last().map_or(Time(0), |event| event.at);
        let events = self.trace.events.iter();
        let events: Vec<Value> = events.map(|one| event(one.at, &one.what)).collect();
        let violation = self.violation.map(|violation| {
            json!({
                "t": end.0,
                "node": violation.node.map(|node| node.0),
                "code": violation.invariant.code(),
                "text": violation.text,
            })
        });
        page(&json!({
            "title": self.title,
            "subtitle": self.subtitle,
            "nodes": (1..=self.nodes).collect::<Vec<u64>>(),
            "end": end.0,
            "opens_whole": opens_whole,
            "violation": violation,
            "events": events,
        }))
    }
}

/// Returns the page with its data.
pub(crate) fn page(data: &Value) -> String {
    // Escape `<`, so that no text can end the script element or start a comment in it.
    PAGE.replacen(PLACE, &data.to_string().replace('<', "\\u003c"), 1)
}

/// Returns an event as data for the page: its fields, its time `t`, its kind `k` and its node `n`.
pub(crate) fn event(at: Time, what: &Happening) -> Value {
    let mut value = json!(what);
    value["t"] = json!(at.0);
    value["k"] = json!(what.kind());
    if let Some(node) = value.as_object_mut().and_then(|all| all.remove("node")) {
        value["n"] = node;
    }
    if let Happening::Role { role, .. } = what {
        value["role"] = json!(role.as_str());
    }
    value
}
