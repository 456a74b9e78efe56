//! `raft-sim incident`: replays recordings of production nodes.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use raft_core::Bytes;
use raft_core::record::{Archive, RecordingError};
use raft_sim::incident::Incident;

use crate::{Ending, Failure, files, scope};

/// Replay recordings of production nodes, and say what happened
///
/// The files come from `raft-kv record`, or from the folder `recordings` in the data folder of a node. Any subset of the
/// nodes is enough. The summary says when clients were not served and why, what happened to leaders, disks and links, who
/// gave which orders, and whether a node broke a rule. It names the members and periods about which the files say nothing.
///
/// Example: raft-sim incident night.rec --html incident.html
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// Recordings and histories, or - for standard input.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// File to write a timeline to.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// File to write a test to, which replays the recordings and fails if a node broke a rule.
    #[arg(long, value_name = "FILE")]
    test: Option<PathBuf>,
    /// File to write a schedule to, for `raft-sim replay`, `view` and `shrink`. It needs recordings of all nodes since their
    /// first start.
    #[arg(long, value_name = "FILE")]
    schedule: Option<PathBuf>,
    #[command(flatten)]
    planting: scope::Planting,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    files::announce([
        arguments.html.as_ref(),
        arguments.test.as_ref(),
        arguments.schedule.as_ref(),
    ])?;
    if arguments.test.is_some() && arguments.files.iter().any(|file| files::is_stream(file)) {
        return Err(Failure::usage(
            "the test of --test reads the recordings again, so they cannot come from a pipe: save them to files",
        ));
    }
    arguments.planting.plant()?;
    let mut archive = Archive::default();
    for file in &arguments.files {
        read(file, &mut archive)?;
    }
    let incident = Incident::of(archive);
    // One file cannot be taken apart, so its summary only mentions them.
    if let Some((one, other)) = incident.strangers().filter(|_| arguments.files.len() > 1) {
        let text = format!("{one} and {other} are from different clusters: replay them separately");
        return Err(Failure::Usage(text));
    }
    crate::print(&incident.to_string());
    let write = |path: &Path, text: String| {
        crate::write(path, text)?;
        crate::print(&format!("\nwrote {}\n", path.display()));
        Ok::<_, Failure>(())
    };
    if let Some(path) = &arguments.html {
        write(path, incident.html("incident"))?;
    }
    if let Some(path) = &arguments.test {
        write(path, test_of(arguments))?;
    }
    let mut is_clean = incident.is_clean();
    if let Some(path) = &arguments.schedule {
        let repeated = incident.schedule();
        let mut repeated =
            repeated.map_err(|refusal| Failure::Usage(format!("no schedule: {refusal}")))?;
        repeated.schedule.plant = arguments.planting.planted();
        write(path, repeated.schedule.to_string())?;
        crate::print(&format!("{repeated}\n"));
        if let Some(violation) = repeated.schedule.violation() {
            crate::print(&format!("the simulator finds {violation}\n"));
            is_clean = false;
        }
    }
    Ok(Ending::of(is_clean))
}

fn read(path: &Path, archive: &mut Archive) -> Result<(), Failure> {
    let name = path.display();
    if path.is_dir() && !files::is_stream(path) {
        let text = format!(
            "{name} is a folder: name the files in it, such as {name}/*, or collect a data folder with `raft-kv record --data`"
        );
        return Err(Failure::Usage(text));
    }
    let mut file = Vec::new();
    let read = files::open(path).and_then(|mut input| input.read_to_end(&mut file));
    read.map_err(|error| Failure::reading(path, &error))?;
    let file = Bytes::from(file);
    archive.add(&name.to_string(), &file).map_err(|error| {
        let is_foreign = error == RecordingError::Foreign;
        let hint = if is_foreign { looks_like(&file) } else { "" };
        Failure::Usage(format!("{name}: {error}{hint}"))
    })
}

/// Says what a file is that people often have instead of a recording.
fn looks_like(file: &[u8]) -> &'static str {
    const KINDS: [(&[u8], &str); 5] = [
        (b"\x1f\x8b", ": unpack it with gunzip first"),
        (b"\x28\xb5\x2f\xfd", ": unpack it with unzstd first"),
        (b"\xfd7zXZ", ": unpack it with unxz first"),
        (b"PK\x03\x04", ": unpack it with unzip first"),
        (b"<", ": it is a web page; copy the recording again"),
    ];
    if file.is_empty() {
        return ": it is empty";
    }
    let kind = KINDS.iter().find(|(start, _)| file.starts_with(start));
    kind.map_or("", |(_, text)| text)
}

/// Returns a test for the recordings, which must be found at the same paths.
fn test_of(arguments: &Arguments) -> String {
    let planting = scope::planting_lines(arguments.planting.planted().as_deref());
    let files = arguments.files.iter().map(|file| {
        let file = std::path::absolute(file).unwrap_or_else(|_| file.clone());
        format!("        {:?},\n", file.display().to_string())
    });
    let files: String = files.collect();
    format!(
        "//! Replays recorded nodes. It needs `raft-core` and `raft-sim` as dependencies.

use raft_core::record::Archive;
use raft_sim::incident::Incident;

#[test]
fn the_recorded_nodes_keep_the_rules() {{
{planting}    let files = [
{files}    ];
    let mut archive = Archive::default();
    for file in files {{
        let bytes = std::fs::read(file).expect(\"the recording exists\");
        archive.add(file, &bytes.into()).expect(\"it is from this version\");
    }}
    let incident = Incident::of(archive);
    assert!(incident.broken().is_empty(), \"{{incident}}\");
}}
"
    )
}
