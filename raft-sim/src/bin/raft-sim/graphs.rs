//! `raft-sim graphs`: tests liveness for every graph of network links.

use raft_sim::Happening;
use raft_sim::checks::graphs::{Course, Digraph, GraphReport, NODES_MAX, Survey, timeouts};

use crate::run::{Shard, in_parallel, parse_shard, print_json, progress};
use crate::text::{number, split_list};
use crate::{Ending, Failure};

/// Test which clusters can commit while links stay cut
///
/// In each run a healthy cluster elects a leader. Then links are cut permanently, in single directions, until only
/// those of one graph remain. If some majority is fully connected, a leader must commit new commands within 10
/// election timeouts and continue without a new term (V5). The same holds if one node has links in both directions
/// to a majority, and none of those nodes has a longer log.
///
/// Graphs that differ only by a renaming of nodes count once. Each graph runs once for every distinguishable leader.
/// With --rounds, further runs first spend some time with another random graph.
///
/// Examples:
///   raft-sim graphs
///   raft-sim graphs --sample 200
///   raft-sim graphs --rounds 5 --shard 3/16 --json > shard-3.jsonl
///   raft-sim graphs --graph "1-2 1-3 2-3 4>1"     print the elections of one graph
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// Number of nodes [2 to 5].
    #[arg(long, default_value_t = NODES_MAX, value_parser = number::<u32>(2..=NODES_MAX))]
    nodes: u32,
    /// Runs for each graph and leader: the first starts healthy, the others with another graph.
    #[arg(long, default_value_t = 1, value_parser = number::<u64>(1..=u64::MAX))]
    rounds: u64,
    /// Run only N graphs, evenly spread over all.
    #[arg(long, value_name = "N", value_parser = number::<u64>(1..=u64::MAX))]
    sample: Option<u64>,
    /// Run only this graph, and print its elections: 1-2 is a link in both directions, 1>2 in one.
    #[arg(long, value_name = "LINKS", conflicts_with_all = ["sample", "shard", "json"])]
    graph: Vec<String>,
    /// Run only every N-th graph, starting with the K-th.
    #[arg(long, value_name = "K/N", default_value = "1/1", value_parser = parse_shard)]
    shard: Shard,
    /// Number of graphs in parallel; the number of cores by default.
    #[arg(long, value_parser = number::<usize>(1..=1024))]
    jobs: Option<usize>,
    /// Print one line of JSON for each graph instead of the tables.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    planting: crate::scope::Planting,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    arguments.planting.plant()?;
    if !arguments.graph.is_empty() {
        let links = Vec::from_iter(arguments.graph.iter().flat_map(|list| split_list(list)));
        let graph = Digraph::parse(arguments.nodes, &links.join(" "));
        let graph = graph.map_err(Failure::usage)?;
        return Ok(tell(graph, arguments.rounds));
    }
    let shapes = Digraph::shapes(arguments.nodes);
    let wanted = sample(&shapes, arguments.sample);
    let own: Vec<Digraph> = arguments.shard.pick(wanted);
    let bar = progress(own.len() as u64, "graphs, {per_sec}");
    let one = |graph| GraphReport::run(graph, arguments.rounds);
    let reports = in_parallel(own, arguments.jobs, &bar, one)?;
    let courses = reports.iter().flat_map(|report| &report.courses);
    let events: u64 = courses.map(|(_, outcome)| outcome.events).sum();
    eprintln!("{events} events in {:.1?}", bar.elapsed());
    let survey = Survey::new(arguments.nodes, arguments.rounds, reports);
    if arguments.json {
        for report in survey.reports() {
            print_json(report.record())?;
        }
    } else {
        crate::print(&survey.to_string());
    }
    Ok(ending(&survey))
}

fn ending(survey: &Survey) -> Ending {
    if survey.is_broken() {
        return Ending::Broken;
    }
    if survey.proves_something() {
        return Ending::Held;
    }
    Ending::NothingProved
}

/// Returns `wanted` of the shapes, evenly spaced.
fn sample(shapes: &[Digraph], wanted: Option<u64>) -> Vec<Digraph> {
    let of = shapes.len();
    let wanted = wanted.and_then(|wanted| usize::try_from(wanted).ok());
    let wanted = wanted.unwrap_or(of).min(of);
    let shape = |place| shapes[place * of / wanted];
    (0..wanted).map(shape).collect()
}

/// Prints the role changes and cut links of each run of one graph.
fn tell(graph: Digraph, rounds: u64) -> Ending {
    let mut courses = Vec::new();
    for course in Course::all_of(graph, rounds) {
        let (outcome, mut trace) = course.trace();
        let wait = match outcome.settled.map(timeouts) {
            Some(wait) => format!("commits steadily from {wait} election timeouts after the cut"),
            None => "never commits steadily".to_string(),
        };
        let events = &mut trace.events;
        events.retain(|event| matches!(event.what, Happening::Role { .. } | Happening::Cut { .. }));
        crate::print(&format!("{course}: {wait}\n{}\n", crate::lines("", events)));
        courses.push((course, outcome));
    }
    let violations = courses
        .iter()
        .filter_map(|(_, outcome)| outcome.violation.as_ref());
    crate::print(&crate::lines("", violations));
    let report = GraphReport { graph, courses };
    ending(&Survey::new(graph.nodes(), rounds, vec![report]))
}
