//! Answers that are sent to whoever wants them, until they are taken.
//!
//! The broker keeps them and says when to try again: after a second, and up to ten minutes later each
//! time, for a day. They are signed as Standard Webhooks describes it.

use std::time::Duration;

use api::broker::Delivery;
use api::gateway::RpcResponse;
use chassis::clock::Clock;
use chassis::problem::{Problem, chain};
use client::Url;
use client::webhook::{Letter, sign};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::broker::Attributes;
use super::{CALLBACKS, Later};

/// How long whoever gets an answer may take to say so.
const TIMEOUT: Duration = Duration::from_secs(20);
const WEBHOOK_ID: HeaderName = HeaderName::from_static("webhook-id");
const WEBHOOK_TIMESTAMP: HeaderName = HeaderName::from_static("webhook-timestamp");
const WEBHOOK_SIGNATURE: HeaderName = HeaderName::from_static("webhook-signature");

/// An answer on its way.
#[derive(Debug, Serialize, Deserialize)]
struct Parcel {
    /// Of the call.
    id: String,
    url: String,
    /// What it is signed with. Older gateways know of none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
    answer: Box<RawValue>,
}

/// Reads where an answer is to be sent.
pub(super) fn url(text: &str) -> Result<Url, &'static str> {
    let url: Url = text.parse().map_err(|_| "not a valid URL; use https://host/path")?;
    let is_web = matches!(url.scheme(), "http" | "https") && url.has_host();
    if !is_web || !url.username().is_empty() || url.password().is_some() {
        return Err("must be an http or https URL without a user name or password");
    }
    Ok(url)
}

impl Later {
    /// Stores an answer that is to be sent.
    pub(super) async fn keep_callback(
        &self,
        id: &str,
        (url, secret): (String, Option<String>),
        answer: &RpcResponse,
    ) -> Result<(), Problem> {
        let answer = to_raw_value(answer).map_err(|error| Problem::internal(&error))?;
        let parcel = Parcel { id: id.to_owned(), url, secret, answer };
        let body = serde_json::to_vec(&parcel).map_err(|error| Problem::internal(&error))?;
        self.broker.send(CALLBACKS, id, Attributes::default(), body).await?;
        self.answered.notify_one();
        Ok(())
    }

    /// Sends one, and settles it by what came of that.
    pub(super) async fn deliver(&self, delivery: &Delivery, clock: &Clock) -> Result<(), Problem> {
        let data = delivery.data.as_ref().map_or("", |data| data.get());
        let is_taken = match serde_json::from_str::<Parcel>(data) {
            Ok(parcel) => self.post(parcel, clock.unix_ms() / 1_000).await,
            // What is no parcel never becomes one.
            Err(_) => true,
        };
        let how = if is_taken { "ack" } else { "nack" };
        self.broker.settle(CALLBACKS, how, &delivery.ack_id).await
    }

    /// Whether it was taken.
    async fn post(&self, parcel: Parcel, unix_seconds: u64) -> bool {
        let Ok(url) = url(&parcel.url) else { return true };
        let (mut headers, id) = (headers(&parcel, unix_seconds), parcel.id);
        telemetry::trace::inject_traceparent(&mut headers);
        let body = parcel.answer.get().to_owned().into();
        let posted = self.poster.post(Letter { url, headers, body, timeout: TIMEOUT }).await;
        let reason = match posted {
            Ok(answered) if (200..300).contains(&answered.status) => return true,
            Ok(answered) => format!("the receiver returned {}", answered.status),
            Err(error) => chain(&error),
        };
        tracing::info!(id, reason, "callback delivery failed; it will be retried");
        false
    }
}

fn headers(parcel: &Parcel, unix_seconds: u64) -> HeaderMap {
    let secret = parcel.secret.as_ref().and_then(|secret| sign::parse(secret).ok());
    let signed = secret.map(|secret| {
        let body = parcel.answer.get().as_bytes();
        sign::signature(std::iter::once(&secret[..]), (&parcel.id, unix_seconds), body)
    });
    let fields = [
        (CONTENT_TYPE, Some("application/json".to_owned())),
        (WEBHOOK_ID, Some(parcel.id.clone())),
        (WEBHOOK_TIMESTAMP, Some(unix_seconds.to_string())),
        (WEBHOOK_SIGNATURE, signed),
    ];
    let field = |(name, value): (HeaderName, Option<String>)| Some((name, value?.try_into().ok()?));
    fields.into_iter().filter_map(field).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_goes_to_a_page_of_the_web() {
        assert!(url("https://shop.example/answers?x=1").is_ok());
        for bad in ["", "shop.example", "ftp://a/b", "https://user:secret@a/b", "data:,x"] {
            assert!(url(bad).is_err(), "{bad}");
        }
    }
}
