//! Builds and signs the webhook request for a message.

use bytes::Bytes;
use client::Url;
use client::webhook::{WebhookRequest, sign};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use messaging::catalog::{Push, PushFormat};
use messaging::frame::{Envelope, Record};
use messaging::ids::Millis;
use sha2::{Digest as _, Sha256};

use crate::encoding::amqp;
use crate::encoding::cloudevents::{self, Event};
use crate::subscriptions::pull::PulledMessage;
use crate::time::Time;

/// A message with the identifiers that its request carries.
pub(super) struct Outgoing<'a> {
    /// The `webhook-id`.
    pub(super) id: &'a str,
    pub(super) topic: &'a str,
    pub(super) subscription: &'a str,
    pub(super) message: &'a PulledMessage,
}

/// A request whose body continues with `rest`, so that it shares a large payload with other requests.
pub(super) struct SplitRequest {
    pub(super) request: WebhookRequest,
    pub(super) rest: Vec<Bytes>,
}

/// The `webhook-id` of a message, for the subscription that was created at `created_ms`.
///
/// It is a digest of replicated, immutable data, so every leader computes the same id for every
/// delivery. The group, subscription and offset make it unique within a cluster. A restore or forced
/// recovery keeps all three for a stored message, and skips the offsets of the lost ones. The
/// creation time and the content, which normally includes a random `traceparent`, distinguish
/// clusters. It has no dots, which separate the signed parts.
pub(super) fn id(created_ms: Millis, message: &PulledMessage) -> String {
    let Record { envelope, body } = &message.record;
    let mut digest = Sha256::new();
    for number in [created_ms, message.ack_id.group, message.ack_id.subscription, message.taken.id]
    {
        digest.update(number.to_be_bytes());
    }
    let attributes = envelope.attributes.iter().flat_map(|(name, value)| [name, value]);
    for part in attributes.map(String::as_bytes).chain([&body[..]]) {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    let digest = digest.finalize();
    let start = digest.first_chunk().expect("a SHA-256 digest has 32 bytes");
    format!("msg_{:032x}", u128::from_be_bytes(*start))
}

/// Builds the webhook request for a message, with the context of the current span.
pub(super) fn build(outgoing: &Outgoing<'_>, url: &Url, push: &Push, time: &Time) -> SplitRequest {
    let id = outgoing.id;
    let message = outgoing.message;
    let mut headers = HeaderMap::new();
    put(&mut headers, "x-topic", outgoing.topic);
    put(&mut headers, "x-subscription", outgoing.subscription);
    put(&mut headers, "x-partition", &message.partition.to_string());
    put(&mut headers, "x-offset", &message.taken.id.to_string());
    put(&mut headers, "x-delivery", &message.taken.delivery.to_string());
    let at_ms = time.skew().to_wall(message.at_ms);
    let body = format(&mut headers, &message.record, push, |record| {
        Event::of(record, outgoing.topic, id, at_ms)
    });
    let mut request = signed_request(headers, join(&body), url, push, id, time);
    // Only the signature needs the body in one buffer.
    let mut parts = body.into_iter();
    request.body = parts.next().unwrap_or_default();
    SplitRequest { request, rest: parts.collect() }
}

fn join(parts: &[Bytes]) -> Bytes {
    match parts {
        [whole] => whole.clone(),
        parts => parts.concat().into(),
    }
}

/// Builds the request of a webhook test, in the format of the subscription's messages.
pub(super) fn test(topic: &str, url: &Url, push: &Push, time: &Time) -> WebhookRequest {
    let mut headers = HeaderMap::new();
    let id = format!("msg_test_{:032x}", rand::random::<u128>());
    let mut envelope =
        Envelope { content_type: "application/json".to_owned(), ..Envelope::default() };
    if push.format != PushFormat::Raw {
        let attributes = [("ce-specversion", "1.0"), ("ce-type", "quartet.test")];
        envelope.attributes.extend(attributes.map(|(name, value)| (name.into(), value.into())));
    }
    let record = Record { envelope, body: Bytes::from_static(br#"{"type":"quartet.test"}"#) };
    let body = format(&mut headers, &record, push, |envelope| Event::of(envelope, topic, &id, 0));
    signed_request(headers, join(&body), url, push, &id, time)
}

/// Adds the headers of a message in the webhook's format, and returns the parts of the body.
fn format<'a>(
    headers: &mut HeaderMap,
    Record { envelope, body }: &'a Record,
    push: &Push,
    to_event: impl FnOnce(&'a Envelope) -> Event<'a>,
) -> Vec<Bytes> {
    match push.format {
        PushFormat::Raw => raw(headers, envelope),
        // In binary mode, a receiver would mistake data of a CloudEvents type for the event itself.
        PushFormat::CloudeventsBinary if !cloudevents::is_format(&envelope.content_type) => {
            put(headers, header::CONTENT_TYPE.as_str(), &envelope.content_type);
            for (name, value) in to_event(envelope).headers() {
                put(headers, &name, &value);
            }
        }
        PushFormat::CloudeventsBinary | PushFormat::CloudeventsStructured => {
            put(headers, header::CONTENT_TYPE.as_str(), cloudevents::STRUCTURED);
            return to_event(envelope).document(body).finish();
        }
    }
    vec![body.clone()]
}

fn signed_request(
    mut headers: HeaderMap,
    body: Bytes,
    url: &Url,
    push: &Push,
    id: &str,
    time: &Time,
) -> WebhookRequest {
    let now_ms = time.now_ms();
    let seconds = time.skew().to_wall(now_ms) / 1_000;
    put(&mut headers, "webhook-id", id);
    put(&mut headers, "webhook-timestamp", &seconds.to_string());
    let secrets = push.secrets(now_ms).map(|secret| &secret.0[..]);
    let signature = sign::signature_header(secrets, id, seconds, &body);
    put(&mut headers, "webhook-signature", &signature);
    telemetry::trace::inject(&mut headers);
    let timeout = std::time::Duration::from_millis(push.timeout_ms);
    WebhookRequest { url: url.clone(), headers, body, timeout }
}

fn raw(headers: &mut HeaderMap, envelope: &Envelope) {
    put(headers, header::CONTENT_TYPE.as_str(), &envelope.content_type);
    if let Some(key) = &envelope.key {
        put(headers, api::headers::KEY, key);
    }
    for (name, value) in &envelope.attributes {
        match &**name {
            api::headers::TRACEPARENT
            | api::headers::TRACESTATE
            | cloudevents::JSON_HINTS
            | amqp::EXACT_PROPERTIES => (),
            name if name.starts_with(api::headers::CLOUD_EVENT_PREFIX) => {
                put(headers, name, &cloudevents::encode(value));
            }
            name => put(headers, &format!("{}{name}", api::headers::ATTRIBUTE_PREFIX), value),
        }
    }
}

/// Sets a header, unless the name or value is invalid in HTTP.
fn put(headers: &mut HeaderMap, name: &str, value: &str) {
    let name = HeaderName::from_bytes(name.as_bytes());
    let value = HeaderValue::from_bytes(value.as_bytes());
    if let (Ok(name), Ok(value)) = (name, value) {
        headers.insert(name, value);
    }
}
