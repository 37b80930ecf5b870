//! Routing and queue options through a salvage and a forced recovery.

use std::process::Command;

use broker::Config;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use super::{payloads, to, to_queue};
use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::{Broker, corrupt_wal, read};

const QUEUE: &str = "/v1/queues/w1%40host";
const SUBSCRIPTION: &str = "/v1/topics/events/subscriptions/relay";

/// A path through every kind of routing: the topic `events` forwards to the exchange `jobs`, which is
/// bound to a queue for one message. That queue dead-letters its overflow into the topic `overflow`.
pub(crate) struct Pipeline<F>(pub(crate) F);

impl<F: Fn(Method, &str) -> RequestBuilder> Pipeline<F> {
    async fn call(&self, method: Method, path: &str, body: Value) {
        read(send_idempotent(self.0(method, path).json(&body)).await).await;
    }

    async fn get(&self, path: &str) -> Value {
        read(self.0(Method::GET, path).send_when_available().await).await
    }

    pub(crate) async fn create(&self) {
        let arguments = json!({ "x-max-length": 1, "x-dead-letter-exchange": "amq.fanout" });
        for (method, path, body) in [
            (Method::PUT, "/v1/topics/events", json!({})),
            (Method::PUT, "/v1/topics/overflow", json!({})),
            (Method::PUT, QUEUE, json!({ "declare": { "arguments": arguments } })),
            (Method::PUT, "/v1/exchanges/jobs", json!({ "type": "topic" })),
            (Method::POST, "/v1/exchanges/jobs/bindings", to_queue("w1@host", "#")),
            (Method::POST, "/v1/exchanges/amq.fanout/bindings", to("topic", "overflow")),
            (Method::PUT, SUBSCRIPTION, json!({ "forward": { "exchange": "jobs" } })),
        ] {
            self.call(method, path, body).await;
        }
    }

    /// Publishes the last of `history`, and waits until it has displaced the others from the queue.
    pub(crate) async fn publish_last(&self, history: &[&str]) {
        let (last, earlier) = history.split_last().unwrap();
        let request = self.0(Method::POST, "/v1/topics/events/messages");
        let request = request.header("idempotency-key", *last).body((*last).to_owned());
        read(send_idempotent(request).await).await;
        eventually("the message has passed the pipeline", async || {
            let lag = self.get(SUBSCRIPTION).await["stats"]["lag"].take();
            let stored = self.get(QUEUE).await["stats"]["messages"].take();
            let ready = self.get(&format!("{QUEUE}/peek")).await;
            let overflow = self.get("/v1/topics/overflow/messages?from=earliest").await;
            let has_passed = payloads(&ready) == [*last] && payloads(&overflow) == earlier;
            if lag == 0 && stored == 1 && has_passed {
                Ok(())
            } else {
                Err(json!([ready, overflow]))
            }
        })
        .await;
    }

    /// Returns the settings that a recovery must keep.
    pub(crate) async fn settings(&self) -> Value {
        let queue = self.get(QUEUE).await;
        json!([
            self.get("/v1/exchanges/jobs").await["type"],
            self.get("/v1/bindings").await,
            self.get(SUBSCRIPTION).await["forward"],
            queue["options"],
            queue["declaration"],
        ])
    }
}

pub(crate) fn pipeline(broker: &Broker) -> Pipeline<impl Fn(Method, &str) -> RequestBuilder> {
    Pipeline(|method, path: &str| broker.request(method, path))
}

#[tokio::test]
async fn salvaged_broker_keeps_routing_and_queue_options() {
    let old = Broker::start().await;
    old.put("/v1/queues/other", json!({})).await;
    old.send("other", &["corrupted message"]).await;
    pipeline(&old).create().await;
    pipeline(&old).publish_last(&["1"]).await;
    pipeline(&old).publish_last(&["1", "2"]).await;
    let settings = pipeline(&old).settings().await;
    let damaged = old.into_data_dir().await;
    corrupt_wal(damaged.path(), "corrupted message");

    let salvaged = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quartet-broker"));
    command.args(["salvage", "--data-dir"]).arg(damaged.path()).arg("--to").arg(salvaged.path());
    let output = command.arg("--allow-incomplete").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let new = Broker::start_in(salvaged, Config::default()).await;
    assert_eq!(new.get("/v1/queues/other").await["stats"]["messages"], 0);
    assert_eq!(pipeline(&new).settings().await, settings);
    pipeline(&new).publish_last(&["1", "2", "3"]).await;
    new.stop().await;
}

#[test]
fn forced_broker_keeps_routing_and_queue_options() {
    simulator::test(async |world| {
        fn pipeline(cluster: &Cluster) -> Pipeline<impl Fn(Method, &str) -> RequestBuilder> {
            Pipeline(|method, path: &str| cluster.request(0, method, path))
        }
        let mut cluster = Cluster::start(&world).await;
        pipeline(&cluster).create().await;
        pipeline(&cluster).publish_last(&["1"]).await;
        // With one broker down, every commit needs the survivor.
        cluster.nodes[2].kill().await;
        pipeline(&cluster).publish_last(&["1", "2"]).await;
        let settings = pipeline(&cluster).settings().await;
        for node in [0, 1] {
            cluster.nodes[node].kill().await;
        }

        cluster.nodes[0].start_forced().await;
        assert_eq!(pipeline(&cluster).settings().await, settings);
        pipeline(&cluster).publish_last(&["1", "2", "3"]).await;
        cluster.stop().await;
    });
}
