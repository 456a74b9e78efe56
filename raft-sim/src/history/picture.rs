//! Drawing of a counterexample as an HTML page.
//!
//! Invariant: the page loads nothing, and all text from the history is escaped.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use raft_core::collections::{IdMap, map_of};

use super::explain::{Counterexample, Shown, brief, named, verb};

const LANE: usize = 64;
const BAR: usize = 26;
const LEFT: usize = 110;
const TOP: usize = 24;
/// The width between two events. Times are drawn in order, but not to scale.
const STEP: usize = 76;
/// The width of a character in a label.
const CHARACTER: usize = 7;

const STYLE: &str = "
:root { color-scheme: light dark; --ground: #fff; --ink: #1c2024; --faint: #dfe3e8; --bar: #b9d2f5;
  --bad: #f3a7a2; --bad-ink: #a3160c; --order: #1a5fb4; }
@media (prefers-color-scheme: dark) { :root { --ground: #16191d; --ink: #e4e7eb; --faint: #333a42;
  --bar: #2b4a74; --bad: #74302b; --bad-ink: #ff8f86; --order: #86b9ff; } }
body { margin: 2rem; background: var(--ground); color: var(--ink); font: 15px/1.5 system-ui, sans-serif; }
h1 { font-size: 1.3rem; } h1, p, li { overflow-wrap: anywhere; max-width: 60rem; }
.drawing { overflow-x: auto; }
svg { display: block; }
svg text { font: 12px ui-monospace, monospace; fill: var(--ink); }
.lane { stroke: var(--faint); }
.bar { fill: var(--bar); } .open { fill: url(#fade); } .bad .bar { fill: var(--bad); }
.bad .bar { stroke: var(--bad-ink); stroke-width: 2; } .bad text, .bad-ink { fill: var(--bad-ink); color: var(--bad-ink); }
g:hover > .bar { stroke: var(--ink); }
.order { fill: none; stroke: var(--order); stroke-dasharray: 4 3; }
.tick { stroke: var(--order); stroke-width: 3; } .disc { fill: var(--order); }
svg .number { fill: var(--ground); text-anchor: middle; font-size: 10px; }
";

/// A self-test that reports in the page's title whether everything is drawn within the drawing.
const SELF_TEST: &str = "
document.documentElement.dataset.state = 'ready';
if (location.hash === '#selftest') {
  const { width, height } = document.querySelector('svg').viewBox.baseVal;
  const parts = [...document.querySelectorAll('.bar, .disc')];
  const isInside = (part) => {
    const box = part.getBBox();
    return box.x >= 0 && box.y >= 0 && box.x + box.width <= width && box.y + box.height <= height;
  };
  const isDrawn = document.querySelector('.bad .bar') && parts.every(isInside);
  document.title = isDrawn ? 'PASS' : 'FAIL: something is not drawn, or outside';
}
";

/// Draws a counterexample as a self-contained HTML page. Each process has a lane, and each operation a bar from
/// invocation to return, which fades out if the outcome is unknown. Numbers show the longest possible order, and
/// operations that cannot follow it are red.
#[must_use]
pub fn picture(found: &Counterexample) -> String {
    let mut page = String::new();
    write_page(&mut page, found).expect("writing to a string cannot fail");
    page
}

/// Escapes a text for HTML text and attributes.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}

fn write_page(page: &mut String, found: &Counterexample) -> fmt::Result {
    let title = escaped(&found.title());
    write!(
        page,
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>{title}</title>\n\
         <style>{STYLE}</style>\n</head>\n<body>\n<h1>{title}</h1>\n"
    )?;
    let reached = escaped(&found.reached());
    let next = "one of these operations would have to come next";
    writeln!(page, "<p>{reached}, but {next}:</p>\n<ul>")?;
    for obstacle in found.obstacles() {
        writeln!(page, "<li class=\"bad-ink\">{}</li>", escaped(&obstacle))?;
    }
    page.push_str("</ul>\n<div class=\"drawing\">\n");
    Drawing::new(found).write(page)?;
    page.push_str("</div>\n");
    if let Some(operation) = &found.started_by {
        let value = brief(&found.start);
        let witness = named(operation);
        let start = format!("The initial value is {value}, as shown by {witness}.");
        writeln!(page, "<p>{}</p>", escaped(&start))?;
    }
    let extent = escaped(&found.extent());
    write!(
        page,
        "<p>Time runs from left to right, not to scale; {extent}. Numbers show the longest order that \
         explains the results. Red operations cannot follow it.</p>\n\
         <script>{SELF_TEST}</script>\n</body>\n</html>\n"
    )
}

/// The layout of the drawing.
struct Drawing<'a> {
    found: &'a Counterexample,
    /// The lane of each process.
    lanes: IdMap<u64, usize>,
    /// The position of each invocation and return. At equal times invocations come first.
    places: BTreeMap<(u64, Moment), usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Moment {
    Invoked,
    Returned,
}

impl<'a> Drawing<'a> {
    fn new(found: &'a Counterexample) -> Self {
        let mut processes = BTreeSet::new();
        let mut moments = BTreeSet::new();
        for shown in &found.operations {
            processes.insert(shown.operation.process);
            moments.insert((shown.operation.invoked, Moment::Invoked));
            moments.extend(returned(shown).map(|time| (time, Moment::Returned)));
        }
        Self {
            found,
            lanes: processes.into_iter().zip(0..).collect(),
            places: map_of(moments.into_iter().zip(0..)),
        }
    }

    fn width(&self) -> usize {
        LEFT + self.places.len() * STEP + STEP
    }

    fn start(&self, shown: &Shown) -> usize {
        LEFT + self.places[&(shown.operation.invoked, Moment::Invoked)] * STEP
    }

    fn end(&self, shown: &Shown) -> usize {
        returned(shown).map_or(self.width(), |time| {
            LEFT + self.places[&(time, Moment::Returned)] * STEP
        })
    }

    /// Returns the vertical centre of the bar.
    fn middle(&self, shown: &Shown) -> usize {
        TOP + self.lanes[&shown.operation.process] * LANE + LANE / 2
    }

    fn write(&self, page: &mut String) -> fmt::Result {
        let width = self.width();
        let height = TOP * 2 + self.lanes.len() * LANE;
        writeln!(
            page,
            "<svg role=\"img\" aria-label=\"operations of each process over time\" width=\"{width}\" \
             height=\"{height}\" viewBox=\"0 0 {width} {height}\">\n\
             <defs><linearGradient id=\"fade\"><stop stop-color=\"var(--bar)\"/>\
             <stop offset=\"1\" stop-color=\"var(--bar)\" stop-opacity=\"0\"/></linearGradient></defs>"
        )?;
        for (process, lane) in &self.lanes {
            let y = TOP + lane * LANE + LANE / 2;
            writeln!(
                page,
                "<line class=\"lane\" x1=\"{LEFT}\" y1=\"{y}\" x2=\"{width}\" y2=\"{y}\"/>\
                 <text x=\"4\" y=\"{}\">{}</text>",
                y + 4,
                escaped(&fitted(&format!("process {process}"), LEFT))
            )?;
        }
        // Draw later operations above earlier ones that fade out below them.
        for (place, shown) in self.found.operations.iter().enumerate() {
            self.write_bar(page, place, shown)?;
        }
        self.write_order(page)?;
        page.push_str("</svg>\n");
        Ok(())
    }

    fn write_bar(&self, page: &mut String, place: usize, shown: &Shown) -> fmt::Result {
        let start = self.start(shown);
        let end = self.end(shown);
        let middle = self.middle(shown);
        let mut hover = named(&shown.operation);
        if !shown.required {
            hover.push_str("; may or may not have taken effect here");
        }
        let mut class = "";
        let impossible = self.found.impossible.iter();
        for impossible in impossible.filter(|impossible| impossible.operation == place) {
            hover = format!("{hover}; {}", impossible.reason);
            class = " class=\"bad\"";
        }
        let open = if shown.required { "" } else { " open" };
        let top = middle - BAR / 2;
        let width = end - start;
        let hover = escaped(&hover);
        let label = escaped(&fitted(&verb(&shown.operation.call), width));
        let label_x = start + 4;
        let label_y = top - 4;
        writeln!(
            page,
            "<g{class}><title>{hover}</title><rect class=\"bar{open}\" x=\"{start}\" y=\"{top}\" \
             width=\"{width}\" height=\"{BAR}\" rx=\"4\"/><text x=\"{label_x}\" y=\"{label_y}\">{label}</text></g>"
        )
    }

    /// Returns the instants of the longest order. Each is as early as the previous ones allow.
    fn instants(&self) -> Vec<(usize, usize)> {
        let mut latest = 0;
        let mut starts = Vec::new();
        for place in &self.found.order {
            let shown = &self.found.operations[*place];
            latest = latest.max(self.start(shown));
            starts.push((latest, self.middle(shown)));
        }
        // Instants after the same invocation share the space up to the next event.
        let mut instants = Vec::new();
        for group in starts.chunk_by(|(one, _), (next, _)| one == next) {
            for ((start, middle), number) in group.iter().zip(1..) {
                instants.push((start + STEP * number / (group.len() + 1), *middle));
            }
        }
        instants
    }

    fn write_order(&self, page: &mut String) -> fmt::Result {
        let instants = self.instants();
        page.push_str("<polyline class=\"order\" points=\"");
        for (x, y) in &instants {
            write!(page, "{x},{y} ")?;
        }
        page.push_str("\"/>\n");
        for ((x, y), number) in instants.iter().zip(1..) {
            let top = y - BAR / 2;
            let bottom = y + BAR / 2;
            let baseline = y + 4;
            writeln!(
                page,
                "<line class=\"tick\" x1=\"{x}\" y1=\"{top}\" x2=\"{x}\" y2=\"{bottom}\"/>\
                 <circle class=\"disc\" cx=\"{x}\" cy=\"{y}\" r=\"9\"/>\
                 <text class=\"number\" x=\"{x}\" y=\"{baseline}\">{number}</text>"
            )?;
        }
        Ok(())
    }
}

/// Returns the time of the return, if it limits when the operation took effect.
fn returned(shown: &Shown) -> Option<u64> {
    shown.operation.returned.filter(|_| shown.required)
}

/// Shortens `text` to the available width.
fn fitted(text: &str, width: usize) -> String {
    let most = (width / CHARACTER).max(2) - 1;
    if text.chars().count() <= most {
        return text.to_owned();
    }
    text.chars().take(most - 1).chain(['…']).collect()
}
