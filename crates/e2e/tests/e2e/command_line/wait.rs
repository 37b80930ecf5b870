//! `quartet wait`.

use std::process::Stdio;

use super::Cluster;

#[test]
fn wait_ends_when_urls_respond_and_names_each_failure_at_timeout() {
    let cluster = Cluster::start(&["--only", "broker"]);
    let broker = format!("127.0.0.1:{}", cluster.port(7070));
    let queue = format!("{broker}/v1/queues/jobs");
    let absent = format!("127.0.0.1:{}", cluster.port(2379));

    let error = cluster.error(&["wait", &broker, &queue, &absent, "--max-wait", "1"]);
    let failure = |url: &str| error.lines().find(|line| line.contains(url)).unwrap_or_default();
    assert!(failure(&queue).contains("404 queue-not-found"), "{error}");
    assert!(failure(&format!("{absent}/readyz")).contains("refused"), "{error}");
    assert!(!error.contains(&format!("{broker}/readyz")), "{error}");

    let mut command = cluster.command(&["wait", &broker, &queue]);
    let waiting = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    cluster.ok(&["queue", "create", "jobs"]);
    let output = waiting.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.is_empty() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn wait_for_local_cluster_needs_a_leader_but_no_stopped_node() {
    let cluster = Cluster::new();
    let data = cluster.data().to_str().unwrap();
    assert!(cluster.error(&["wait", "--data", data]).contains("no local cluster is running"));

    let up = ["up", "--detach", "--no-wait", "--nodes", "3", "--only", "coordinator"];
    cluster.ok(&[&up[..], &["--data", data]].concat());
    cluster.ok(&["wait", "--data", data]);
    cluster.ok(&["node", "kill", "coordinator-2", "--data", data]);
    cluster.ok(&["wait", "--data", data]);

    cluster.ok(&["node", "kill", "coordinator-3", "--data", data]);
    let error = cluster.error(&["wait", "--data", data, "--max-wait", "1"]);
    assert!(error.contains(&format!("127.0.0.1:{}/v1/kv", cluster.port(2379))), "{error}");
}
