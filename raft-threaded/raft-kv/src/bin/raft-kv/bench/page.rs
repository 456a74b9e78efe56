//! The HTML report of a load: one self-contained page.

use serde_json::{Value, json};

use super::report::Report;
use crate::args::counted;

const PAGE: &str = include_str!("page.html");
/// The placeholder for the data in the template.
const PLACEHOLDER: &str = "/*LOAD*/";
/// The number of points on the latency curve per halving of the remaining share of answers.
const POINTS_EACH: u32 = 5;

/// Returns the page.
pub(super) fn page(report: &Report<'_>) -> String {
    let tally = &report.tally;
    let points = tally.latencies.iter_quantiles(POINTS_EACH);
    let latencies: Vec<Value> = points
        .map(|point| json!([point.quantile_iterated_to(), point.value_iterated_to()]))
        .collect();
    let slots = tally.timeline.slots.iter();
    let timeline = slots.map(|slot| [slot.answered, slot.errors, slot.slowest]);
    let data = json!({
        "title": "raft-kv bench",
        "subtitle": subtitle(report),
        "rows": report.rows(),
        "latencies": latencies,
        "width": tally.timeline.width,
        "elapsed": report.elapsed,
        "course": Vec::from_iter(timeline),
    });
    // Escape `<`, so that no text can close the script element or open a comment.
    let data = data.to_string().replace('<', "\\u003c");
    PAGE.replacen(PLACEHOLDER, &data, 1)
}

/// Describes the parameters of the load.
fn subtitle(report: &Report<'_>) -> String {
    let load = report.arguments;
    let rate = match load.rate {
        None => "as fast as answers arrive".to_string(),
        Some(rate) => format!("{rate} requests per second"),
    };
    format!(
        "{}: {} with {} each, {rate}; {} % reads, {} keys, values of {} bytes, seed {}",
        load.servers().join(", "),
        counted(load.clients, "client"),
        counted(load.pipeline, "request"),
        load.mix.reads,
        load.mix.keys,
        load.mix.value_bytes,
        load.mix.seed,
    )
}

#[cfg(test)]
mod tests {
    use super::super::replies::Outcome;
    use super::super::report::tests::check;
    use super::*;

    #[test]
    fn the_page_loads_nothing_and_escapes_server_text() {
        check(Outcome::Error("ERR </script><!--".to_string()), |report| {
            let page = page(report);
            assert!(page.contains(r"ERR \u003c/script>\u003c!--"), "{page}");
            let scripts = |text: &str| text.matches("</script>").count();
            assert_eq!(scripts(&page), scripts(PAGE));
            for absent in [
                "<!--",
                PLACEHOLDER,
                "src=",
                "href=\"http",
                "url(",
                "@import",
            ] {
                assert!(!page.contains(absent), "{absent}");
            }
            assert!(page.contains("default-src 'none'"), "{page}");
        });
    }

    #[test]
    fn the_page_contains_table_latencies_and_timeline() {
        check(Outcome::Done, |report| {
            let page = page(report);
            let data = page.split_once("id=\"load\">").unwrap().1;
            let data = data.split_once("</script>").unwrap().0;
            let data: Value = serde_json::from_str(data).unwrap();
            assert_eq!(data["rows"].as_array().unwrap().len(), report.rows().len());
            let slots = data["course"].as_array().unwrap();
            let answered: u64 = slots.iter().map(|slot| slot[0].as_u64().unwrap()).sum();
            assert_eq!(answered, report.tally.answered());
            let last = data["latencies"].as_array().unwrap().last().unwrap();
            assert_eq!(last[0], 1.0);
            assert!(last[1].as_u64().unwrap() >= 250_000_000, "{last}");
        });
    }
}
