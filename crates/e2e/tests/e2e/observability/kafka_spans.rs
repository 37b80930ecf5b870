//! The `traceparent` header of a Kafka record connects the broker's spans to its producer.

use super::kafka_client::KafkaClient;
use super::protocols::KAFKA;
use super::services::Services;
use crate::otlp_sink::{ExportedSpan, hex};

const UNSAMPLED: &str = "00-11111111111111111111111111111111-1111111111111111-00";
const FIRST: &str = "00-22222222222222222222222222222222-2222222222222222-01";
const SECOND: &str = "00-33333333333333333333333333333333-3333333333333333-01";
const REJECTED: &str = "00-44444444444444444444444444444444-4444444444444444-01";

fn span_id(traceparent: &str) -> &str {
    traceparent.split('-').nth(2).unwrap()
}

/// Produces and fetches records, and returns the broker's spans.
async fn spans_with(correlation: &str) -> Vec<ExportedSpan> {
    let setting = format!("telemetry.messaging.correlation = {correlation:?}");
    let services = Services::start(&[KAFKA], &setting).await;
    let mut client = KafkaClient::connect(services.target(&KAFKA)).await;
    client.produce("orders", &[Some(UNSAMPLED)]).await;
    client
        .produce("orders", &[None, Some(UNSAMPLED), Some(FIRST), Some(SECOND), Some(SECOND)])
        .await;
    client.produce("missing", &[Some(REJECTED)]).await;
    client.fetch(3).await;
    services.stop().await
}

fn named<'a>(spans: &'a [ExportedSpan], name: &str) -> Vec<&'a ExportedSpan> {
    spans.iter().filter(|exported| exported.span.name == name).collect()
}

fn links(exported: &ExportedSpan) -> Vec<String> {
    exported.span.links.iter().map(|link| hex(&link.span_id)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_continues_first_sampled_record_and_receive_links_to_each() {
    let spans = spans_with("link").await;
    // The batch whose only record is not sampled has no span.
    let [publish] = named(&spans, "publish orders")[..] else { panic!("{spans:?}") };
    assert_eq!(hex(&publish.span.parent_span_id), span_id(FIRST));
    assert_eq!(links(publish), [UNSAMPLED, FIRST, SECOND].map(span_id));

    let [receive] = named(&spans, "receive orders")[..] else { panic!("{spans:?}") };
    assert!(receive.span.parent_span_id.is_empty(), "{receive:?}");
    assert_eq!(links(receive), [FIRST, SECOND].map(span_id));

    // The name of a topic that does not exist stays out of the span's name.
    let [rejected] = named(&spans, "publish")[..] else { panic!("{spans:?}") };
    assert_eq!(hex(&rejected.span.parent_span_id), span_id(REJECTED));
    assert_eq!(rejected.attribute("error.type").unwrap(), "UNKNOWN_TOPIC_OR_PARTITION");
}

#[tokio::test(flavor = "multi_thread")]
async fn parent_correlation_adds_receive_span_to_trace_of_each_record() {
    let spans = spans_with("parent").await;
    let receives = named(&spans, "receive orders");
    for (traceparent, offset) in [(FIRST, "3"), (SECOND, "4")] {
        let joined =
            receives.iter().find(|span| hex(&span.span.parent_span_id) == span_id(traceparent));
        let joined = joined.unwrap_or_else(|| panic!("{receives:?}"));
        assert_eq!(joined.attribute("messaging.kafka.offset").unwrap(), offset);
    }
}
