//! The handshake, heartbeats, virtual hosts, the close and the listing of connections.

use amqp::frame::PROTOCOL_HEADER;
use amqp::method::*;
use amqp::{Payload, Properties, Value};
use chassis::progress::Cause;
use serde_json::json;
use testkit::eventually;

use crate::brokers::{Broker, Setup};
use crate::client::*;

#[tokio::test]
async fn greeting_announces_capabilities_version_and_frame_size() {
    let broker = Broker::start().await;
    let mut client = Client::open_socket(broker.address).await;
    client.write(&PROTOCOL_HEADER).await;
    let Method::ConnectionStart(start) = client.method().await else { panic!() };
    assert!(start.server_properties.get("version").is_some());
    let Some(Value::Table(capabilities)) = start.server_properties.get("capabilities") else {
        panic!("{start:?}");
    };
    for name in ["publisher_confirms", "basic.nack", "consumer_cancel_notify", "per_consumer_qos"] {
        assert_eq!(capabilities.get(name), Some(Value::Bool(true)), "{name}");
    }
    let start_ok = ConnectionStartOk {
        mechanism: "PLAIN".into(),
        response: "\0guest\0guest".into(),
        ..ConnectionStartOk::default()
    };
    let offer = ConnectionTune { channel_max: 2047, frame_max: 131_072, heartbeat: 60 };
    assert_eq!(client.call(start_ok).await, offer.into());
}

#[tokio::test]
async fn broker_sends_heartbeats_and_closes_client_that_sends_none() {
    let broker = Broker::start().await;
    let handshake = Handshake { heartbeat: 2, ..Handshake::default() };
    let mut client = Client::connect(broker.address, handshake).await.unwrap();
    assert_eq!(client.payload().await, Payload::Heartbeat);
    let closed = client.closed().await;
    assert!(closed.code == 320 && closed.text.contains("heartbeats"), "{closed:?}");
}

#[tokio::test]
async fn close_stores_unconfirmed_publishes_and_acks_first() {
    let broker = Broker::start().await;
    let mut observer = broker.connect().await;
    observer.declare(durable("jobs")).await;
    let mut client = broker.connect().await;
    for number in 0..300 {
        client.send_to("jobs", number.to_string()).await;
    }
    client.call(ChannelClose::default()).await;
    assert_eq!(observer.ready("jobs").await, 300);

    client.open_channel(1).await;
    let first = client.get("jobs").await.unwrap();
    client.ack(first.tag).await;
    client.send_to("jobs", "last").await;
    client.close().await;
    assert_eq!(observer.ready("jobs").await, 300);
    assert_eq!(observer.get("jobs").await.unwrap().body, "1");
}

#[tokio::test]
async fn dropped_socket_stores_publishes_behind_pending_declaration() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.send(QueueDeclare { no_wait: true, ..durable("jobs") }).await;
    client.send_to("jobs", "kept").await;
    drop(client);
    let mut observer = broker.connect().await;
    observer.declare(durable("jobs")).await;
    observer.call(consumer("jobs")).await;
    assert_eq!(observer.delivery().await.body, "kept");
}

#[tokio::test]
async fn drain_closes_connection_with_320() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(exclusive("replies")).await;
    client.call(consumer("replies")).await;
    let closing = async move { client.closed().await };
    let (closed, ()) = tokio::join!(closing, broker.running.stop());
    assert!(closed.is_connection && closed.code == 320, "{closed:?}");
}

#[tokio::test]
async fn short_stall_closes_and_refuses_no_connection() {
    let broker = Broker::start().await;
    let mut earlier = broker.connect().await;
    earlier.declare(durable("jobs")).await;
    broker.running.context.progress().report(Cause::Quorum, Err("no quorum".to_owned()));
    let mut later = broker.connect().await;
    later.send_to("jobs", "kept").await;
    later.close().await;
    assert_eq!(earlier.ready("jobs").await, 1);
}

#[tokio::test]
async fn lasting_stall_closes_and_refuses_connections_until_recovery() {
    let settings = json!({ "amqp": { "stall_timeout_seconds": 1 } });
    let broker = Broker::start_with(Setup { settings, ..Setup::default() }).await;
    let connect = async || Client::connect(broker.address, Handshake::default()).await;
    let mut client = eventually("the broker accepts a client", async || connect().await.ok()).await;
    let progress = broker.running.context.progress();
    progress.report(Cause::Quorum, Err("no quorum".to_owned()));
    let closed = client.closed().await;
    assert!(closed.is_connection && closed.code == 320, "{closed:?}");
    assert_eq!(connect().await.err().map(|refusal| refusal.code), Some(320));
    progress.report(Cause::Quorum, Ok(()));
    eventually("the broker accepts clients again", async || connect().await.is_ok()).await;
}

#[tokio::test]
async fn virtual_host_is_prefix_of_names() {
    let broker = Broker::start().await;
    let handshake = Handshake { virtual_host: "shop", ..Handshake::default() };
    let mut shop = Client::connect(broker.address, handshake).await.unwrap();
    assert_eq!(shop.declare(durable("jobs")).await.queue, "jobs");
    shop.call(binding("amq.topic", "#", "jobs")).await;
    shop.publish(route("amq.topic", "a.b"), &Properties::default(), b"routed").await;
    shop.send_to("jobs", "direct").await;
    let Method::BasicGetOk(got) = shop.call(BasicGet { queue: "jobs".into(), no_ack: true }).await
    else {
        panic!("the queue is empty");
    };
    assert_eq!((got.exchange.as_str(), got.message_count), ("amq.topic", 1));

    let mut root = broker.connect().await;
    assert_eq!(root.error(passive("jobs")).await, 404);
    root.publish(route("amq.topic", "a.b"), &Properties::default(), b"elsewhere").await;
    assert_eq!(root.ready("shop.jobs").await, 1);
}

#[tokio::test]
async fn connection_and_its_consumer_appear_in_lists_and_metrics() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(durable("jobs")).await;
    client.send_to("jobs", "job").await;
    client.call(consumer("jobs")).await;
    client.delivery().await;
    let listed = broker.get("/v1/node/consumers").await.to_string();
    for expected in [r#""amqp""#, r#""tests""#, r#""jobs""#] {
        assert!(listed.contains(expected), "{listed}");
    }
    let gauges = ["connections", "channels", "consumers", "unacked_messages"];
    for gauge in gauges {
        assert_eq!(broker.metric(&format!("amqp_server_{gauge}")).await, 1.0, "{gauge}");
    }
    client.close().await;
    for gauge in gauges {
        let series = format!("amqp_server_{gauge}");
        eventually(&series, async || broker.metric(&series).await == 0.0).await;
    }
}
