//! The gateway leaves a Quartet node that is paused, partitioned or stopping, or whose disk hangs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::gateway::EndpointHealth;
use chassis::testing::Running;
use futures_util::future::join_all;
use gateway::Config;
use reqwest::{Method, RequestBuilder};
use testkit::eventually;

use crate::support::{Backend, Reply, gateway_with, http, problem, upstream};

/// Enough concurrent requests that every node gets some.
const REQUESTS: usize = 40;

#[derive(Clone, Copy, Debug)]
enum State {
    Healthy,
    /// Passes its probes, and responds to no other request.
    Slow,
    Paused,
    Partitioned,
    HungDisk,
    Stopping,
    /// Rejects requests as a starting node does, before a probe has shown that.
    Restarted,
    /// Rejects requests for a reason other than its startup.
    Rejecting,
}

const FAULTS: [State; 3] = [State::Paused, State::Partitioned, State::HungDisk];

fn reply(status: u16, headers: &str) -> Reply {
    let head =
        format!("HTTP/1.1 {status} X\r\nx-quartet-node: n\r\ncontent-length: 0\r\n{headers}\r\n");
    Reply::Bytes(head.into_bytes())
}

fn probe_reply(state: State) -> Reply {
    let report = |status, disk_ms: u32, quorum_ms: u32| {
        let headers = format!(
            "x-quartet-disk-wait-ms: {disk_ms}\r\nx-quartet-quorum-wait-ms: {quorum_ms}\r\n"
        );
        reply(status, &headers)
    };
    match state {
        State::Healthy | State::Restarted | State::Rejecting => report(200, 0, 0),
        State::Slow => report(200, 1_000, 1_000),
        State::Paused => Reply::Hang(Arc::default()),
        State::Partitioned => report(200, 0, 1_500),
        State::HungDisk => report(200, 5_000, 0),
        State::Stopping => report(503, 0, 0),
    }
}

struct Node {
    backend: Backend,
    state: Arc<Mutex<State>>,
}

impl Node {
    async fn start() -> Self {
        let state = Arc::new(Mutex::new(State::Healthy));
        let shared = Arc::clone(&state);
        let backend = Backend::start(move |request| match *shared.lock().unwrap() {
            state if request.request_line().contains("/readyz") => probe_reply(state),
            _ if request.request_line().contains("/events") => Reply::Bytes(
                b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n: open\n\n".to_vec(),
            ),
            State::Healthy => reply(200, ""),
            State::Restarted => reply(503, "x-quartet-node-state: starting\r\n"),
            State::Rejecting => reply(503, ""),
            _ => Reply::Hang(Arc::default()),
        });
        Self { backend: backend.await, state }
    }

    fn set(&self, state: State) {
        *self.state.lock().unwrap() = state;
    }

    fn count(&self, path: &str) -> usize {
        self.backend
            .received()
            .iter()
            .filter(|request| request.request_line().contains(path))
            .count()
    }
}

struct Cluster {
    nodes: [Node; 3],
    gateway: Running<Config>,
    client: reqwest::Client,
}

impl Cluster {
    async fn start() -> Self {
        let nodes = [Node::start().await, Node::start().await, Node::start().await];
        let backends = nodes.each_ref().map(|node| &node.backend);
        let gateway =
            gateway_with(&backends, |config| config.retry_budget = Config::default().retry_budget)
                .await;
        let cluster = Self { nodes, gateway, client: http() };
        assert_eq!(status(cluster.request(Method::GET, "/first")).await, 200);
        eventually("the nodes are monitored", async || {
            cluster.nodes.iter().all(|node| node.count("/readyz") > 0)
        })
        .await;
        cluster
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("{}/broker{path}", self.gateway.url))
    }

    fn count(&self, path: &str) -> usize {
        self.nodes.iter().map(|node| node.count(path)).sum()
    }

    async fn ejected(&self) -> usize {
        let endpoints = upstream(&self.gateway, "broker").await.endpoints;
        endpoints.iter().filter(|endpoint| endpoint.health == EndpointHealth::Ejected).count()
    }

    /// Sends a request for `/held`. Its node then enters `fault`, and the other nodes enter `others`.
    async fn fail_during(
        &self,
        request: RequestBuilder,
        fault: State,
        others: State,
    ) -> reqwest::Response {
        self.nodes.iter().for_each(|node| node.set(State::Slow));
        let inject = async {
            eventually("a node has the request", async || self.count("/held") == 1).await;
            for node in &self.nodes {
                node.set(if node.count("/held") == 1 { fault } else { others });
            }
        };
        let (response, ()) = tokio::join!(request.send(), inject);
        response.unwrap()
    }
}

async fn status(request: RequestBuilder) -> u16 {
    request.send().await.unwrap().status().as_u16()
}

#[tokio::test]
async fn failed_node_gets_no_requests_until_it_recovers() {
    let cluster = Cluster::start().await;
    for fault in FAULTS.into_iter().chain([State::Stopping]) {
        cluster.nodes[0].set(fault);
        eventually("the node is ejected", async || cluster.ejected().await == 1).await;
        let sends = (0..REQUESTS).map(|_| status(cluster.request(Method::POST, "/write")));
        assert_eq!(join_all(sends).await, [200; REQUESTS], "{fault:?}");
        assert_eq!(cluster.nodes[0].count("/write"), 0);
        cluster.nodes[0].set(State::Healthy);
        eventually("the node is restored", async || cluster.ejected().await == 0).await;
    }
}

#[tokio::test]
async fn read_or_deduplicated_write_in_flight_moves_to_another_node() {
    for fault in FAULTS {
        let cluster = Cluster::start().await;
        let request = match fault {
            State::Partitioned => cluster.request(Method::GET, "/held"),
            _ => cluster.request(Method::PUT, "/v1/kv/held").body("v"),
        };
        assert_eq!(cluster.fail_during(request, fault, State::Healthy).await.status(), 200);
        assert_eq!(cluster.count("/held"), 2, "{fault:?}");
    }
}

#[tokio::test]
async fn write_without_key_in_flight_is_indeterminate_and_not_resent() {
    for (fault, method) in FAULTS.into_iter().zip([Method::PUT, Method::POST, Method::DELETE]) {
        let cluster = Cluster::start().await;
        let request = cluster.request(method, "/held").body("v");
        let response = cluster.fail_during(request, fault, State::Healthy).await;
        assert_eq!(problem(response).await.code, "indeterminate");
        assert_eq!(cluster.count("/held"), 1, "{fault:?}");
    }
}

#[tokio::test]
async fn abandoned_write_stays_indeterminate_if_its_retries_are_rejected() {
    let cluster = Cluster::start().await;
    let request =
        cluster.request(Method::POST, "/v1/queues/held/messages").header("idempotency-key", "k");
    let response = cluster.fail_during(request, State::Partitioned, State::Rejecting).await;
    assert_eq!(problem(response).await.code, "indeterminate");
}

#[tokio::test]
async fn slow_node_and_faults_of_majority_eject_no_node() {
    let cluster = Cluster::start().await;
    for states in [
        [State::Slow, State::Healthy, State::Healthy],
        [State::Partitioned, State::HungDisk, State::Healthy],
        [State::Paused; 3],
    ] {
        for (node, state) in cluster.nodes.iter().zip(states) {
            node.set(state);
        }
        // Virtual time, in which a failed node is ejected.
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(cluster.ejected().await, 0, "{states:?}");
    }
}

#[tokio::test]
async fn write_rejected_by_starting_node_goes_to_another_node() {
    let cluster = Cluster::start().await;
    for node in cluster.nodes.iter().skip(1) {
        node.set(State::Restarted);
    }
    let sends = (0..REQUESTS).map(|_| status(cluster.request(Method::POST, "/write").body("v")));
    assert_eq!(join_all(sends).await, [200; REQUESTS]);
    assert_eq!(cluster.nodes[0].count("/write"), REQUESTS);
}

#[tokio::test]
async fn event_stream_of_paused_node_ends_cleanly() {
    let cluster = Cluster::start().await;
    let request = cluster.request(Method::GET, "/held/events");
    let response = cluster.fail_during(request, State::Paused, State::Healthy).await;
    assert_eq!(response.text().await.unwrap(), ": open\n\n");
}
