//! Requests that are malformed, too large or of unknown versions.

use kafka::ErrorCode;
use kafka::protocol::apis::add_partitions_to_txn::AddPartitionsToTxnRequest;
use kafka::protocol::apis::api_versions::ApiVersionsRequest;
use kafka::protocol::{ApiKey, Request, Response};
use telemetry::metrics::Format;

use crate::brokers::{Auth, SingleBroker, single_broker};
use crate::client::Client;
use crate::requests::{batch, fetch_request, metadata_request, produce_request, values};

fn framed(content: &[u8]) -> Vec<u8> {
    [&(content.len() as u32).to_be_bytes(), content].concat()
}

/// Returns a request with the correlation ID 0, without a client ID.
fn raw_request(key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    framed(&[&key.to_be_bytes()[..], &version.to_be_bytes(), &[0; 6], body].concat())
}

#[tokio::test]
async fn malformed_request_closes_only_its_connection_after_earlier_responses() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let metadata = ApiKey::Metadata.number();
    let unserved = Request::from(fetch_request("orders", 0, 0));
    let unserved_version = client.versions(ApiKey::Fetch).end() + 1;
    let cases = [
        framed(b""),
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        u32::MAX.to_be_bytes().to_vec(),
        raw_request(999, 0, b""),
        unserved.encode(&unserved.header(unserved_version)).concat(),
        raw_request(metadata, 1, &i32::MAX.to_be_bytes()),
        raw_request(metadata, 1, b"\0\0\0\x01\0\x09short"),
        raw_request(metadata, 1, b"\0\0\0\x01\0\x01\xff"),
    ];
    for (offset, malformed) in (0..).zip(&cases) {
        let mut sender = Client::connect(address).await;
        sender.send(produce_request("orders", 0, batch(&["a"]))).await;
        sender.write(malformed).await;
        assert_eq!(sender.receive_produced().await.base_offset, offset);
        sender.assert_closed().await;
    }
    assert_eq!(values(&client.fetch("orders", 0).await).len(), cases.len());

    let metrics = broker.running.context.metrics.encode(Format::Prometheus);
    for (api, reason, count) in [
        ("unknown", "malformed", 1),
        ("unknown", "unsupported_api", 1),
        ("Fetch", "unsupported_version", 1),
        ("Metadata", "malformed", 3),
    ] {
        let labels = format!(r#"api="{api}",reason="{reason}""#);
        let line = format!("kafka_server_unserved_requests_total{{{labels}}} {count}\n");
        assert!(metrics.contains(&line), "{line} is not in {metrics}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn known_but_unserved_version_gets_error_and_connection_continues() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let version = *ApiKey::AddPartitionsToTxn.versions().end();
    let request = Request::from(AddPartitionsToTxnRequest::default());
    client.write(&request.encode(&request.header(version)).concat()).await;
    let decoded =
        Response::decode(&client.read_frame().await.unwrap(), ApiKey::AddPartitionsToTxn, version);
    let Ok((_, Response::AddPartitionsToTxn(rejection))) = decoded else { panic!("{decoded:?}") };
    assert_eq!(rejection.error_code, ErrorCode::UnsupportedVersion);
    assert_eq!(client.call(metadata_request("orders")).await.brokers.len(), 1);
    broker.stop().await;
}

#[tokio::test]
async fn invalid_batch_gets_error_and_stores_nothing() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let valid = batch(&["a"]);
    let corrupt = [&valid[..valid.len() - 1], b"x"].concat();
    let oversized = batch(&["a", &"b".repeat(2 << 20)]);
    let to_orders = |batch| produce_request("orders", 0, batch);
    for (request, expected) in [
        (to_orders(corrupt.into()), ErrorCode::CorruptMessage),
        (to_orders(valid.slice(..valid.len() - 1)), ErrorCode::InvalidRecord),
        (to_orders(oversized), ErrorCode::MessageTooLarge),
        (to_orders(valid.clone()).acks(2), ErrorCode::InvalidRequiredAcks),
        (produce_request("orders", -1, valid.clone()), ErrorCode::UnknownTopicOrPartition),
        (produce_request("missing", 0, valid.clone()), ErrorCode::UnknownTopicOrPartition),
    ] {
        client.send(request).await;
        assert_eq!(client.receive_produced().await.error_code, expected);
    }
    assert_eq!(client.produce("orders", valid).await.base_offset, 0);
    broker.stop().await;
}

#[tokio::test]
async fn client_of_later_kafka_learns_served_versions_and_continues() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.write(&raw_request(ApiKey::ApiVersions.number(), 99, b"unknown layout")).await;
    let frame = client.read_frame().await.unwrap();
    let decoded = Response::decode(&frame, ApiKey::ApiVersions, 0);
    let Ok((_, Response::ApiVersions(rejection))) = decoded else { panic!("{decoded:?}") };
    assert_eq!(rejection.error_code, ErrorCode::UnsupportedVersion);
    assert_eq!(rejection.api_keys, client.served);
    assert_eq!(client.call(ApiVersionsRequest::default()).await.api_keys, rejection.api_keys);
    assert_eq!(client.call(metadata_request("orders")).await.brokers.len(), 1);

    // A client that worked with a release must find its versions again.
    for &(name, key, min_version, max_version) in kafka::messages::APIS {
        let served = client.versions(ApiKey::from_number(key).unwrap());
        assert!(served.contains(&min_version) && served.contains(&max_version), "{name}");
    }
    broker.stop().await;
}
