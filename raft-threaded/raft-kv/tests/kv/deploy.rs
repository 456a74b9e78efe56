//! The deployment files in `deploy`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::support::{
    Authority, Client, Cluster, Value, done, eventually, free_port, get, own_file_system, raft_kv,
    shown,
};

fn deploy(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("deploy")
        .join(file)
}

/// The program accepts all settings and fails only because the data folder is missing.
#[test]
fn the_example_settings_file_is_accepted() {
    let config = deploy("node.toml");
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    let password = folder.path().join("password");
    done(&[
        "secret",
        secret.to_str().unwrap(),
        password.to_str().unwrap(),
    ]);
    let ran = raft_kv()
        .args([
            "serve",
            "--peer-addr=127.0.0.1:0",
            "--client-addr=127.0.0.1:0",
        ])
        .args([
            "--metrics-addr=127.0.0.1:0",
            "--data=/nonexistent/node",
            "--config",
        ])
        .arg(config)
        .arg("--secret-file")
        .arg(secret)
        .arg("--require-pass-file")
        .arg(password)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&ran.stderr);
    assert!(said.contains("/nonexistent/node"), "{said}");
    assert_eq!(ran.status.code(), Some(1), "{said}");
}

/// With the tag of an earlier release, machines would keep running the image that they have.
#[test]
fn the_image_is_tagged_with_this_version() {
    let image = format!(" localhost/raft-kv:{}", env!("CARGO_PKG_VERSION"));
    for file in ["Containerfile", "kubernetes.yaml"] {
        let text = fs::read_to_string(deploy(file)).unwrap();
        assert!(text.contains(&image), "{file} does not name{image}");
    }
}

/// Returns the words of a text that consist of these characters and begin with `prefix`.
fn words<'a>(text: &'a str, prefix: &str, other: char) -> BTreeSet<&'a str> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == other || c == '#'));
    words.filter(|word| word.starts_with(prefix)).collect()
}

#[test]
fn alerts_refer_to_existing_metrics_and_procedures() {
    let alerts = fs::read_to_string(deploy("alerts.yaml")).unwrap();
    let mut cluster = Cluster::new(1);
    let authority = Authority::new(cluster.folder.path(), "ca");
    let port = free_port();
    let node = &mut cluster.nodes[0];
    authority.equip(node, 1);
    node.flags.push(format!("--metrics-addr=127.0.0.1:{port}"));
    node.start();
    let metrics = eventually("metrics", || {
        let (_, metrics) = get(port, "/metrics")?;
        // Only a leader has all metrics.
        metrics.contains("\nraft_leader 1\n").then_some(metrics)
    });
    let (known, used) = (words(&metrics, "raft_", '_'), words(&alerts, "raft_", '_'));
    assert!(!used.is_empty() && used.is_subset(&known), "{used:?}");
    let page = deploy("../docs/procedures.md");
    let page = fs::read_to_string(page).unwrap();
    let headings = page.lines().filter_map(|line| line.strip_prefix("## "));
    let headings = headings.map(|heading| format!("#{}", heading.to_lowercase().replace(' ', "-")));
    let headings: Vec<String> = headings.collect();
    let named = words(&alerts, "#", '-');
    for procedure in named.iter().filter(|procedure| procedure.len() > 1) {
        assert!(
            headings.iter().any(|heading| heading == procedure),
            "{procedure}"
        );
    }
}

/// A pod of the stateful set: a host name, a volume and addresses that outlive its process.
struct Pod {
    host: String,
    volume: PathBuf,
    client: u16,
    peer: u16,
    metrics: u16,
    child: Option<Child>,
}

/// `start.sh` on a host.
fn start(host: &str, volume: &Path) -> Command {
    let program = PathBuf::from(env!("CARGO_BIN_EXE_raft-kv"));
    let path = format!("{}:/usr/bin:/bin", program.parent().unwrap().display());
    let mut command = Command::new(deploy("start.sh"));
    command
        .env_clear()
        .envs([("PATH", path.as_str()), ("HOSTNAME", host)])
        .env("DATA", volume);
    command
}

impl Pod {
    fn started(folder: &Path, ordinal: u64) -> Self {
        let host = format!("raft-kv-{ordinal}");
        let mut pod = Self {
            volume: folder.join(&host),
            host,
            client: free_port(),
            peer: free_port(),
            metrics: free_port(),
            child: None,
        };
        fs::create_dir(&pod.volume).unwrap();
        pod.start();
        pod
    }

    fn start(&mut self) {
        let mut command = start(&self.host, &self.volume);
        command
            .arg("--stop-with-stdin")
            .env("CLIENT_ADDR", format!("127.0.0.1:{}", self.client))
            .env("PEER_ADDR", format!("127.0.0.1:{}", self.peer))
            .env("METRICS_ADDR", format!("127.0.0.1:{}", self.metrics))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        self.child = Some(command.spawn().unwrap());
        // A connection proves nothing: before it creates its folder, the node listens for a moment to check the port.
        eventually("the node to answer", || {
            Client::connect(self.client).ok()?.call(&["PING"]).ok()
        });
    }

    fn stop(&mut self) {
        let mut child = self.child.take().unwrap();
        drop(child.stdin.take());
        assert!(child.wait().unwrap().success());
    }

    fn to(&self) -> String {
        format!("127.0.0.1:{}", self.client)
    }

    /// Sends a command once, and returns the reply as text.
    fn ask(&self, words: &[&str]) -> String {
        shown(&Client::connect(self.client).unwrap().call(words).unwrap())
    }

    fn standing(&self) -> String {
        let reply = Client::connect(self.client).unwrap().call(&["RAFT.STATUS"]);
        let Value::Bulk(Some(status)) = reply.unwrap() else {
            panic!("RAFT.STATUS returns a text");
        };
        let status: serde_json::Value = serde_json::from_slice(&status).unwrap();
        status["standing"].as_str().unwrap().to_string()
    }

    /// Returns whether a service sends clients to the pod.
    fn is_ready(&self) -> bool {
        let (status, _) = eventually("an answer", || get(self.metrics, "/ready"));
        status.contains("200")
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}

/// Regression: the volume of the first pod was replaced as described in `kubernetes.yaml`. The pod created a second
/// cluster and became ready, so that a part of the clients wrote to an empty cluster beside the old one.
#[test]
fn a_pod_with_a_replaced_volume_waits_to_be_attached() {
    let folder = tempfile::tempdir().unwrap();
    let [mut first, second] = [0, 1].map(|ordinal| Pod::started(folder.path(), ordinal));
    for pod in [&first, &second] {
        assert_eq!((pod.standing(), pod.is_ready()), ("waiting".into(), false));
    }
    let place = |node: u64, pod: &Pod| format!("{node}=127.0.0.1:{}", pod.peer);
    done(&["init", "--to", &first.to(), &place(1, &first)]);
    done(&["attach", "--to", &first.to(), &place(2, &second)]);
    eventually("a write", || {
        (first.ask(&["SET", "order", "paid"]) == "OK").then_some(())
    });
    // A restart changes nothing.
    first.stop();
    first.start();
    assert_eq!(first.standing(), "member");

    done(&["detach", "--to", &second.to(), "1"]);
    first.stop();
    fs::remove_dir_all(&first.volume).unwrap();
    fs::create_dir(&first.volume).unwrap();
    first.start();
    assert_eq!(
        (first.standing(), first.is_ready()),
        ("waiting".into(), false)
    );
    for words in [&["SET", "order", "refunded"][..], &["GET", "order"]] {
        let reply = first.ask(words);
        assert!(reply.starts_with("(error) NOTMEMBER "), "{reply}");
    }
    done(&["attach", "--to", &second.to(), &place(1, &first)]);
    assert_eq!(first.ask(&["GET", "order"]), "\"paid\"");
    eventually("the pod to be ready", || first.is_ready().then_some(()));
}

/// Regression: a container with another host name, such as `web`, started as node 1, and so did every other one.
#[test]
fn a_host_name_without_a_number_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    for host in ["web", "raft-kv-", "raft-kv-1a", "raft-kv-08", "3"] {
        let ran = start(host, folder.path()).output().unwrap();
        let said = String::from_utf8_lossy(&ran.stderr);
        assert_eq!(ran.status.code(), Some(2), "{host}: {said}");
        assert!(
            said.contains("such as raft-kv-0") && said.contains(host),
            "{said}"
        );
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}

/// Without their volumes, such pods would form an empty cluster.
#[test]
fn a_pod_with_a_list_gets_a_new_folder_only_on_a_mounted_volume() {
    let run = |volume: &Path| {
        let mut command = start("raft-kv-0", volume);
        command.args(["--form-cluster", "--peers=1=127.0.0.1:1"]);
        for address in ["CLIENT_ADDR", "PEER_ADDR", "METRICS_ADDR"] {
            command.env(address, "127.0.0.1:0");
        }
        command.arg("--stop-with-stdin").output().unwrap()
    };
    let folder = tempfile::tempdir().unwrap();
    let ran = run(folder.path());
    let said = String::from_utf8_lossy(&ran.stderr);
    assert!(said.contains("found no mount point"), "{said}");
    assert_eq!(ran.status.code(), Some(1));

    // An existing folder is used wherever it is.
    fs::create_dir(folder.path().join("node-1")).unwrap();
    assert!(run(folder.path()).status.success());
    if let Some(volume) = own_file_system("-t tmpfs") {
        assert!(run(&volume).status.success());
    }
}
