//! Seeded random topologies of bounded queues, checked against two invariants:
//!
//! 1. Each confirmed message is acknowledged once, or a counter of some queue reports its removal.
//! 2. Every queue drains once the consumers acknowledge.
//!
//! The dead letters of each queue go to a random queue, so most topologies have cycles. The seed selects
//! the topology, the requests and the broker's timing.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use reqwest::Method;
use serde_json::{Value, json};

use super::{bind, consume, path, send_all};
use crate::poll::eventually;
use crate::requests::SendRequest as _;
use crate::server::{Broker, data};

const QUEUES: [&str; 4] = ["a", "b", "c", "d"];
const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";
const STEPS: usize = 150;

struct Run {
    seed: u64,
    rng: StdRng,
    broker: Broker,
    next_message: u64,
    confirmed: BTreeSet<String>,
    acknowledged: BTreeSet<String>,
}

#[test]
fn random_topologies_account_for_every_message_and_drain() {
    for seed in sim::costly_seeds(20) {
        simulator::run(seed, async |_| {
            let mut run = Run::start(seed).await;
            for step in 0..STEPS {
                if step == STEPS / 2 {
                    run.broker = run.broker.restart().await;
                }
                run.step().await;
            }
            run.drain().await;
            run.broker.stop().await;
        });
    }
}

impl Run {
    async fn start(seed: u64) -> Self {
        let mut run = Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            broker: Broker::start().await,
            next_message: 0,
            confirmed: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
        };
        let via_alternate = json!({ "type": "direct", "alternate_exchange": "amq.direct" });
        run.broker.put("/v1/exchanges/indirect", via_alternate).await;
        for queue in QUEUES {
            run.broker.put(&path(queue), json!({})).await;
            bind(&run.broker, "amq.direct", queue, queue).await;
        }
        for queue in QUEUES {
            let settings = run.random_settings(queue);
            println!("seed {seed}: queue {queue}: {settings}");
            run.broker.put(&path(queue), settings).await;
        }
        run.broker.put("/v1/topics/t", json!({ "partitions": 2 })).await;
        let is_ordered: bool = run.rng.random();
        run.broker
            .put(
                SUBSCRIPTION,
                json!({ "ordered_by_key": is_ordered, "forward": { "exchange": "amq.direct" } }),
            )
            .await;
        run
    }

    /// Purges and evictions raise the counters, which could hide a loss. Most seeds have neither.
    fn removes_on_purpose(&self) -> bool {
        self.seed % 4 == 3
    }

    fn choose(&mut self, values: &[&'static str]) -> &'static str {
        values.choose(&mut self.rng).unwrap()
    }

    /// Returns settings that send the dead letters of `queue` to a random queue.
    fn random_target(&mut self, queue: &str) -> Value {
        let target = self.choose(&QUEUES);
        if target != queue && self.rng.random_bool(0.3) {
            return json!({ "dead_letter": target, "options": {} });
        }
        let exchange = self.choose(&["", "amq.direct", "indirect"]);
        json!({ "options": { "dead_letter_exchange": { "exchange": exchange, "routing_key": target } } })
    }

    fn random_settings(&mut self, queue: &str) -> Value {
        let mut settings = self.random_target(queue);
        let overflow = self.choose(&["drop-head", "reject-publish", "reject-publish-dlx"]);
        let evicts = if self.removes_on_purpose() { 0.3 } else { 0.0 };
        let rng = &mut self.rng;
        for (probability, name, value) in [
            (0.5, "capacity", json!({ "messages": rng.random_range(1..8) })),
            (0.2, "capacity", json!({ "bytes": rng.random_range(4_000..6_000) })),
            (evicts, "overflow", json!("drop-oldest")),
            (0.3, "message_ttl_seconds", json!(0.5)),
            (0.2, "delay_ms", json!(10)),
            (0.3, "fifo", json!(true)),
            (0.3, "max_priority", json!(1)),
            (0.3, "max_in_flight", json!(2)),
            (0.5, "max_deliveries", json!(rng.random_range(1..3))),
            (0.3, "retry", json!({ "initial_ms": 10, "max_ms": 20 })),
        ] {
            if rng.random_bool(probability) {
                settings[name] = value;
            }
        }
        for (probability, name, value) in [
            (
                0.5,
                "length_limit",
                json!({ "messages": rng.random_range(1..6), "overflow": overflow }),
            ),
            (
                0.2,
                "length_limit",
                json!({ "bytes": rng.random_range(8..24), "overflow": overflow }),
            ),
            (0.2, "single_active_consumer", json!(true)),
            (0.2, "consumer_timeout_seconds", json!(600)),
            (0.2, "priority_range", json!(255)),
        ] {
            if rng.random_bool(probability) {
                settings["options"][name] = value;
            }
        }
        settings
    }

    async fn step(&mut self) {
        let queue = self.choose(&QUEUES);
        match self.rng.random_range(0..100) {
            0..40 => {
                let options = [
                    ("x-priority", "1"),
                    ("x-group", "g"),
                    ("x-ttl-ms", "50"),
                    ("x-delay-ms", "20"),
                ];
                let option = *options.choose(&mut self.rng).unwrap();
                self.publish(&format!("{}/messages", path(queue)), option).await;
            }
            40..50 => self.publish("/v1/topics/t/messages", ("x-key", queue)).await,
            50..75 => self.settle(queue, "reject").await,
            75..85 => self.settle(queue, "nack").await,
            85..90 => self.settle(queue, "ack").await,
            90..94 => {
                self.broker.post(&format!("{}/redrive", path(queue)), json!({})).await;
            }
            94 if self.removes_on_purpose() => {
                self.broker.post(&format!("{}/purge", path(queue)), json!({})).await;
            }
            _ => self.reject_in_temporary_queue().await,
        }
    }

    fn new_body(&mut self) -> String {
        self.next_message += 1;
        format!("m{}", self.next_message)
    }

    async fn publish(&mut self, path: &str, header: (&str, &str)) {
        let body = self.new_body();
        let response = self.broker.post_raw(path, &[header], &body).await;
        if response.status() == 201 {
            self.confirmed.insert(body);
        } else {
            assert_eq!(response.status(), 429, "{:?}", response.text().await);
        }
    }

    async fn settle(&mut self, queue: &str, action: &str) {
        let received = self.broker.receive(&format!("{}/receive", path(queue)), 10, 0.0).await;
        if received.is_empty() {
            return;
        }
        let results =
            self.broker.settle(&format!("{}/{action}", path(queue)), &received, json!({})).await;
        for (body, result) in data(&received).into_iter().zip(results) {
            if action == "ack" && result == "ok" {
                let is_new = self.acknowledged.insert(body.to_owned());
                assert!(is_new, "seed {}: {body} was duplicated", self.seed);
            }
        }
    }

    /// Rejects the messages of a new queue, and ends its lifetime immediately afterwards.
    async fn reject_in_temporary_queue(&mut self) {
        const QUEUE: &str = "temporary";
        let mut settings = self.random_target(QUEUE);
        settings["options"]["auto_delete"] = json!(true);
        let bodies = [self.new_body(), self.new_body()];
        self.broker.put(&path(QUEUE), settings).await;
        send_all(&self.broker, QUEUE, &bodies).await;
        self.confirmed.extend(consume(&self.broker, QUEUE, "reject", bodies.len()).await);
        let request = match self.rng.random_range(0..3) {
            0 => self.broker.request(Method::DELETE, &path(QUEUE)),
            1 => self.broker.request(Method::GET, &format!("{}/stream", path(QUEUE))),
            _ => {
                let expiring = json!({ "options": { "expires_after_seconds": 0.001 } });
                self.broker.request(Method::PATCH, &path(QUEUE)).json(&expiring)
            }
        };
        // The queue can be gone before the response, and the stream's consumer leaves with it.
        let mut ending = tokio::task::JoinSet::new();
        #[expect(clippy::disallowed_methods, reason = "the test's client is not a node")]
        ending.spawn(async move { request.send_once().await.map(drop) });
        self.broker.until_status(Method::GET, &path(QUEUE), 404).await;
    }

    async fn drain(&mut self) {
        eventually(
            &format!("seed {} drains and accounts for every message", self.seed),
            async || {
                let mut stored = 0;
                let mut removed = 0;
                let mut states = Vec::new();
                for queue in QUEUES {
                    self.settle(queue, "ack").await;
                    let stats = self.broker.get(&path(queue)).await["stats"].take();
                    stored += stats["messages"].as_u64().unwrap();
                    for counter in ["expired", "discarded", "dropped", "purged"] {
                        removed += stats[counter].as_u64().unwrap();
                    }
                    states.push(stats);
                }
                stored += self.broker.get(SUBSCRIPTION).await["stats"]["lag"].as_u64().unwrap();
                let missing: Vec<_> = self.confirmed.difference(&self.acknowledged).collect();
                if stored == 0 && missing.len() as u64 <= removed {
                    Ok(())
                } else {
                    Err(json!({ "stored": stored, "missing": missing, "queues": states }))
                }
            },
        )
        .await;
    }
}
