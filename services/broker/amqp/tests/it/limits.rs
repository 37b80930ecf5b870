//! Rate limits, storage limits and the memory budget.

use amqp::Properties;
use amqp::frame::put_content;
use amqp::method::ConfirmSelect;
use amqp::session::FRAME_MAX;
use futures_util::future::{join_all, select_all};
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

#[tokio::test]
async fn incomplete_message_counts_against_memory_budget_until_it_is_stored() {
    const BUFFERED: &str = "http_server_buffered_bytes";
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(durable("jobs")).await;
    let mut frames = Vec::new();
    route("", "jobs").encode(1, &mut frames);
    put_content(1, &Properties::default(), &vec![0; 1_000_000], FRAME_MAX, &mut frames);
    let (start, end) = frames.split_at(900_000);
    client.write(start).await;
    eventually("the start is charged", async || broker.metric(BUFFERED).await > 700_000.0).await;
    client.write(end).await;
    assert_eq!(client.ready("jobs").await, 1);
    eventually("the memory is released", async || broker.metric(BUFFERED).await < 100_000.0).await;
}

/// Starts a broker whose budget holds 12 large messages.
async fn start_with_small_budget() -> Broker {
    let setup = Setup { max_buffered_bytes: Some(16 << 20), ..Setup::default() };
    let broker = Broker::start_with(setup).await;
    assert_eq!(broker.metric("http_server_buffer_limit_bytes").await, f64::from(16 << 20));
    broker.connect().await.declare(durable("jobs")).await;
    broker
}

fn large_message() -> Vec<u8> {
    let mut frames = Vec::new();
    route("", "jobs").encode(1, &mut frames);
    put_content(1, &Properties::default(), &vec![0; 1 << 20], FRAME_MAX, &mut frames);
    frames
}

/// Connects more publishers than the budget has large messages for.
async fn connect_publishers(broker: &Broker) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..24 {
        let mut client = broker.connect().await;
        client.call(ConfirmSelect::default()).await;
        clients.push(client);
    }
    clients
}

#[tokio::test]
async fn concurrent_messages_that_exceed_budget_are_all_completed() {
    let broker = start_with_small_budget().await;
    let frames = large_message();
    let publish = async |mut client: Client| {
        // The messages grow evenly, because the clients take turns.
        for chunk in frames.chunks(32 << 10) {
            client.write(chunk).await;
            tokio::task::yield_now().await;
        }
        assert_eq!(client.confirms([1]).await, [true]);
    };
    join_all(connect_publishers(&broker).await.into_iter().map(publish)).await;
}

#[tokio::test]
async fn client_that_stops_within_message_is_closed_while_memory_is_short() {
    let broker = start_with_small_budget().await;
    let frames = large_message();
    let stop_within_message = |mut client: Client| {
        let start = &frames[..700_000];
        Box::pin(async move {
            client.write(start).await;
            client.closed().await
        })
    };
    let clients = connect_publishers(&broker).await;
    let (closed, ..) = select_all(clients.into_iter().map(stop_within_message)).await;
    assert!(closed.code == 320 && closed.text.contains("within a message"), "{closed:?}");
}
