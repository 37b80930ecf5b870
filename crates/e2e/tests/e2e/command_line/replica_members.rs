//! `quartet replica member`.

use std::process::Command;

use testkit::{Process, binary, eventually_blocking};

use super::{Cluster, WAIT_TIMEOUT};
use crate::node::Node;

#[tokio::test(flavor = "multi_thread")]
async fn printed_command_starts_member_of_node_without_configuration() {
    let primary = Node::start("replica").await;
    let cli = Cluster::new();
    let endpoint = format!("--endpoint={}", primary.url(""));
    let peer = format!("127.0.0.1:{}", cli.port(16_301));
    let add = [endpoint.as_str(), "replica", "member", "add", &peer, "--name=second"];
    let output = eventually_blocking(WAIT_TIMEOUT, "the member is added", || {
        Some(cli.run(&add)).filter(|output| output.status.success())
    });
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(notes.contains("replication.failover = \"static\""), "{notes}");
    let output = String::from_utf8(output.stdout).unwrap();
    let list = cli.json(&[&endpoint, "replica", "member", "ls"]);
    assert_eq!(list["members"][1]["role"], "learner", "{list}");
    let error = cli.error(&[&endpoint, "replica", "wait", "--max-wait=0"]);
    assert!(error.contains("waiting for second to connect"), "{error}");

    let script = format!("PATH=$0:$PATH; exec {}", output.lines().last().unwrap());
    let mut command = Command::new("sh");
    command.args(["-c", &script]).arg(binary("quartet-replica").parent().unwrap());
    command.current_dir(cli.data()).env_remove("OTEL_EXPORTER_OTLP_ENDPOINT");
    let _second = Process::spawn("second", &mut command, cli.data().join("second.log")).unwrap();
    cli.until(&[&add[..], &["--wait", "--max-wait=30"][..]].concat());
    let list = cli.json(&[&endpoint, "replica", "member", "list"]);
    assert_eq!(list["members"][1]["role"], "replica", "{list}");
    let second = format!("--endpoint={}", list["members"][1]["url"].as_str().unwrap());
    cli.until(&[&second, "kv", "--store=replica", "put", "a", "b", "--ack=all"]);
}
