//! The limits of `docs/commands.md` hold as stated, and their errors name the cause.

use crate::support::{Client, Cluster, Value, ask, shown};

/// Starts a node with keys that consist of zeros and a number.
fn with_keys(count: usize, bytes: usize) -> (Cluster, Client) {
    let cluster = Cluster::started(1);
    for number in 0..count {
        let key = format!("{}{number:03}", "0".repeat(bytes - 3));
        ask(&cluster, 0, &["SET", &key, ""], |reply| {
            (reply == Value::ok()).then_some(())
        });
    }
    let client = Client::connect(cluster.nodes[0].client).unwrap();
    (cluster, client)
}

fn array(reply: Value) -> Vec<Value> {
    let Value::Array(values) = reply else {
        panic!("expected an array, found {}", shown(&reply));
    };
    values
}

/// Regression: `KEYS *` failed with 10 MB of keys, and advised a `COUNT`, which it does not have.
#[test]
fn keys_and_scan_match_megabytes_of_keys() {
    let (_cluster, mut client) = with_keys(20, 520_000);
    let patterns = [("*", 20), ("00*", 20), ("*7", 2)];
    for &(pattern, expected) in &patterns[..crate::sizes::sized(2, 3)] {
        let keys = array(client.call(&["KEYS", pattern]).unwrap());
        let mut scanned = Vec::new();
        let mut cursor = "0".to_string();
        loop {
            let words = ["SCAN", &cursor, "MATCH", pattern, "COUNT", "1000"];
            let mut page = array(client.call(&words).unwrap());
            scanned.extend(array(page.remove(1)));
            cursor = shown(&page[0]).trim_matches('"').to_string();
            if cursor == "0" {
                break;
            }
        }
        assert!(keys.len() == expected && keys == scanned, "{pattern}");
    }
}

#[test]
fn a_pattern_with_too_many_steps_gets_advice_that_helps() {
    let (_cluster, mut client) = with_keys(1, 10_000);
    let pattern = format!("*{}x", "0".repeat(2_000));
    for words in [&["KEYS", &pattern][..], &["SCAN", "0", "MATCH", &pattern]] {
        let said = shown(&client.call(words).unwrap());
        assert!(
            said.contains("shorten it") && !said.contains("COUNT"),
            "{said}"
        );
    }
}

/// Regression: a key that was watched again counted twice.
#[test]
fn a_watched_key_counts_once() {
    let (_cluster, mut client) = with_keys(1, 3);
    let long = "k".repeat((1 << 20) - 1);
    let repeated = [&["WATCH"][..], &["a"; 2_000]].concat();
    for words in [&["WATCH", &long][..], &["WATCH", &long], &repeated] {
        assert_eq!(client.call(words).unwrap(), Value::ok());
    }
    let mut many = vec!["WATCH".to_string()];
    many.extend((0..2_000).map(|number| number.to_string()));
    for words in [&many[..2], &many] {
        assert!(shown(&client.call(words).unwrap()).contains("are watched"));
    }
}
