//! An etcd 3.7 and a coordinator that receive the same gRPC calls.

use std::collections::BTreeMap;

use client::etcd::GrpcClient;
use serde_json::{Value, json};

use super::endpoint::{comparable, connect, send};
use super::watches::Watches;
use crate::differential::generator::{Call, Generator, Release, base64};
use crate::differential::variable;
use crate::server::Server;

/// After this many differences, the states have probably diverged.
const MAX_DIFFERENCES: usize = 8;
/// Stands for the ID of the member that was added last.
pub(super) const ADDED_MEMBER: &str = "added";
/// The user of calls without a token.
pub(super) const ANONYMOUS: &str = "";
/// The user of calls with a token that no server has issued.
pub(super) const UNKNOWN: &str = "unknown";

/// The client state for one server.
struct Side {
    clients: BTreeMap<String, GrpcClient>,
    added_member: Value,
    watches: Option<Watches>,
}

impl Side {
    fn new(url: &str) -> Self {
        let anonymous = connect(url);
        let unknown = anonymous.with_metadata("token", "unknown.1").unwrap();
        let clients = [(ANONYMOUS.to_owned(), anonymous), (UNKNOWN.to_owned(), unknown)].into();
        Self { clients, added_member: Value::Null, watches: None }
    }

    async fn call(&mut self, user: &str, (path, mut body): Call) -> Value {
        if body["ID"] == ADDED_MEMBER {
            body["ID"] = self.added_member.clone();
        }
        let name = body["name"].as_str().unwrap_or_default().to_owned();
        let response = send(&self.clients[user], &(path, body)).await;
        if let Some(token) = response["token"].as_str() {
            let client = self.clients[ANONYMOUS].with_metadata("token", token).unwrap();
            self.clients.insert(name, client);
        }
        if let Some(member) = response.get("member") {
            self.added_member = member["ID"].clone();
        }
        comparable(path, response)
    }

    async fn watches(&mut self) -> &mut Watches {
        if self.watches.is_none() {
            self.watches = Some(Watches::open(&self.clients[ANONYMOUS]).await);
        }
        self.watches.as_mut().unwrap()
    }
}

pub(super) struct Pair {
    pub(super) generator: Generator,
    /// etcd, then the coordinator.
    sides: [Side; 2],
    seed: u64,
    steps: usize,
    differences: Vec<String>,
    _servers: (testkit::Server, Server),
}

impl Pair {
    pub(super) async fn start(seed: u64) -> Self {
        let program = variable("ETCD_3_7").expect("ETCD_3_7 is the path of etcd 3.7");
        let flags = ["--bcrypt-cost", "4", "--unsafe-no-fsync", "--auth-token-ttl", "3600"];
        let etcd = testkit::Server::etcd_at(&program, &flags).await.expect("ETCD_3_7 exists");
        let server = Box::pin(Server::start()).await;
        let sides = [Side::new(&etcd.url()), Side::new(&server.url(""))];
        let status = send(&sides[0].clients[ANONYMOUS], &("maintenance/status", json!({}))).await;
        let version = status["version"].as_str().unwrap_or_default();
        assert!(version.starts_with("3.7."), "ETCD_3_7 has version {version}");
        let generator = Generator::new(seed, Release::V3_7);
        let differences = Vec::new();
        Self { generator, sides, seed, steps: 0, differences, _servers: (etcd, server) }
    }

    /// Compares the outcomes of a call without a token, and returns etcd's.
    pub(super) async fn call(&mut self, call: Call) -> Value {
        self.call_as(ANONYMOUS, call).await
    }

    /// Compares the outcomes of a call with the last token of `user`, and returns etcd's.
    pub(super) async fn call_as(&mut self, user: &str, call: Call) -> Value {
        let [etcd, coordinator] = &mut self.sides;
        let outcomes =
            tokio::join!(etcd.call(user, call.clone()), coordinator.call(user, call.clone()));
        let (path, request) = &call;
        self.compare(&format!("user {user:?}, {path} {request}"), &outcomes);
        let (etcd_outcome, _) = outcomes;
        self.generator.observe(&call, &etcd_outcome);
        etcd_outcome
    }

    /// Replaces the watch stream with one that has the last token of `user`.
    pub(super) async fn open_watches_as(&mut self, user: &str) {
        for side in &mut self.sides {
            side.watches = Some(Watches::open(&side.clients[user]).await);
        }
    }

    /// Compares the responses to a request on the watch stream, and then the events.
    pub(super) async fn watch_request(&mut self, request: Value) {
        let [etcd, coordinator] = &mut self.sides;
        let outcomes = (
            etcd.watches().await.exchange(request.clone()).await,
            coordinator.watches().await.exchange(request.clone()).await,
        );
        self.compare(&format!("watch {request}"), &outcomes);
        self.settle_watches().await;
    }

    /// Compares all events so far. A write first creates a revision for which no progress response
    /// can be in flight.
    pub(super) async fn settle_watches(&mut self) {
        let user = if self.sides[0].clients.contains_key("root") { "root" } else { ANONYMOUS };
        self.call_as(user, ("kv/put", json!({ "key": base64("tick") }))).await;
        let [etcd, coordinator] = &mut self.sides;
        let revision = self.generator.newest;
        let outcomes = (
            etcd.watches().await.settle(revision).await,
            coordinator.watches().await.settle(revision).await,
        );
        self.compare("events", &outcomes);
    }

    /// Returns the IDs of the watches that have received a fragment, for each server.
    pub(super) fn fragmented_watches(&self) -> [Vec<i64>; 2] {
        self.sides.each_ref().map(|side| side.watches.as_ref().unwrap().fragmented.clone())
    }

    fn compare(&mut self, request: &str, (theirs, ours): &(Value, Value)) {
        self.steps += 1;
        if theirs != ours {
            let step = self.steps;
            let theirs = theirs.to_string();
            let ours = ours.to_string();
            self.differences.push(format!(
                "step {step}: {request:.2000}\n  etcd:        {theirs:.2000}\n  coordinator: {ours:.2000}"
            ));
        }
        if self.differences.len() >= MAX_DIFFERENCES {
            self.finish();
        }
    }

    /// Fails the test if any outcome has differed.
    pub(super) fn finish(&self) {
        let seed = self.seed;
        let differences = self.differences.join("\n");
        assert!(differences.is_empty(), "replay with QUARTET_SIM_SEED={seed}\n{differences}");
        println!("seed {seed}: {} equal outcomes", self.steps);
    }
}
