//! Malformed, oversized and unsupported input.

use amqp::frame::{PROTOCOL_HEADER, put_content_header};
use amqp::method::*;
use amqp::{FieldTable, Properties};

use crate::brokers::Broker;
use crate::client::*;

fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&[kind, 0, 1][..], &len, payload, &[0xce]].concat()
}

/// Returns a content header whose table has `depth` levels.
fn nested_header(depth: usize) -> Vec<u8> {
    let mut table = vec![0; 4];
    for _ in 0..depth {
        let field = [b"\x01aF", &table[..]].concat();
        table = [&u32::try_from(field.len()).unwrap().to_be_bytes()[..], &field].concat();
    }
    let class_weight_and_size = [0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let only_headers = [0x20, 0];
    frame(2, &[&class_weight_and_size[..], &only_headers, &table].concat())
}

#[tokio::test]
async fn other_protocol_gets_supported_header() {
    let broker = Broker::start().await;
    for header in [b"AMQP\0\x01\0\0", b"AMQP\x03\x01\0\0", b"GET / HT"] {
        let mut client = Client::open_socket(broker.address).await;
        client.write(header).await;
        assert_eq!(client.read_to_end().await, PROTOCOL_HEADER[..]);
    }
    assert_eq!(broker.metric(r#"amqp_server_errors_total{code="540"}"#).await, 3.0);
}

#[tokio::test]
async fn malformed_message_closes_connection_and_stores_nothing() {
    let broker = Broker::start().await;
    let mut observer = broker.connect().await;
    observer.declare(durable("jobs")).await;
    let mut short_header = Vec::new();
    put_content_header(1, 1, &Properties::default(), &mut short_header);
    for (after_publish, codes) in [
        (nested_header(2_000), 501..=502),
        (frame(3, b"body without a header"), 505..=505),
        (frame(9, b""), 501..=501),
        ([short_header, frame(3, b"too long")].concat(), 501..=501),
        (b"\x02\0\x01\x7f\xff\xff\xff".to_vec(), 501..=501),
    ] {
        let mut client = broker.connect().await;
        client.send(route("", "jobs")).await;
        client.write(&after_publish).await;
        let closed = client.closed().await;
        assert!(closed.is_connection && codes.contains(&closed.code), "{closed:?}");
    }
    assert_eq!(observer.ready("jobs").await, 0);
}

#[tokio::test]
async fn invalid_message_closes_only_its_channel() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(durable("jobs")).await;
    let mut bad_expiration = Properties::default();
    bad_expiration.expiration = Some("soon".into());
    let mut other_user = Properties::default();
    other_user.user_id = Some("mallory".into());
    let text_cc = with_headers(FieldTable::new().with("CC", "jobs"));
    let oversized = (Properties::default(), vec![0; (10 << 20) + 1]);
    let invalid = [bad_expiration, other_user, text_cc].map(|properties| (properties, Vec::new()));
    for (properties, body) in invalid.into_iter().chain([oversized]) {
        client.publish(route("", "jobs"), &properties, &body).await;
        client.send_to("jobs", "after the error").await;
        let closed = client.closed().await;
        assert_eq!((closed.code, closed.method), (406, BasicPublish::ID), "{closed:?}");
    }
    assert_eq!(client.ready("jobs").await, 0);
}

#[tokio::test]
async fn unsupported_feature_fails_with_540_and_reason() {
    let broker = Broker::start().await;
    let methods: [(Method, &str); 4] = [
        (ChannelFlow { active: false }.into(), "basic.qos"),
        (BasicRecover { requeue: false }.into(), "requeue"),
        (BasicQos { prefetch_size: 1, ..prefetch(1) }.into(), "prefetch size"),
        (exchange("hashed", "x-consistent-hash").into(), "x-consistent-hash"),
    ];
    for (method, reason) in methods {
        let id = method.id();
        let closed = broker.connect().await.try_call(method).await.unwrap_err();
        assert_eq!((closed.code, closed.method), (540, id));
        assert!(closed.is_connection && closed.text.contains(reason), "{closed:?}");
    }
    let mut client = broker.connect().await;
    let immediate = BasicPublish { immediate: true, ..route("", "jobs") };
    client.publish(immediate, &Properties::default(), b"").await;
    assert_eq!(client.closed().await.code, 540);
}
