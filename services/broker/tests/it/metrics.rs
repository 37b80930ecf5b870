//! Backlog gauges, and the series of deleted objects.

use reqwest::{Method, RequestBuilder};
use serde_json::json;

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;
use crate::server::Broker;

const SUBSCRIPTION: &str = "/v1/topics/news/subscriptions/mail";

/// The text of one scrape.
#[derive(Debug)]
struct Scrape(String);

impl Scrape {
    async fn send(request: RequestBuilder) -> Self {
        Self(
            request.header("accept", "text/plain").send_once().await.unwrap().text().await.unwrap(),
        )
    }

    async fn of(broker: &Broker) -> Self {
        Self::send(broker.request(Method::GET, "/metrics")).await
    }

    /// Returns the first scrape that `matches`.
    async fn until(broker: &Broker, matches: impl Fn(&Self) -> bool) -> Self {
        eventually("the metrics match", async || {
            let scrape = Self::of(broker).await;
            if matches(&scrape) { Ok(scrape) } else { Err(scrape.0) }
        })
        .await
    }

    /// The value of `messaging_quartet_{metric}` in the series that has `object` as a label value.
    fn value(&self, metric: &str, object: &str) -> Option<f64> {
        let name = format!("messaging_quartet_{metric}{{");
        let label = format!("\"{object}\"");
        let line = self.0.lines().find(|line| line.starts_with(&name) && line.contains(&label))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    fn count(&self, metric: &str, object: &str) -> Option<u64> {
        self.value(metric, object).map(|value| value as u64)
    }

    fn mentions(&self, object: &str) -> bool {
        self.0.contains(&format!("\"{object}\""))
    }
}

async fn delete(request: RequestBuilder) {
    assert!(request.send_when_available().await.status().is_success());
}

#[tokio::test]
async fn queue_gauges_count_each_state_and_survive_restart() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/idle", json!({})).await;
    broker.put("/v1/queues/jobs", json!({ "ack_deadline_seconds": 600 })).await;
    broker.send("jobs", &["a", "b", "c", "d", "e"]).await;
    broker.post_raw("/v1/queues/jobs/messages", &[("x-delay-ms", "600000")], "later").await;
    broker.receive("/v1/queues/jobs/receive", 2, 0.0).await;
    let scrape = Scrape::of(&broker).await;
    let states = ["messages", "ready_messages", "in_flight_messages", "delayed_messages"];
    let counts = states.map(|state| scrape.count(&format!("queue_{state}"), "jobs"));
    assert_eq!(counts, [6, 3, 2, 1].map(Some), "{scrape:?}");
    assert_eq!(scrape.count("queue_messages", "idle"), Some(0));
    assert_eq!(scrape.value("queue_oldest_message_age_seconds", "idle"), Some(0.0));
    assert_eq!(scrape.count("queue_dead_letters", "jobs"), None);

    let broker = broker.restart().await;
    let scrape =
        Scrape::until(&broker, |scrape| scrape.count("queue_messages", "jobs") == Some(6)).await;
    assert!(scrape.value("queue_oldest_message_age_seconds", "jobs") > Some(0.0), "{scrape:?}");
    broker.stop().await;
}

#[tokio::test]
async fn subscription_gauges_follow_lag_and_dead_letters() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/topics/news", json!({ "partitions": 2 })).await;
    broker.put(SUBSCRIPTION, json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
    for _ in 0..5 {
        broker.post_raw("/v1/topics/news/messages", &[], "x").await;
    }
    let pulled = broker.receive(&format!("{SUBSCRIPTION}/pull"), 1, 0.0).await;
    let stats = broker.get(SUBSCRIPTION).await["stats"].clone();
    let scrape = Scrape::of(&broker).await;
    assert_eq!(scrape.count("subscription_lag_messages", "mail"), Some(5));
    assert_eq!(scrape.count("subscription_in_flight_messages", "mail"), Some(1));
    // The age is that of the first message, although later ones share its span of the log.
    let age = scrape.value("subscription_oldest_message_age_seconds", "mail").unwrap();
    assert!(age >= stats["oldest_unacked_seconds"].as_f64().unwrap(), "{age} {stats}");

    broker.settle(&format!("{SUBSCRIPTION}/nack"), &pulled, json!({})).await;
    Scrape::until(&broker, |scrape| {
        scrape.count("dead_lettered_messages_total", "mail") == Some(1)
            && scrape.count("queue_dead_letters", "dead") == Some(1)
            && scrape.count("subscription_lag_messages", "mail") == Some(4)
    })
    .await;
    broker.stop().await;
}

#[tokio::test]
async fn series_survive_updates_and_end_with_their_object() {
    let broker = Broker::start().await;
    for path in ["/v1/queues/news", "/v1/topics/news", SUBSCRIPTION] {
        broker.put(path, json!({})).await;
    }
    broker.send("news", &["a"]).await;
    let received = broker.receive("/v1/queues/news/receive", 1, 0.0).await;
    broker.settle("/v1/queues/news/ack", &received, json!({})).await;
    broker.put("/v1/queues/news", json!({ "max_deliveries": 7 })).await;
    assert!(Scrape::of(&broker).await.mentions("mail"));

    delete(broker.request(Method::DELETE, SUBSCRIPTION)).await;
    Scrape::until(&broker, |scrape| !scrape.mentions("mail")).await;
    // The queue shares its series with the topic of the same name.
    delete(broker.request(Method::DELETE, "/v1/topics/news")).await;
    assert_eq!(Scrape::of(&broker).await.count("settled_messages_total", "news"), Some(1));
    delete(broker.request(Method::DELETE, "/v1/queues/news")).await;
    Scrape::until(&broker, |scrape| !scrape.mentions("news")).await;
    broker.stop().await;
}

#[test]
fn cluster_reports_backlog_once_and_removes_series_on_every_broker() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/jobs", json!({})).await;
        cluster.put(0, "/v1/topics/news", json!({ "partitions": 3 })).await;
        cluster.put(0, SUBSCRIPTION, json!({})).await;
        for number in 0..6 {
            for path in ["/v1/queues/jobs/messages", "/v1/topics/news/messages"] {
                assert_eq!(cluster.send(number % 3, path, "x").await.status(), 201);
            }
        }
        until_reported_once(&cluster).await;
        let leader = cluster.leader_of(0, "jobs").await;
        cluster.nodes[leader].kill().await;
        until_reported_once(&cluster).await;

        let survivor = (leader + 1) % 3;
        delete(cluster.request(survivor, Method::DELETE, "/v1/queues/jobs")).await;
        eventually("no broker has series of the queue", async || {
            !scrapes(&cluster).await.iter().any(|scrape| scrape.mentions("jobs"))
        })
        .await;
        cluster.stop().await;
    });
}

async fn until_reported_once(cluster: &Cluster) {
    eventually("each message is reported once", async || {
        let scrapes = scrapes(cluster).await;
        let depths = scrapes.iter().filter_map(|scrape| scrape.count("queue_messages", "jobs"));
        let lags =
            scrapes.iter().filter_map(|scrape| scrape.count("subscription_lag_messages", "mail"));
        depths.eq([6]) && lags.sum::<u64>() == 6
    })
    .await;
}

async fn scrapes(cluster: &Cluster) -> Vec<Scrape> {
    let mut scrapes = Vec::new();
    for node in (0..3).filter(|node| cluster.nodes[*node].is_running()) {
        scrapes.push(Scrape::send(cluster.request(node, Method::GET, "/metrics")).await);
    }
    scrapes
}
