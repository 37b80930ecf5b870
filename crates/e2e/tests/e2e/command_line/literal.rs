//! The CLI acts on exactly the keys, names and cursors that it is given.

use super::Cluster;

/// Keys that a URL, a query string or a page cursor could confuse with one another.
const KEYS: [&str; 22] = [
    "a/b", "a/./b", "a/x/../b", "a//b", "/a/b", "a/b/", "a/b/.", "../a", "/", "a\\b", "a%2Fb",
    "a b", "a+b", "a%20b", "a?b", "a#b", "a&b=c", "100%", "%2e%2e", "~41", "-a", "ü/€",
];

#[test]
fn special_keys_are_distinct_in_both_stores_and_through_gateway() {
    let cluster = Cluster::start(&[]);
    for store in ["coordinator", "replica"] {
        let gateway = format!("127.0.0.1:{}/{store}/", cluster.port(8080));
        let direct = ["kv", "--store", store];
        let proxied = ["kv", "--store", store, "--endpoint", &gateway];
        cluster.until(&[&proxied[..], &["ls"]].concat());
        for (writer, reader) in [(&direct[..], &proxied[..]), (&proxied, &direct)] {
            for key in KEYS {
                cluster.ok(&[writer, &["put", "--if-match", "*", "--", key, key]].concat());
            }
            let listed = page_through(&cluster, reader);
            for key in KEYS {
                assert_eq!(listed.iter().filter(|listed| *listed == key).count(), 1, "{key}");
                let value = cluster.ok(&[reader, &["get", "--", key]].concat());
                assert_eq!(value, format!("{key}\n"));
                cluster.ok(&[writer, &["del", "--", key]].concat());
            }
        }
    }
}

/// Lists one key per page, following the cursor that each page prints.
fn page_through(cluster: &Cluster, kv: &[&str]) -> Vec<String> {
    let mut keys = Vec::new();
    let mut cursor = None::<String>;
    loop {
        let mut arguments = [kv, &["ls", "--limit", "1"]].concat();
        arguments.extend(cursor.iter().flat_map(|cursor| ["--start", cursor]));
        let page = cluster.run(&arguments);
        assert!(page.status.success() && keys.len() < 100, "{page:?}");
        let table = String::from_utf8(page.stdout).unwrap();
        let note = String::from_utf8(page.stderr).unwrap();
        keys.extend(table.lines().skip(1).map(|row| row.split("  ").next().unwrap().to_owned()));
        match note.split_once("--start ") {
            Some((_, next)) => cursor = Some(next.trim().to_owned()),
            None => return keys,
        }
    }
}

#[test]
fn prefix_with_dot_segment_deletes_only_that_prefix() {
    let cluster = Cluster::start(&["--only", "coordinator"]);
    for key in ["app/db", "app/tmp/..x"] {
        cluster.ok(&["kv", "put", key, "1"]);
    }
    assert_eq!(cluster.json(&["kv", "del", "--prefix", "app/tmp/.."])["deleted"], 1);
    assert_eq!(cluster.ok(&["kv", "get", "app/db"]), "1\n");
}

#[test]
fn inexpressible_name_fails_with_cause_before_any_request() {
    let cluster = Cluster::new();
    for (arguments, cause) in [
        (&["kv", "del", "--prefix", ".."][..], "cannot be expressed in a URL"),
        (&["kv", "get", ""], "must not be empty"),
        (&["sub", "rm", "orders", ".."], "cannot be expressed in a URL"),
        (&["queue", "purge", ""], "must not be empty"),
        (&["service", "rm", "shop", "watch"], "reserved"),
        (&["topic", "publish", "orders", "1", "--key", "a "], "whitespace"),
        (&["api", "broker", "DELETE", "/v1/topics/a/subscriptions/.."], "different resource"),
        (&["kv", "--store", "replica", "txn", "{}"], "only the coordinator"),
    ] {
        let error = cluster.error(arguments);
        assert!(error.contains(cause), "{arguments:?}: {error}");
    }
}
