//! Command lines, settings, metrics and RESP commands of the released versions keep working.
//!
//! `.ci/compat/record` adds the names of each release to the lists beside this file. Never edit them to make a test pass.

use std::collections::BTreeSet;
use std::path::Path;

use raft_core::{GroupId, NodeId};
use raft_threaded::resp::Reply;
use serde_json::Value as Json;

use super::hosts;
use super::support::{
    Authority, Client, Cluster, Promise, Value, ask, eventually, free_port, get, metrics_as,
    raft_kv, run, shown,
};

/// Fails if a line of the list no longer holds.
fn check(promise: &str, list: &str, holds: impl Fn(&str) -> bool) {
    let broken: Vec<&str> = list.lines().filter(|line| !holds(line)).collect();
    assert!(
        broken.is_empty(),
        "promise broken: {promise} of the released versions must keep working: {}\n\
         Keep the old name as an alias of the new one.",
        broken.join(", ")
    );
}

#[test]
fn command_lines_of_the_released_versions_are_understood() {
    let lines = include_str!("command-lines");
    check("command lines", lines, |line| {
        let words: Vec<&str> = line.split(' ').collect();
        match &words[..] {
            // Clap does not take `--help` for the value of the flag, and says that there is none.
            [words @ .., flag, value] if value.starts_with('<') => {
                let ran = run(&[words, &[flag, "--help"]].concat());
                ran.err
                    .contains(&format!("a value is required for '{flag} <"))
            }
            _ => run(&[&words[..], &["--help"]].concat()).success,
        }
    });
}

#[test]
fn settings_files_of_the_released_versions_are_understood() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node.toml");
    let flags = include_str!("command-lines").lines();
    let settings = flags.filter_map(|line| line.strip_prefix("serve --")?.split(' ').next());
    let settings: BTreeSet<String> = settings
        .filter(|flag| !["join", "config"].contains(flag))
        .flat_map(|flag| [flag.to_string(), flag.replace('-', "_")])
        .collect();
    check(
        "settings",
        &Vec::from_iter(settings).join("\n"),
        |setting| {
            // No setting is a list, so a known one is refused for its value.
            std::fs::write(&file, format!("{setting} = []\n")).unwrap();
            let ran = run(&["serve", "--config", file.to_str().unwrap()]);
            ran.err.contains("are not right") && !ran.err.contains("unknown field")
        },
    );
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
fn resp_commands_of_the_released_versions_are_answered() {
    let cluster = Cluster::started(1);
    record("commands", &described_commands(&cluster));
    let commands = include_str!("commands");
    check("RESP commands", commands, |command| {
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

/// Adds names to a list if `RAFT_LISTS` names its folder: a new release is being recorded.
fn record(list: &str, names: &BTreeSet<String>) {
    if let Some(folder) = std::env::var_os("RAFT_LISTS") {
        let file = Path::new(&folder).join(list);
        let earlier = std::fs::read_to_string(&file).unwrap();
        let all = earlier.lines().chain(names.iter().map(String::as_str));
        let lines: BTreeSet<String> = all.map(|name| format!("{name}\n")).collect();
        std::fs::write(file, String::from_iter(lines)).unwrap();
    }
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
        let _promise = Promise("the metrics of the released versions keep working".to_string());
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

/// Checks that a port has all metrics of a list in both formats. `file` is the name of the list.
fn check_metrics(promise: &str, port: u16, file: &str, list: &str) {
    for format in [
        "application/openmetrics-text;version=1.0.0",
        "text/plain;version=0.0.4",
    ] {
        let metrics = metrics(port, format);
        record(file, &metrics);
        check(promise, list, |metric| metrics.contains(metric));
    }
}

#[test]
fn metrics_and_fields_of_the_released_versions_are_shown() {
    let observed = Observed::start();
    let list = include_str!("metrics");
    check_metrics("metrics", observed.metrics, "metrics", list);
    let fields = observed.fields();
    record("fields", &fields);
    check("fields", include_str!("fields"), |field| {
        fields.contains(field)
    });
}

#[test]
fn metrics_and_fields_of_the_released_hosts_are_shown() {
    let folder = tempfile::tempdir().unwrap();
    // Encrypted hosts also show their certificates.
    let authority = Authority::new(folder.path(), "ca");
    hosts::init(folder.path());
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
    let list = include_str!("host-metrics");
    check_metrics("metrics of hosts", address.port(), "host-metrics", list);

    let status = serde_json::to_value(status).unwrap();
    let group = serde_json::to_value(host.groups().next().unwrap()).unwrap();
    let fields = [paths("HostStatus ", &status), paths("GroupStatus ", &group)];
    let fields = BTreeSet::from_iter(fields.concat());
    record("host-fields", &fields);
    check("fields of hosts", include_str!("host-fields"), |field| {
        fields.contains(field)
    });
}
