//! `--force-new-cluster`, with real processes, because the tests check their exit codes and logs.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU8, Ordering};

use reqwest::{Client, Method};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Process, TIMEOUT, eventually, free_port};

use crate::process::{command, spawn};

const FORCE: &str = "--force-new-cluster";

struct Node {
    name: String,
    /// A loopback address of its own, so that no other test takes its ports while it is stopped.
    host: Ipv4Addr,
    port: u16,
    peer_port: u16,
    process: Option<Process>,
    dir: TempDir,
}

impl Node {
    fn new(number: usize) -> Self {
        static NEXT_HOST: AtomicU8 = AtomicU8::new(1);
        let host = Ipv4Addr::new(127, 0, 1, NEXT_HOST.fetch_add(1, Ordering::Relaxed));
        let name = format!("n{number}");
        let dir = tempfile::tempdir().unwrap();
        Self { name, host, port: free_port(), peer_port: free_port(), process: None, dir }
    }

    fn peer_url(&self) -> String {
        format!("http://{}:{}", self.host, self.peer_port)
    }

    fn start(&mut self, peers: &Value, flags: &[&str]) {
        let mut command = command(self.dir.path());
        command
            .args(["--node", &self.name, "--listen", &format!("{}:{}", self.host, self.port)])
            .args(["--peer-listen", &format!("{}:{}", self.host, self.peer_port)])
            .args(["--set", &format!("cluster.initial_peers={peers}")])
            .args(flags);
        self.process = Some(spawn(&self.name, command));
    }

    fn kill(&mut self) {
        self.process = None;
    }

    fn log(&self) -> String {
        self.process.as_ref().unwrap().log()
    }

    /// Waits until the process fails, and checks that its log has `reason`.
    async fn assert_fails_with(&mut self, reason: &str) {
        let status = self.process.as_mut().unwrap().wait(TIMEOUT).await;
        assert_eq!(status.expect("the process exits").code(), Some(1));
        assert!(self.log().contains(reason), "{}", self.log());
    }

    async fn try_call(&self, method: Method, path: &str, body: &str) -> Option<(bool, String)> {
        let request =
            Client::new().request(method, format!("http://{}:{}{path}", self.host, self.port));
        let response = request.body(body.to_owned()).send().await.ok()?;
        Some((response.status().is_success(), response.text().await.ok()?))
    }

    /// Retries a request until it succeeds, and returns the response body.
    async fn call(&self, method: Method, path: &str, body: &str) -> String {
        eventually(&format!("{method} {path} succeeds"), async || {
            let (is_ok, body) = self.try_call(method.clone(), path, body).await?;
            is_ok.then_some(body)
        })
        .await
    }

    async fn json(&self, method: Method, path: &str, body: &str) -> Value {
        serde_json::from_str(&self.call(method, path, body).await).unwrap()
    }

    /// The stored peer URLs by member name.
    async fn members(&self) -> Value {
        let list = self.json(Method::POST, "/v3/cluster/member/list", "{}").await;
        let members = list["members"].as_array().unwrap().iter();
        members.map(|m| (m["name"].as_str().unwrap_or(""), m["peerURLs"][0].clone())).collect()
    }
}

fn peers_of(nodes: &[Node]) -> Value {
    json!(nodes.iter().map(|node| (&node.name, node.peer_url())).collect::<BTreeMap<_, _>>())
}

/// A cluster in which every member has the key `a`.
async fn cluster(size: usize) -> (Vec<Node>, Value) {
    let mut nodes: Vec<_> = (1..=size).map(Node::new).collect();
    let peers = peers_of(&nodes);
    for node in &mut nodes {
        node.start(&peers, &[]);
    }
    nodes[0].call(Method::PUT, "/v1/kv/a", "1").await;
    for node in &nodes {
        node.call(Method::GET, "/v1/kv/a", "").await;
    }
    (nodes, peers)
}

#[tokio::test]
async fn forced_survivor_keeps_data_reissues_no_id_and_fences_old_majority() {
    let (mut nodes, peers) = cluster(3).await;
    nodes[0].kill();
    let lost_lease = nodes[1].json(Method::POST, "/v3/lease/grant", r#"{"TTL":600}"#).await;
    let lost_write = nodes[1].json(Method::PUT, "/v1/kv/lost", "1").await;
    nodes.iter_mut().for_each(Node::kill);

    nodes[0].start(&peers, &[FORCE]);
    assert_eq!(nodes[0].call(Method::GET, "/v1/kv/a", "").await, "1");
    assert_eq!(nodes[0].members().await, peers_of(&nodes[..1]));
    let lease = nodes[0].json(Method::POST, "/v3/lease/grant", r#"{"TTL":600}"#).await;
    assert_ne!(lease["ID"], lost_lease["ID"]);
    let write = nodes[0].json(Method::PUT, "/v1/kv/b", "2").await;
    assert!(write["revision"].as_u64() > lost_write["revision"].as_u64(), "{write}");

    // The fence survives a restart with the old configuration.
    nodes[0].kill();
    nodes[0].start(&peers, &[]);
    assert_eq!(nodes[0].call(Method::GET, "/v1/kv/b", "").await, "2");
    for node in &mut nodes[1..] {
        node.start(&peers, &[]);
    }
    for node in &mut nodes[1..] {
        node.assert_fails_with("fenced: member n1 continued without it").await;
    }
    assert_eq!(nodes[0].call(Method::GET, "/v1/kv/b", "").await, "2");
    nodes[0].kill();
    nodes[1].start(&peers, &[FORCE]);
    nodes[1].assert_fails_with("this node is fenced").await;
}

#[tokio::test]
async fn flag_left_in_place_does_not_remove_new_members() {
    let (mut nodes, peers) = cluster(2).await;
    nodes.iter_mut().for_each(Node::kill);
    nodes[1] = Node::new(2);
    nodes[0].start(&peers, &[FORCE]);
    let add = json!({ "name": "n2", "peer_url": nodes[1].peer_url() }).to_string();
    nodes[0].call(Method::POST, "/v1/cluster/members", &add).await;
    let grown = peers_of(&nodes);
    nodes[1].start(&grown, &["--set", "cluster.initial_state=existing"]);
    assert_eq!(nodes[1].call(Method::GET, "/v1/kv/a", "").await, "1");

    nodes.iter_mut().for_each(Node::kill);
    nodes[0].start(&peers, &[FORCE]);
    assert_eq!(nodes[0].members().await, grown);
    assert!(nodes[0].log().contains("ignoring --force-new-cluster"));
}

#[tokio::test]
async fn flag_is_rejected_while_majority_is_reachable() {
    let (mut nodes, peers) = cluster(3).await;
    nodes[0].kill();
    nodes[2].kill();
    nodes[0].start(&peers, &[FORCE]);
    nodes[0].assert_fails_with("this node and n2 form a majority").await;
    nodes[0].start(&peers, &[]);
    nodes[0].call(Method::PUT, "/v1/kv/b", "2").await;
    assert_eq!(nodes[0].members().await, peers);
}
