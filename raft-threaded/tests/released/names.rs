//! The command lines, settings, RESP commands, metrics and fields of the latest release work.
//!
//! `.ci/compat/record` writes the lists beside this file. Never edit them: a name that is removed
//! gets an upgrade step in the changelog, and a line in `.ci/compat/breaks.txt`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_core::{GroupId, NodeId};
use raft_threaded::resp::Reply;
use serde_json::Value as Json;

use super::support::{
    Authority, Client, Cluster, Promise, RAFT_KV, Value, ask, eventually, free_port, get,
    metrics_as, raft_kv, run, shown,
};
use super::{breaks, hosts};

fn list_file(list: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/released")
        .join(list)
}

fn read(list: &str) -> String {
    let names = std::fs::read_to_string(list_file(list)).unwrap();
    assert!(!names.is_empty(), "the list {list} is empty");
    names
}

/// Replaces a list if `RAFT_RECORD_LISTS` is set: a new release is being recorded.
fn record(list: &str, names: &BTreeSet<String>) {
    if std::env::var_os("RAFT_RECORD_LISTS").is_some() {
        let lines: String = names.iter().map(|name| format!("{name}\n")).collect();
        std::fs::write(list_file(list), lines).unwrap();
    }
}

/// Checks that the names of a list are among those that this version shows.
fn check_shown(kind: &str, list: &str, shown: &BTreeSet<String>) {
    record(list, shown);
    breaks::check(kind, read(list).lines(), |name| shown.contains(name));
}

/// Returns whether a program knows all words of a recorded command line. It executes none.
fn understands(program: &str, line: &str) -> bool {
    let help = |words: &[&str]| {
        let output = Command::new(program).args(words).arg("--help").output();
        output.unwrap()
    };
    let words: Vec<&str> = line.split(' ').collect();
    match &words[..] {
        // Clap does not take `--help` for the value of the flag, and says that there is none.
        [.., flag, value] if value.starts_with('<') => {
            let errors = help(&words[..words.len() - 1]).stderr;
            String::from_utf8_lossy(&errors).contains(&format!("a value is required for '{flag} <"))
        }
        _ => help(&words).status.success(),
    }
}

#[test]
fn command_lines_of_the_released_raft_kv_are_understood() {
    let lines = read("command-lines");
    breaks::check("raft-kv", lines.lines(), |line| understands(RAFT_KV, line));
}

#[cfg(feature = "raft-hosts")]
#[test]
fn command_lines_of_the_released_raft_hosts_are_understood() {
    let lines = read("host-command-lines");
    breaks::check("raft-hosts", lines.lines(), |line| {
        understands(env!("CARGO_BIN_EXE_raft-hosts"), line)
    });
}

#[test]
fn settings_of_the_release_are_understood() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node.toml");
    let is_known = |setting: &str| {
        // No setting is a list, so a known one is refused for its value.
        std::fs::write(&file, format!("{setting} = []\n")).unwrap();
        let ran = run(&["serve", "--config", file.to_str().unwrap()]);
        ran.err.contains("are not right") && !ran.err.contains("unknown field")
    };
    let lines = read("command-lines");
    let settings: BTreeSet<&str> = lines
        .lines()
        .filter_map(|line| line.strip_prefix("serve --")?.split(' ').next())
        .filter(|flag| !["join", "config"].contains(flag))
        .collect();
    breaks::check("setting", settings, |setting| {
        is_known(setting) && is_known(&setting.replace('-', "_"))
    });
}

/// Returns the names and arities that `COMMAND` lists. A negative arity is a minimum, as in Redis.
fn described_commands(cluster: &Cluster) -> BTreeSet<String> {
    let Value::Array(commands) = ask(cluster, 0, &["COMMAND"], Some) else {
        panic!("COMMAND answers with an array");
    };
    let describe = |command: &Value| {
        if let Value::Array(parts) = command
            && let [name, Value::Integer(arity), ..] = &parts[..]
        {
            return format!("{} {arity}", shown(name).replace('"', "").to_uppercase());
        }
        panic!("expected a name and an arity, found {command:?}");
    };
    commands.iter().map(describe).collect()
}

#[test]
fn resp_commands_of_the_release_are_answered() {
    let cluster = Cluster::started(1);
    record("commands", &described_commands(&cluster));
    breaks::check("command", read("commands").lines(), |command| {
        let (name, arity) = command.split_once(' ').unwrap();
        let arity: i64 = arity.parse().unwrap();
        // As few words as the command takes. Other errors are fine: the words make no sense.
        let mut words = vec!["1"; usize::try_from(arity.abs()).unwrap()];
        words[0] = name;
        let answer = eventually("an answer", || {
            let mut client = Client::connect(cluster.nodes[0].client).ok()?;
            client.call(&words).ok()
        });
        let refusals = [
            format!("ERR unknown command '{name}'"),
            "ERR wrong number of arguments".to_string(),
        ];
        !matches!(answer, Value::Error(error) if refusals.iter().any(|refusal| error.starts_with(refusal)))
    });
}

/// A cluster that shows its optional metrics and fields: it is encrypted, and its nodes have compared their states.
struct Observed {
    cluster: Cluster,
    authority: Authority,
    leader: usize,
    /// The leader's port for metrics.
    metrics: u16,
}

impl Observed {
    fn start() -> Self {
        let _promise = Promise("the metrics of the release keep working".to_string());
        let mut cluster = Cluster::new(3);
        let authority = Authority::new(cluster.folder.path(), "ca");
        let ports = [(); 3].map(|()| free_port());
        for (node, port) in cluster.nodes.iter_mut().zip(ports) {
            authority.equip(node, node.id);
            node.flags.push(format!("--metrics-addr=127.0.0.1:{port}"));
            node.flags.push("--compare-ms=100".to_string());
            node.start();
        }
        let mut client = authority.client(&cluster.nodes);
        let has_compared = |port: &u16| {
            let (_, text) = get(*port, "/metrics").unwrap_or_default();
            text.contains("\nraft_leader 1") && text.contains("\nraft_compared_index ")
        };
        let leader = eventually("raft_leader and raft_compared_index", || {
            client.call(&["INCR", "key"]).ok()?;
            ports.iter().position(has_compared)
        });
        Self {
            cluster,
            authority,
            leader,
            metrics: ports[leader],
        }
    }

    /// Returns the fields of `status --json`, `members --json` and `INFO`, each after its command.
    fn fields(&self) -> BTreeSet<String> {
        let leader = &self.cluster.nodes[self.leader..=self.leader];
        let mut found = BTreeSet::new();
        for verb in ["status", "members"] {
            let output = raft_kv()
                .args([verb, "--json", "--to", &leader[0].to()])
                .env("RAFT_KV_TLS_CA", &self.authority.file)
                .output();
            let json = serde_json::from_slice(&output.unwrap().stdout).unwrap_or_default();
            found.extend(paths(&format!("{verb} "), &json));
        }
        if let Ok(Reply::Bulk(info)) = self.authority.client(leader).call(&["INFO"]) {
            let info = String::from_utf8_lossy(&info);
            let fields = info.lines().filter_map(|line| line.split_once(':'));
            found.extend(fields.map(|(field, _)| format!("INFO {field}")));
        }
        found
    }
}

/// Returns the metrics of a port in a format, each with the names of its labels and its type.
fn metrics(port: u16, format: &str) -> BTreeSet<String> {
    let (_, text) = metrics_as(port, format).unwrap();
    let is_open_metrics = format.contains("openmetrics");
    assert_eq!(text.ends_with("# EOF\n"), is_open_metrics, "{text}");
    let (mut kind, mut found) = ("", BTreeSet::new());
    for line in text.lines() {
        if let Some(described) = line.strip_prefix("# TYPE ") {
            kind = described.split_once(' ').unwrap().1;
        } else if !line.starts_with('#') {
            // Label values are in quotes; leave them out.
            let name = line.rsplit_once(' ').unwrap().0;
            let name: String = name.split('"').step_by(2).collect();
            found.insert(format!("{} {kind}", name.replace('=', "")));
        }
    }
    found
}

/// Returns the paths of all values below `path`, as `jq` writes them.
fn paths(path: &str, json: &Json) -> Vec<String> {
    let field = |(name, value)| {
        let path = format!("{path}.{name}");
        [paths(&path, value), vec![path]].concat()
    };
    let item = |item| paths(&format!("{path}[]"), item);
    match json {
        Json::Object(fields) => fields.iter().flat_map(field).collect(),
        Json::Array(items) => items.iter().flat_map(item).collect(),
        _ => Vec::new(),
    }
}

/// Returns the metrics that a port has in both formats.
fn metrics_in_both_formats(port: u16) -> BTreeSet<String> {
    let open_metrics = metrics(port, "application/openmetrics-text;version=1.0.0");
    &open_metrics & &metrics(port, "text/plain;version=0.0.4")
}

#[test]
fn metrics_and_fields_of_the_release_are_shown() {
    let observed = Observed::start();
    let metrics = metrics_in_both_formats(observed.metrics);
    check_shown("metric", "metrics", &metrics);
    check_shown("field", "fields", &observed.fields());
}

#[test]
fn metrics_and_fields_of_the_released_hosts_are_shown() {
    let folder = tempfile::tempdir().unwrap();
    // Encrypted hosts also show their certificates.
    let authority = Authority::new(folder.path(), "ca");
    hosts::init(folder.path(), hosts::CLUSTER);
    let [host, _other] = hosts::start(folder.path(), |node, options| {
        options.tls = Some(authority.certify(&options.data, &[&format!("raft-node-{node}")]));
    });
    let members = [NodeId(1), NodeId(2)];
    eventually("a group", || host.create(GroupId(1), &members).ok());
    // The free space is measured on another thread.
    let status = eventually("the free space", || {
        host.status().filter(|status| status.space.is_some())
    });

    let address = host.serve_metrics(([127, 0, 0, 1], 0).into()).unwrap();
    let metrics = metrics_in_both_formats(address.port());
    check_shown("host-metric", "host-metrics", &metrics);

    let status = serde_json::to_value(status).unwrap();
    let group = serde_json::to_value(host.groups().next().unwrap()).unwrap();
    let fields = [paths("HostStatus ", &status), paths("GroupStatus ", &group)];
    let fields = BTreeSet::from_iter(fields.concat());
    check_shown("host-field", "host-fields", &fields);
}
