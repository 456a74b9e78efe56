//! The progress bar of a procedure. It appears only if standard error is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use raft_core::groups::Report;

const TEMPLATE: &str = "{prefix} {wide_bar} {pos} of {len} groups{msg}, {elapsed}";
/// The time on the bar goes on while a single large group is copied.
const REDRAW: Duration = Duration::from_millis(500);

/// Returns a callback that shows the reports of a procedure. The bar disappears with it.
pub(crate) fn bar(title: &'static str) -> impl FnMut(&Report) {
    let style = ProgressStyle::with_template(TEMPLATE).expect("the template is valid");
    let bar = ProgressBar::new(0)
        .with_style(style)
        .with_prefix(title)
        .with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(REDRAW);
    move |report| {
        bar.set_length(report.total as u64);
        bar.set_position(report.finished as u64);
        match report.unfinished.len() {
            0 => bar.set_message(""),
            failed => bar.set_message(format!(", {failed} failed")),
        }
    }
}
