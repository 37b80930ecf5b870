//! A delivery as its handler sees it.

use std::ops::Deref;
use std::sync::Arc;

use api::broker::{AckOutcome, Delivery, ReplyRequest};
use api::headers;
use api::problem::Code;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use telemetry::trace::TraceContext;

use super::origin::Origin;
use crate::broker::{Payload, Source};
use crate::outage::{RETRY_LIMIT, retry};
use crate::{Error, Outcome};

/// A message that a [`super::Consumer`] has received. It dereferences to its [`Delivery`].
#[derive(Debug)]
pub struct Message {
    pub(super) delivery: Delivery,
    pub(super) origin: Arc<Origin>,
}

impl Deref for Message {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        &self.delivery
    }
}

impl Message {
    /// Returns the payload. The broker strips the whitespace around JSON, and turns text that is
    /// declared as JSON but is not into a JSON string.
    ///
    /// # Errors
    ///
    /// Fails if the broker's encoding is invalid.
    pub fn bytes(&self) -> Result<Bytes, Error> {
        let invalid = || Error::invalid_response("the message has an invalid encoding");
        let Some(data) = self.data.as_deref() else {
            let encoded = self.data_base64.as_deref().unwrap_or_default();
            return BASE64.decode(encoded).map(Bytes::from).map_err(|_| invalid());
        };
        if is_json(&self.content_type) {
            return Ok(Bytes::copy_from_slice(data.get().as_bytes()));
        }
        serde_json::from_str::<String>(data.get()).map(Bytes::from).map_err(|_| invalid())
    }

    /// Parses the payload as JSON, whatever its content type.
    ///
    /// # Errors
    ///
    /// Fails if the payload is not a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.bytes()?)
            .map_err(|error| Error::invalid(format!("cannot parse message {}: {error}", self.id)))
    }

    /// Returns the context of the span that produced the message.
    #[must_use]
    pub fn trace_context(&self) -> Option<TraceContext> {
        TraceContext::parse(self.attributes.get(headers::TRACEPARENT)?.as_bytes()).ok()
    }

    /// Replies to a request that arrived through a queue, which also acknowledges it.
    ///
    /// # Errors
    ///
    /// Fails if the message is not a request, or with `conflict` if its delivery has ended.
    pub async fn reply(&self, payload: Payload) -> Result<(), Error> {
        let Source::Queue(queue) = self.origin.source() else {
            return Err(Error::invalid("cannot reply to a message of a subscription"));
        };
        let body = ReplyRequest {
            ack_id: self.ack_id.clone(),
            data: None,
            data_base64: Some(BASE64.encode(&payload.data)),
            content_type: payload.content_type,
            attributes: payload.attributes,
        };
        // The ack ID makes a reply idempotent, so it needs no idempotency key.
        let request = self.origin.requests.reply(queue, &body);
        let mut attempts = 0;
        let replied = retry(RETRY_LIMIT, || {
            attempts += 1;
            request.clone().fetch()
        });
        if replied.await?.result == AckOutcome::Ok {
            return Ok(());
        }
        let outcome = if attempts > 1 { Outcome::Unknown } else { Outcome::NotDone };
        let detail = format!("cannot reply to message {}: its delivery has ended", self.id);
        Err(Error::local(Code::Conflict, outcome, detail))
    }
}

/// Returns true for the media types whose payload the broker embeds as JSON instead of as a string.
fn is_json(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    matches!(&*essence, "application/json" | "text/json") || essence.ends_with("+json")
}
