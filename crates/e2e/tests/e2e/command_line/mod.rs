//! The `quartet` CLI against real services.

mod apply;
mod captures;
mod consul;
mod demo;
mod described;
mod endpoints;
mod exchanges;
mod import_redis;
mod init;
mod literal;
mod live;
mod lock;
mod output;
mod ports;
mod replica_members;
mod responses;
mod settings;
mod wait;

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::Value;
use testkit::{binary, eventually_blocking};

use self::ports::Reservation;
use crate::node::{self, Node};

/// A local cluster for one test, stopped on drop.
struct Cluster {
    directory: tempfile::TempDir,
    ports: Reservation,
}

impl Cluster {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), ports: Reservation::new() }
    }

    /// A running cluster, started with these flags of `quartet up`.
    fn start(flags: &[&str]) -> Self {
        let cluster = Self::new();
        let data = cluster.data().to_str().unwrap();
        cluster.ok(&[&["up", "--detach", "--data", data], flags].concat());
        cluster
    }

    fn port(&self, standard: u16) -> u16 {
        standard + self.ports.offset
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary("quartet"));
        command.args(["--port-offset", &self.ports.offset.to_string()]).args(arguments);
        command.env_remove("OTEL_EXPORTER_OTLP_ENDPOINT").env_remove("QUARTET_ENDPOINT");
        command
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Retries a command until it succeeds.
    fn until(&self, arguments: &[&str]) {
        eventually_blocking(WAIT_TIMEOUT, &arguments.join(" "), || {
            self.run(arguments).status.success()
        });
    }

    /// Runs a command that must fail. Returns its stderr.
    fn error(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(!output.status.success(), "quartet {} succeeded", arguments.join(" "));
        String::from_utf8(output.stderr).unwrap()
    }

    /// Runs a command that must succeed. Returns its stdout.
    fn ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "quartet {}: {message}", arguments.join(" "));
        String::from_utf8(output.stdout).unwrap()
    }

    fn json(&self, arguments: &[&str]) -> Value {
        let text = self.ok(&[&["--output", "json"], arguments].concat());
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    fn data(&self) -> &Path {
        self.directory.path()
    }
}

/// Timeout of a wait for a cluster of several processes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

impl Drop for Cluster {
    fn drop(&mut self) {
        let data = self.data().to_str().expect("a plain path").to_owned();
        let _ = self.run(&["down", "--data", &data]);
    }
}

#[test]
fn cluster_is_started_used_and_stopped() {
    let cluster = Cluster::new();
    let data = cluster.data().to_str().unwrap().to_owned();
    let banner = cluster.ok(&["up", "--replicas", "2", "--detach", "--data", &data]);
    assert!(banner.contains("gateway-1") && banner.contains("curl"), "{banner}");

    let status = cluster.json(&["status", "--data", &data]);
    let states: Vec<_> = status.as_array().unwrap().iter().map(|row| &row["state"]).collect();
    assert_eq!(states, ["ready"; 5], "{status}");

    keys(&cluster);
    topics(&cluster);
    queues(&cluster);
    gateway(&cluster);

    // A second `up` restarts only the killed nodes.
    let pids = [1, 3].map(|number| status[number]["pid"].to_string());
    let equal = cluster.json(&["replica", "verify", "--count"]);
    assert_eq!((&equal["equal"], &equal["nodes"][1]["adds_up"]), (&true.into(), &true.into()));
    assert!(Command::new("kill").arg("-KILL").args(pids).status().unwrap().success());
    let incomplete = cluster.run(&["replica", "verify"]);
    assert_eq!(incomplete.status.code(), Some(1), "replica-2 cannot be verified");
    assert!(String::from_utf8_lossy(&incomplete.stdout).contains("replica-2"), "{incomplete:?}");
    let reports_outage = |output: &Output| {
        String::from_utf8_lossy(&output.stdout).contains("broker: no node is available since")
    };
    let doctor = eventually_blocking(WAIT_TIMEOUT, "doctor reports the missing broker", || {
        Some(cluster.run(&["doctor"])).filter(reports_outage)
    });
    assert_eq!(doctor.status.code(), Some(1));
    cluster.ok(&["up", "--replicas", "2", "--detach", "--data", &data]);
    let again = cluster.json(&["status", "--data", &data]);
    assert_ne!(again[1]["pid"], status[1]["pid"]);
    assert_ne!(again[3]["pid"], status[3]["pid"]);
    assert_eq!(again[0]["pid"], status[0]["pid"]);

    cluster.ok(&["down", "--wipe", "--data", &data]);
    assert!(!cluster.data().join("broker-1").exists());
}

fn keys(cluster: &Cluster) {
    for store in ["coordinator", "replica"] {
        cluster.ok(&["kv", "--store", store, "put", "color", "blue"]);
        assert_eq!(cluster.ok(&["kv", "--store", store, "get", "color"]), "blue\n");
        let listed = cluster.ok(&["kv", "--store", store, "ls", "col"]);
        assert!(listed.contains("blue"), "{listed}");
        cluster.ok(&["kv", "--store", store, "del", "color"]);
        let gone = cluster.run(&["kv", "--store", store, "get", "color"]);
        assert_eq!(gone.status.code(), Some(1));
        assert!(gone.stdout.is_empty());
    }
    let txn = r#"{"if":[{"key":"t/1","exists":false}],"then":[{"put":{"key":"t/1","value":"a"}}]}"#;
    assert_eq!(cluster.json(&["kv", "txn", txn])["succeeded"], true);
    assert_eq!(cluster.json(&["kv", "txn", txn])["succeeded"], false);
    cluster.ok(&["kv", "del", "--prefix", "t/"]);
    assert_eq!(cluster.json(&["kv", "ls", "t/"])["kvs"], serde_json::json!([]));
}

fn topics(cluster: &Cluster) {
    cluster.ok(&["topic", "create", "orders", "--partitions", "1"]);
    cluster.ok(&["sub", "create", "orders", "bill", "--start", "earliest"]);
    cluster.ok(&["topic", "publish", "orders", r#"{"n":1}"#, "--key", "k", "--attr", "a=b"]);
    let read = cluster.json(&["topic", "read", "orders"]);
    assert_eq!(read["messages"][0]["data"]["n"], 1, "{read}");
    let followed = cluster.ok(&["topic", "follow", "*", "--from", "earliest", "--max", "1"]);
    assert_eq!(followed, "orders  0  0  {\"n\":1}\n");
    let pulled = cluster.json(&["sub", "pull", "orders", "bill"]);
    assert_eq!(pulled["messages"][0]["data"]["n"], 1, "{pulled}");
    let ack_id = pulled["messages"][0]["ack_id"].as_str().unwrap();
    cluster.ok(&["sub", "extend", "orders", "bill", ack_id, "--ack-deadline-seconds", "60"]);
    cluster.ok(&["sub", "ack", "orders", "bill", ack_id]);
    let left = cluster.json(&["sub", "show", "orders", "bill"]);
    assert_eq!(left["stats"]["lag"], 0, "{left}");
    let push = ["sub", "create", "orders", "hook", "--push-url", "http://127.0.0.1:9/"];
    cluster.ok(&push);
    let spec = cluster.data().join("sub.json");
    std::fs::write(&spec, r#"{"filter":{"a":{"prefix":"b"}}}"#).unwrap();
    let create = ["sub", "create", "orders", "some", "--spec", spec.to_str().unwrap()];
    assert_eq!(cluster.json(&create)["config"]["filter"]["a"]["prefix"], "b");
    let secret = cluster.ok(&["sub", "rotate-secret", "orders", "hook", "--keep-seconds", "60"]);
    assert!(secret.starts_with("whsec_"), "{secret}");
    let added = cluster.ok(&["broker", "add", "http://127.0.0.1:9", "--name", "next"]);
    assert!(added.contains("quartet-broker --node next"), "{added}");
    cluster.ok(&["broker", "rm", "next"]);
}

fn queues(cluster: &Cluster) {
    cluster.ok(&["queue", "create", "work", "--max-priority", "9"]);
    cluster.ok(&["queue", "send", "work", "later"]);
    cluster.ok(&["queue", "send", "work", "first", "--priority", "9"]);
    let received = cluster.json(&["queue", "receive", "work", "--max", "1"]);
    assert_eq!(received["messages"][0]["data"], "first", "{received}");
    let ack_id = received["messages"][0]["ack_id"].as_str().unwrap();
    cluster.ok(&["queue", "extend", "work", ack_id]);
    cluster.ok(&["queue", "ack", "work", ack_id]);
    let queue = cluster.json(&["queue", "show", "work"]);
    assert_eq!(queue["stats"]["messages"], 1, "{queue}");
    let batch = "\u{feff}{\"data\":1}\r\n\r\n{\"data\":2}\r\n";
    assert_eq!(cluster.json(&["queue", "send", "work", batch, "--ndjson"])["count"], 2);
    for command in ["request", "ask"] {
        let pending = cluster.json(&["queue", command, "work", "ping", "--wait", "0"]);
        assert!(pending["correlation_id"].is_string(), "{pending}");
    }
}

fn gateway(cluster: &Cluster) {
    let echo = cluster.ok(&["rpc", "echo", r#"{"hello":"world"}"#]);
    assert!(echo.contains("world"), "{echo}");
    let call = cluster.ok(&["rpc", "--respond-async", "echo", r#"{"hello":"later"}"#]);
    let result = eventually_blocking(WAIT_TIMEOUT, "the asynchronous call has completed", || {
        Some(cluster.run(&["rpc", "--result", call.trim()]))
            .filter(|output| output.status.success())
    });
    assert!(String::from_utf8_lossy(&result.stdout).contains("later"));
    let unknown = cluster.run(&["rpc", "no.such.method"]);
    assert_eq!(unknown.status.code(), Some(1));
    let services = cluster.ok(&["service", "ls"]);
    assert!(services.contains("quartet-broker") || services.contains("broker"), "{services}");
    cluster.ok(&["service", "register", "shop", "a", "127.0.0.1", "9", "--tag", "blue"]);
    let shop = cluster.ok(&["service", "show", "shop"]);
    assert!(shop.contains("127.0.0.1:9") && shop.contains("blue"), "{shop}");
    assert!(cluster.ok(&["service", "ls", "--tag", "blue"]).contains("shop"));
    assert!(!cluster.ok(&["service", "show", "shop", "--tag", "red"]).contains("127.0.0.1:9"));
    let with_ttl = ["service", "register", "shop", "b", "127.0.0.1", "9", "--ttl-seconds", "60"];
    cluster.ok(&with_ttl);
    cluster.ok(&["service", "heartbeat", "shop", "b"]);
    cluster.ok(&["service", "rm", "shop", "a"]);
    let lease = cluster.ok(&["lease", "grant", "60"]);
    assert_eq!(cluster.json(&["lease", "show", lease.trim()])["ttl_seconds"], 60);
    cluster.ok(&["route", "put", "shop", "--path-prefix", "/shop", "--to", "http://127.0.0.1:9"]);
    assert_eq!(cluster.json(&["route", "show", "shop"])["match"]["path_prefix"], "/shop");
    assert_eq!(cluster.json(&["method", "show", "echo"])["built_in"], true);
}

#[test]
fn replica_store_is_usable_through_cli() {
    let cluster = Cluster::new();
    let data = cluster.data().to_str().unwrap().to_owned();
    cluster.ok(&["up", "--only", "replica", "--replicas", "2", "--detach", "--data", &data]);
    let kv = |arguments: &[&str]| cluster.ok(&[&["kv", "--store", "replica"], arguments].concat());

    let put = kv(&["put", "a b", "1", "--ack", "all", "--ttl-seconds", "3600"]);
    assert!(put.starts_with("wrote a b at version ") && put.ends_with("by 2 nodes\n"), "{put}");
    let token = put.split_whitespace().nth(5).unwrap().trim_end_matches(',');
    assert_eq!(kv(&["get", "a b", "--session", token]), "1\n");
    assert_eq!(kv(&["get", "a b", "--consistency", "strong"]), "1\n");
    assert!(kv(&["ls", "a "]).contains("a b "), "a key is listed as it is given");
    let stale = cluster.run(&["kv", "--store", "replica", "del", "a b", "--if-match", "9:9"]);
    assert_eq!(stale.status.code(), Some(1));

    batches(&cluster, token);
    counters(&cluster);
    snapshots(&cluster);
}

fn batches(cluster: &Cluster, token: &str) {
    let version = format!("a b={token}");
    let batch = ["replica", "batch", "--put", "c=2", "--delete", "a b", "--version-of", &version];
    let written =
        cluster.json(&[&batch[..], &["--absent", "c", "--idempotency-key", "k"]].concat());
    let again = cluster.json(&[&batch[..], &["--absent", "c", "--idempotency-key", "k"]].concat());
    assert_eq!((&again["version"], &again["replayed"]), (&written["version"], &Value::Bool(true)));
    assert_eq!(cluster.run(&batch).status.code(), Some(1), "the condition does not hold any more");

    let changes = cluster.ok(&["replica", "changes", "--from", "0:0", "--max", "2"]);
    let lines: Vec<Vec<_>> = changes.lines().map(|line| line.split("  ").collect()).collect();
    assert_eq!(lines[0], [token, "put", "a b", "1"]);
    assert_eq!((lines[1][1], lines[2][1], lines[2][3]), ("delete", "put", "2"), "{changes}");
    let only = cluster.ok(&["replica", "changes", "--from", "0:0", "--prefix", "c", "--max", "1"]);
    assert_eq!(only.lines().count(), 1, "{only}");
}

fn counters(cluster: &Cluster) {
    assert_eq!(cluster.ok(&["replica", "increment", "n 1", "--by", "-3"]), "-3\n");
    let get = ["replica", "get", "none", "n 1", "--consistency", "linearizable"];
    for (argument, expires) in [("600", true), ("--remove", false)] {
        cluster.ok(&["replica", "ttl", "n 1", argument]);
        let item = &cluster.json(&get)["items"][0];
        assert_eq!((item["value"].as_str(), item["expires_at_ms"].is_u64()), (Some("-3"), expires));
    }
    cluster.ok(&["kv", "--store", "replica", "del", "n 1"]);
}

fn snapshots(cluster: &Cluster) {
    let status = cluster.ok(&["replica", "status"]);
    assert!(status.contains("is the primary") && status.contains("replica-2"), "{status}");
    let digest = cluster.json(&["replica", "digest"]);
    let at = digest["at"].as_str().unwrap();
    let other = format!("http://127.0.0.1:{}", cluster.port(16_300));
    let equal = cluster.json(&["--endpoint", &other, "replica", "digest", "--at", at]);
    assert_eq!(equal, digest);

    let file = cluster.data().join("backup");
    let new = cluster.data().join("restored");
    let file = file.to_str().unwrap();
    let new = new.to_str().unwrap();
    let saved = cluster.ok(&["replica", "snapshot", file]);
    assert!(saved.starts_with("saved 1 key to "), "{saved}");
    cluster.ok(&["replica", "restore", file, "--data-dir", new]);
    let again = cluster.run(&["replica", "restore", file, "--data-dir", new]);
    assert_eq!(again.status.code(), Some(1), "the target directory is not empty");
}

/// The result for one group would hide that other groups exist.
#[tokio::test]
async fn verify_and_snapshot_cover_every_group() {
    let mut nodes = node::groups();
    nodes.iter_mut().for_each(Node::spawn);
    for node in &mut nodes {
        node.ready().await;
    }
    let cluster = Cluster::new();
    let endpoint = nodes[0].url("");
    let run = |arguments: &[&str]| {
        cluster.run(&[&["--endpoint", &endpoint, "replica"], arguments].concat())
    };
    let message = |output: &Output| {
        let out = &output.stdout;
        let err = &output.stderr;
        String::from_utf8_lossy(out).into_owned() + &String::from_utf8_lossy(err)
    };
    let all = run(&["verify"]);
    assert!(
        all.status.success()
            && ["group a", "group b"].iter().all(|group| message(&all).contains(group)),
        "{all:?}"
    );
    let file = cluster.data().join("backup");
    let file = file.to_str().unwrap();
    let saved = run(&["snapshot", file]);
    assert!(saved.status.success(), "{saved:?}");
    let dir = cluster.data().join("restored");
    let restored = run(&["restore", file, "--group", "b", "--data-dir", dir.to_str().unwrap()]);
    assert!(message(&restored).contains("group `b`") && dir.join("log").exists(), "{restored:?}");
    for group in ["a", "b"] {
        let saved = run(&["snapshot", file, "--group", group]);
        assert!(saved.status.success(), "{saved:?}");
        let first = std::fs::read_to_string(file).unwrap();
        assert!(
            first.starts_with("{") && first.contains(&format!("\"group\":\"{group}\"")),
            "{first}"
        );
    }
    nodes[1].kill().await;
    let half = run(&["verify"]);
    assert!(!half.status.success() && message(&half).contains("group b: "), "{half:?}");
}

#[test]
fn unreachable_service_error_suggests_quartet_up() {
    let cluster = Cluster::new();
    let output = cluster.run(&["kv", "get", "a"]);
    assert_eq!(output.status.code(), Some(1));
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(message.contains("cannot connect") && message.contains("quartet up"), "{message}");
}

#[test]
fn bench_program_is_found_on_path_or_reported_missing() {
    let own = tempfile::tempdir().unwrap();
    let path = tempfile::tempdir().unwrap();
    // Copied by another process: a file that this one has open for writing cannot be executed.
    assert!(Command::new("cp").arg(binary("quartet")).arg(own.path()).status().unwrap().success());
    let bench = || {
        let mut command = Command::new(own.path().join("quartet"));
        command.args(["-o", "json", "bench", "broker", "--help"]).env("PATH", path.path());
        command.output().unwrap()
    };
    let error = String::from_utf8(bench().stderr).unwrap();
    assert!(error.contains("cannot find quartet-bench") && error.contains("cargo"), "{error}");
    let install = r#"printf '#!/bin/sh\necho "$@"\n' > "$0" && chmod +x "$0""#;
    let stub = path.path().join("quartet-bench");
    assert!(Command::new("sh").args(["-c", install]).arg(stub).status().unwrap().success());
    assert_eq!(bench().stdout, b"--output=json broker --help\n");
}

#[test]
fn completion_script_is_printed_for_every_shell() {
    let cluster = Cluster::new();
    for shell in ["bash", "zsh", "fish"] {
        assert!(cluster.ok(&["completion", shell]).contains("quartet"));
    }
}
