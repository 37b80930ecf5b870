//! Output that cannot be written, and lists of several pages.

use std::fs::File;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use testkit::binary;

use super::Cluster;

fn assert_fails_on_full_disk(mut command: Command) {
    let full = File::options().write(true).open("/dev/full").unwrap();
    let output = command.stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{command:?}: {output:?}");
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("cannot write to stdout"),
        "{output:?}"
    );
}

fn closed_pipe() -> Stdio {
    std::io::pipe().unwrap().1.into()
}

#[test]
fn every_program_fails_if_its_output_is_lost() {
    let common = ["--help", "--version", "man", "completion bash"];
    let stateful = ["check-config", "restore --help", "verify-data --help"];
    let directory = tempfile::tempdir().unwrap();
    for (program, own) in [
        ("quartet", &["queue --help"][..]),
        ("quartet-gateway", &["check-config"]),
        ("quartet-broker", &stateful),
        ("quartet-coordinator", &stateful),
        ("quartet-replica", &stateful),
    ] {
        for line in common.iter().chain(own) {
            let mut command = Command::new(binary(program));
            command.args(line.split(' ')).current_dir(&directory);
            let output = command.stdout(closed_pipe()).output().unwrap();
            assert!(output.status.success(), "{program} {line}: {output:?}");
            assert_fails_on_full_disk(command);
        }
    }
}

#[test]
fn lost_output_neither_interrupts_apply_nor_loses_messages() {
    let cluster = Cluster::start(&["--only", "broker"]);
    let path = cluster.data().join("queues.toml");
    let apply = || cluster.command(&["apply", "-f", path.to_str().unwrap()]);
    std::fs::write(&path, "[queues.a]\n[queues.b]").unwrap();
    assert!(apply().stdout(closed_pipe()).status().unwrap().success());
    cluster.ok(&["queue", "send", "b", "kept"]);
    assert_fails_on_full_disk(apply());
    assert_fails_on_full_disk(cluster.command(&["export", "--only", "broker"]));

    assert_fails_on_full_disk(cluster.command(&["queue", "stream", "b", "--ack"]));
    let mut receive = cluster.command(&["queue", "receive", "b", "--ack", "--wait", "20"]);
    assert_eq!(receive.stdout(closed_pipe()).output().unwrap().status.code(), Some(1));
    assert_eq!(cluster.json(&["queue", "show", "b"])["stats"]["messages"], 1);
}

#[test]
fn token_that_cannot_be_printed_is_not_kept() {
    let cli = Cluster::new();
    let path = cli.data().join("tokens.toml");
    let new = |name| ["token", "new", name, "--role", "read", "--file", path.to_str().unwrap()];
    cli.ok(&new("first"));
    assert_fails_on_full_disk(cli.command(&new("second")));
    let tokens = std::fs::read_to_string(&path).unwrap();
    assert!(tokens.contains("first") && !tokens.contains("name = \"second\""), "{tokens}");
}

#[test]
fn key_list_has_all_pages_unless_limited() {
    let cluster = Cluster::start(&["--only", "coordinator,replica"]);
    for batch in 0..11 {
        let keys = || (0..100).map(|number| format!("k/{batch} {number}"));
        let puts: Value = keys().map(|key| json!({ "put": { "key": key, "value": "" } })).collect();
        cluster.ok(&["kv", "txn", &json!({ "then": puts }).to_string()]);
        let puts: Vec<String> = keys().map(|key| format!("--put={key}=1")).collect();
        assert!(
            cluster.command(&["replica", "batch"]).args(puts).output().unwrap().status.success()
        );
    }
    for (store, field) in [("coordinator", "kvs"), ("replica", "items")] {
        let list = ["kv", "--store", store, "ls", "k/"];
        assert_eq!(cluster.ok(&list).lines().count(), 1 + 1100);
        let all = cluster.json(&list);
        assert_eq!((all[field].as_array().unwrap().len(), &all["next"]), (1100, &Value::Null));
        let page = cluster.json(&[&list[..], &["--limit", "7"]].concat());
        assert!(page[field].as_array().unwrap().len() == 7 && page["next"].is_string(), "{page}");
    }
}
