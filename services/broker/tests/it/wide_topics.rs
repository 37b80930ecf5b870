//! Topics with more than 64 partitions, whose reads, pulls and waits combine their peer calls.

use std::collections::BTreeSet;

use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::send_idempotent;
use crate::server::read;
use crate::sse::SseStream;

const TOPIC: &str = "/v1/topics/t";
const MESSAGES: &str = "/v1/topics/t/messages";
const PULL: &str = "/v1/topics/t/subscriptions/s/pull";

async fn publish(cluster: &Cluster, key: &str) {
    let request = cluster.request(0, Method::POST, MESSAGES).header("x-key", key).body("x");
    read(send_idempotent(request).await).await;
}

fn keys(reply: &Value) -> BTreeSet<String> {
    let messages = reply["messages"].as_array().unwrap().iter();
    messages.map(|message| message["key"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn every_reader_finds_sparse_messages_on_other_brokers() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, TOPIC, json!({ "partitions": 66, "replicas": 1 })).await;
        let subscription = json!({ "ack_deadline_seconds": 600 });
        cluster.put(0, &format!("{TOPIC}/subscriptions/s"), subscription).await;
        let mut stream = SseStream::open(cluster.request(0, Method::GET, MESSAGES)).await;
        let published: BTreeSet<_> = (0..6).map(|number| format!("key-{number}")).collect();
        for key in &published {
            publish(&cluster, key).await;
        }
        cluster.until(0, TOPIC, |topic| topic["messages"] == 6).await;

        // A partition that responds slowly counts as down, and is skipped until it has recovered.
        let page = eventually("a page has all messages", async || {
            let page = cluster.get(0, MESSAGES).await;
            if keys(&page) == published { Ok(page) } else { Err(page.to_string()) }
        })
        .await;
        let wait = json!({ "max": 10, "wait_seconds": 30 });
        let mut pulled = BTreeSet::new();
        while pulled != published {
            let more = keys(&cluster.post(0, PULL, wait.clone()).await);
            assert!(!more.is_empty(), "pulled only {pulled:?}");
            pulled.extend(more);
        }

        let mut streamed = BTreeSet::new();
        for number in 0..6 {
            if number == 3 {
                let last_id = stream.last_id.clone().unwrap();
                assert!(last_id.split(',').count() <= 4, "{last_id}");
                let resumed =
                    cluster.request(0, Method::GET, MESSAGES).header("last-event-id", last_id);
                stream = SseStream::open(resumed).await;
            }
            streamed.insert(stream.next().await.unwrap()["key"].as_str().unwrap().to_owned());
        }
        assert_eq!(streamed, published);
        drop(stream);

        let next_page =
            format!("{MESSAGES}?wait_seconds=30&from={}", page["next"].as_str().unwrap());
        let (waited_page, waited_pull, ()) = tokio::join!(
            cluster.get(0, &next_page),
            cluster.post(0, PULL, wait),
            publish(&cluster, "late")
        );
        let late = BTreeSet::from(["late".to_owned()]);
        assert_eq!(keys(&waited_page), late);
        assert_eq!(keys(&waited_pull), late);
        cluster.stop().await;
    });
}
