//! `quartet up --file`, `quartet up --owner` and `quartet node`.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use testkit::{binary, eventually_blocking};

use super::WAIT_TIMEOUT;

/// A directory with a cluster description. Its cluster is stopped on drop.
struct Workspace {
    directory: tempfile::TempDir,
}

impl Workspace {
    fn new(description: &str) -> Self {
        let workspace = Self { directory: tempfile::tempdir().unwrap() };
        fs::write(workspace.path("cluster.toml"), description).unwrap();
        workspace
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs `quartet` with the words of `line`, and with JSON output.
    fn run(&self, line: &str) -> Output {
        let mut command = Command::new(binary("quartet"));
        command.args(["--output", "json"]).args(line.split(' ')).current_dir(self.path(""));
        command.env_remove("OTEL_EXPORTER_OTLP_ENDPOINT").env_remove("QUARTET_ENDPOINT");
        command.output().unwrap()
    }

    fn json(&self, line: &str) -> Value {
        let output = self.run(line);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "quartet {line}: {message}");
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    fn error(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(!output.status.success(), "quartet {line} succeeded");
        String::from_utf8(output.stderr).unwrap()
    }

    fn up(&self, owner: u32) -> Value {
        self.json(&format!("up --file cluster.toml --detach --owner {owner}"))
    }

    fn state(&self, name: &str) -> String {
        let status = self.json("status");
        let node = status.as_array().unwrap().iter().find(|node| node["name"] == name);
        text(&node.unwrap()["state"]).to_owned()
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        self.run("down");
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

/// Waits until the described process has exited, and returns its status.
fn exit_status(process: &Value) -> String {
    let read = || fs::read_to_string(text(&process["exit_file"])).ok();
    eventually_blocking(WAIT_TIMEOUT, "the node has exited", read).trim().to_owned()
}

#[test]
fn described_services_find_each_other_with_tokens_and_tls() {
    let workspace = Workspace::new(
        r#"
        tls = { certificate_file = "node.pem", key_file = "node.key", ca_file = "node.pem" }
        tokens.app = { roles = ["read", "write"], prefixes = ["app-"] }
        nodes = [
            { service = "coordinator" },
            { service = "replica", count = 2, listeners = ["redis.listen"] },
            { service = "gateway", name = "edge" },
        ]"#,
    );
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(workspace.path("node.pem"), identity.cert.pem()).unwrap();
    fs::write(workspace.path("node.key"), identity.signing_key.serialize_pem()).unwrap();

    let cluster = workspace.up(std::process::id());
    let processes = cluster["processes"].as_array().unwrap();
    let names: Vec<&str> = processes.iter().map(|process| text(&process["name"])).collect();
    assert_eq!(names, ["coordinator-1", "replica-1", "replica-2", "edge"]);
    TcpStream::connect(text(&processes[2]["addresses"]["redis.listen"])).unwrap();

    let gateway = text(&processes[3]["url"]);
    assert!(gateway.starts_with("https://"), "{gateway}");
    let put = format!("--endpoint {gateway} --ca-file node.pem kv --store replica put");
    let token = text(&cluster["tokens"]["app"]);
    eventually_blocking(WAIT_TIMEOUT, "both replicas acknowledge a write", || {
        workspace.run(&format!("{put} app-color blue --ack all --token {token}")).status.success()
    });
    let outside_prefix = workspace.error(&format!("{put} color blue --token {token}"));
    assert!(outside_prefix.contains("403"), "{outside_prefix}");
    let anonymous = workspace.error(&format!("{put} app-color blue"));
    assert!(anonymous.contains("401"), "{anonymous}");

    workspace.json("down");
    let again = workspace.up(std::process::id());
    assert_eq!(again["tokens"], cluster["tokens"]);
    assert_eq!(again["processes"][1]["addresses"], processes[1]["addresses"]);

    workspace.json("down --wipe");
    assert!(!workspace.path("data").exists());
}

#[test]
fn node_commands_kill_pause_stop_and_restart_one_node() {
    let workspace = Workspace::new("nodes = [{ service = 'coordinator', name = 'store' }]");
    let first = workspace.up(std::process::id())["processes"][0].clone();
    let kv = format!("--endpoint {} kv", text(&first["url"]));
    workspace.json(&format!("{kv} put color blue"));

    workspace.json("node kill store");
    assert_eq!(exit_status(&first), "137");
    assert_eq!(workspace.state("store"), "stopped");
    assert!(workspace.error("node pause store").contains("it is not running"));

    let second = workspace.json("node restart store");
    assert_ne!(second["pid"], first["pid"]);
    assert!(workspace.json(&format!("{kv} ls col")).to_string().contains("color"));

    workspace.json("node pause store");
    assert_eq!(workspace.state("store"), "no answer");
    workspace.json("node resume store");
    assert_eq!(workspace.state("store"), "ready");

    // A paused node shuts down gracefully too.
    workspace.json("node pause store");
    workspace.json("node stop store");
    assert_eq!(exit_status(&second), "0");
    assert!(workspace.error("node kill other").contains("has no node `other`; use one of store"));
}

#[test]
fn restarted_and_paused_node_ends_with_its_killed_owner() {
    let workspace = Workspace::new("nodes = [{ service = 'gateway' }]");
    // It runs until its stdin is closed.
    let mut owner = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    workspace.up(owner.id());
    let node = workspace.json("node restart gateway-1");
    workspace.json("node pause gateway-1");

    owner.kill().unwrap();
    // The owner has not been reaped yet, which must make no difference.
    assert_eq!(exit_status(&node), "137");
    owner.wait().unwrap();
    let error = workspace.error("node restart gateway-1");
    assert!(error.contains(&format!("process {}, is not running", owner.id())), "{error}");
}

#[test]
fn invalid_setting_fails_with_node_log_and_stops_other_nodes() {
    let workspace = Workspace::new(
        "nodes = [{ service = 'coordinator' }, { service = 'gateway', settings.threads = 'many' }]",
    );
    let error = workspace.error("up --file cluster.toml --detach");
    assert!(error.contains("gateway-1 exited during startup"), "{error}");
    assert!(error.contains("`threads`"), "{error}");
    assert_eq!(workspace.state("coordinator-1"), "stopped");
}

#[test]
fn unusable_description_is_rejected_before_any_file_is_written() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let cases = [
        ("count = 0".to_owned(), "", "cluster.toml is not a valid cluster description"),
        ("program = 'old/quartet-broker'".to_owned(), "", "old/quartet-broker, the program of"),
        (
            format!("settings.listen = '{address}'"),
            "",
            "needed for `listen` of broker-1, is in use",
        ),
        (String::new(), " --port-offset 1000", "--port-offset cannot be used with --file"),
        (String::new(), " --nodes 3", "cannot be used with"),
    ];
    for (field, flags, expected) in cases {
        let workspace = Workspace::new(&format!("[[nodes]]\nservice = 'broker'\n{field}"));
        let error = workspace.error(&format!("up --file cluster.toml --detach{flags}"));
        assert!(error.contains(expected), "expected `{expected}` in: {error}");
        assert!(!workspace.path("data").exists(), "{field}{flags}");
    }
}
