//! Rate limits and storage limits.

use amqp::method::ConfirmSelect;
use serde_json::json;
use testkit::eventually;

use crate::brokers::{Broker, Setup};
use crate::client::*;

#[tokio::test]
async fn rate_limit_delays_publishes_and_deliveries_without_losing_any() {
    let tokens = &[
        ("writer", "roles = ['write']\nrequests_per_second = 20"),
        ("worker", "roles = ['consume']\nbytes_per_second = 200000"),
    ];
    let broker = Broker::start_with(Setup { tokens, ..Setup::default() }).await;
    broker.connect().await.declare(durable("jobs")).await;
    let delays = async |client: &str, limit: &str| {
        let labels = format!(r#"kind="token",client="{client}",limit="{limit}",action="delayed""#);
        broker.metric(&format!("rate_limit_throttled_total{{{labels}}}")).await
    };
    let mut writer = broker.connect_as("writer").await;
    let mut count = 0;
    // A slow machine needs more messages to exceed the rate.
    while delays("writer", "requests").await == 0.0 {
        for _ in 0..30 {
            writer.send_to("jobs", vec![0; 10_000]).await;
            count += 1;
        }
        assert_eq!(writer.ready("jobs").await, count);
    }
    let mut worker = broker.connect_as("worker").await;
    worker.call(consumer("jobs")).await;
    for _ in 0..count {
        worker.delivery().await;
    }
    let mut admin = broker.connect().await;
    for _ in 0..2 {
        admin.send_to("jobs", vec![0; 250_000]).await;
        worker.delivery().await;
    }
    assert!(delays("worker", "bytes").await > 0.0);
}

#[tokio::test]
async fn storage_limit_nacks_with_confirms_and_closes_channel_without() {
    let broker = Broker::start().await;
    let limit = broker.request(reqwest::Method::PUT, "/v1/storage-limits/shop.");
    limit.json(&json!({ "bytes": 10_000 })).send().await.unwrap().error_for_status().unwrap();
    let mut client = broker.connect().await;
    client.declare(durable("shop.jobs")).await;
    client.call(ConfirmSelect::default()).await;
    let mut sequence = 0;
    eventually("a publish is rejected", async || {
        sequence += 1;
        client.send_to("shop.jobs", vec![0; 6_000]).await;
        client.confirms([sequence]).await == [false]
    })
    .await;

    client.open_channel(2).await;
    client.send_to("shop.jobs", "unconfirmed").await;
    let closed = client.closed().await;
    assert!(closed.code == 406 && closed.text.contains("storage limit"), "{closed:?}");
    assert_eq!(u64::from(client.ready("shop.jobs").await), sequence - 1);
}
