//! The command lines, settings, RESP commands, metrics and fields of the latest release work.

use std::collections::BTreeSet;

use raft_kv::resp::Reply;

use super::breaks;
use super::command_lines::understands;
use super::lists::{check_shown, metrics_in_both_formats, paths, read, record};
use super::support::{
    Authority, Client, Cluster, Promise, RAFT_KV, Value, ask, eventually, free_port, get, raft_kv,
    run, shown,
};

#[test]
fn command_lines_of_the_released_raft_kv_are_understood() {
    let lines = read("command-lines");
    breaks::check("raft-kv", lines.lines(), |line| understands(RAFT_KV, line));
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

#[test]
fn metrics_and_fields_of_the_release_are_shown() {
    let observed = Observed::start();
    let metrics = metrics_in_both_formats(observed.metrics);
    check_shown("metric", "metrics", &metrics);
    check_shown("field", "fields", &observed.fields());
}
