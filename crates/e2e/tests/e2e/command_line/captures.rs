//! `quartet capture`, and captures in `quartet export` and `quartet apply`.

use serde_json::json;

use super::Cluster;

#[test]
fn capture_survives_export_and_apply() {
    let cluster = Cluster::start(&["--only", "broker"]);
    cluster.ok(&["topic", "create", "orders"]);
    cluster.ok(&["queue", "create", "w1@host/jobs"]);
    cluster.ok(&["capture", "set", "--topic", "orders", "orders.>", "refunds.*"]);
    cluster.ok(&["capture", "set", "--queue", "w1@host/jobs", "jobs", "--no-acknowledge"]);
    let captures = cluster.json(&["capture", "ls"]);
    assert_eq!(captures["captures"][0]["subjects"], json!(["orders.>", "refunds.*"]));
    assert_eq!(captures["captures"][1]["acknowledge"], false);

    let path = cluster.data().join("definitions.toml");
    std::fs::write(&path, cluster.ok(&["export", "--only", "broker"])).unwrap();
    cluster.ok(&["capture", "rm", "--topic", "orders"]);
    cluster.error(&["capture", "show", "--topic", "orders"]);
    cluster.ok(&["capture", "set", "--queue", "w1@host/jobs", "other"]);
    let applied = cluster.ok(&["apply", "-f", path.to_str().unwrap()]);
    assert!(applied.contains("1 created, 1 updated, 2 unchanged"), "{applied}");
    assert_eq!(cluster.json(&["capture", "ls"]), captures);
}
