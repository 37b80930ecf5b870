//! Compares `/v3` with the JSON gateway of etcd 3.4.
//!
//! The tests need `etcd` on `PATH` (Debian: `etcd-server`), and print a notice when they are
//! skipped.

use serde_json::{Value, json};

use super::generator::{Call, Generator, Release, enable_auth};
use super::{normalize, seeds};
use crate::server::Server;

/// An etcd and a coordinator that receive the same calls.
struct Pair {
    etcd: testkit::Server,
    server: Server,
    http: reqwest::Client,
    /// The tokens for etcd and for the coordinator.
    tokens: [Option<String>; 2],
    generator: Generator,
    seed: u64,
}

impl Pair {
    async fn start(seed: u64) -> Option<Self> {
        Some(Self {
            etcd: testkit::Server::etcd().await?,
            server: Server::start().await,
            http: reqwest::Client::new(),
            tokens: [None, None],
            generator: Generator::new(seed, Release::V3_4),
            seed,
        })
    }

    /// Sends a call to both servers and asserts that the responses are equal.
    async fn compare(&mut self, call: Call) {
        let (path, body) = &call;
        let mut responses = Vec::new();
        for (url, token) in [self.etcd.url(), self.server.url("")].iter().zip(&mut self.tokens) {
            let mut request = self.http.post(format!("{url}/v3/{path}")).body(body.to_string());
            if let Some(token) = token {
                request = request.header("authorization", &*token);
            }
            let response = request.send().await.unwrap();
            // The coordinator returns 400 for client errors that etcd 3.4 reports with these.
            let status = match response.status().as_u16() {
                412 | 500 if responses.is_empty() => 400,
                status => status,
            };
            let mut json: Value = serde_json::from_str(&response.text().await.unwrap()).unwrap();
            let fields = json.as_object_mut().unwrap();
            if let Some(Value::String(issued)) = fields.remove("token") {
                *token = Some(issued);
            }
            // etcd 3.4 omits this header.
            if *path == "maintenance/alarm" {
                fields.remove("header");
            }
            normalize(&mut json);
            responses.push((status, json));
        }
        assert_eq!(
            responses[0], responses[1],
            "seed {}, etcd on the left: {path} {body}",
            self.seed
        );
        self.generator.observe(&call, &responses[0].1);
    }

    async fn run(&mut self, steps: usize, next: impl Fn(&mut Generator) -> Call) {
        for _ in 0..steps {
            let call = next(&mut self.generator);
            self.compare(call).await;
        }
    }
}

/// Returns a KV or Lease call whose request contains none of `texts`.
fn data_without(generator: &mut Generator, texts: &[&str]) -> Call {
    let is_allowed = |(path, body): &Call| {
        let call = format!("{path} {body}");
        !texts.iter().any(|text| call.contains(text))
    };
    std::iter::repeat_with(|| generator.data()).find(is_allowed).unwrap()
}

#[tokio::test]
async fn random_kv_and_lease_calls_match_etcd() {
    for seed in seeds() {
        let Some(mut pair) = Pair::start(seed).await else { return };
        pair.run(600, Generator::data).await;
    }
}

#[tokio::test]
async fn users_roles_and_alarms_match_etcd() {
    for seed in seeds() {
        let Some(mut pair) = Pair::start(seed).await else { return };
        pair.run(300, |generator| match generator.rng.range(0..12) {
            // etcd 3.4 allows the puts of nested transactions despite a NOSPACE alarm.
            0..=2 => data_without(generator, &["request_txn"]),
            // With two alarm types active, etcd 3.4 forgets the older one.
            3 => generator.alarm("NOSPACE"),
            _ => generator.administration(),
        })
        .await;
    }
}

#[tokio::test]
async fn user_permissions_match_etcd() {
    for seed in seeds() {
        let Some(mut pair) = Pair::start(seed).await else { return };
        let login = ("auth/authenticate", json!({ "name": "u", "password": "p" }));
        for call in enable_auth().into_iter().chain([login]) {
            pair.compare(call).await;
        }
        // etcd 3.4 authorizes none of these.
        let unchecked = ["request_txn", r#""prev_kv":true"#, "kv/compaction", "lease/"];
        pair.run(300, |generator| data_without(generator, &unchecked)).await;
    }
}

#[tokio::test]
async fn locks_and_elections_match_etcd() {
    for seed in seeds() {
        let Some(mut pair) = Pair::start(seed).await else { return };
        pair.run(200, Generator::coordination).await;
    }
}
