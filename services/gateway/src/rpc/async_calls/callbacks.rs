//! Webhook delivery of the results of asynchronous calls.
//!
//! The broker schedules the retries, with exponential backoff from 1 second to 10 minutes, for up
//! to a day. Requests are signed as specified by Standard Webhooks.

use std::time::Duration;

use api::broker::Delivery;
use chassis::clock::Clock;
use chassis::problem::{Problem, chain};
use client::Url;
use client::webhook::{WebhookRequest, sign};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::broker::{Attributes, Message};
use super::{AsyncCalls, CALLBACKS};

/// Timeout of a callback request.
const TIMEOUT: Duration = Duration::from_secs(20);
const WEBHOOK_ID: HeaderName = HeaderName::from_static("webhook-id");
const WEBHOOK_TIMESTAMP: HeaderName = HeaderName::from_static("webhook-timestamp");
const WEBHOOK_SIGNATURE: HeaderName = HeaderName::from_static("webhook-signature");

/// The message body of a callback that awaits delivery.
#[derive(Debug, Serialize, Deserialize)]
struct PendingCallback {
    /// The ID of the call.
    id: String,
    url: String,
    /// The signing secret. Older gateways store none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
    #[serde(rename = "answer")]
    result: Box<RawValue>,
}

pub(super) fn url(text: &str) -> Result<Url, &'static str> {
    let url: Url = text.parse().map_err(|_| "not a valid URL; use https://host/path")?;
    let is_web = matches!(url.scheme(), "http" | "https") && url.has_host();
    if !is_web || !url.username().is_empty() || url.password().is_some() {
        return Err("must be an http or https URL without a user name or password");
    }
    Ok(url)
}

impl AsyncCalls {
    /// Queues a result for delivery to `url`.
    ///
    /// # Errors
    ///
    /// Fails with `too-large` if the result and the URL together exceed the broker's limit.
    pub(super) async fn store_callback(
        &self,
        id: &str,
        url: &str,
        secret: Option<&str>,
        result: Box<RawValue>,
    ) -> Result<(), Problem> {
        let secret = secret.map(str::to_owned);
        let callback = PendingCallback { id: id.to_owned(), url: url.to_owned(), secret, result };
        let body = serde_json::to_vec(&callback).map_err(|error| Problem::internal(&error))?;
        let message = Message { id, attributes: Attributes::default(), body: body.into() };
        // A duplicate is either still queued or already delivered.
        self.broker.send(CALLBACKS, id, &message).await?;
        self.callback_stored.notify_one();
        Ok(())
    }

    /// Attempts a callback, then acks or nacks its message.
    pub(super) async fn deliver(&self, delivery: &Delivery, clock: &Clock) -> Result<(), Problem> {
        let data = delivery.data.as_ref().map_or("", |data| data.get());
        let is_done = match serde_json::from_str::<PendingCallback>(data) {
            Ok(callback) => self.post(callback, clock.unix_ms() / 1_000).await,
            // A malformed message is dropped, because a retry cannot fix it.
            Err(_) => true,
        };
        let action = if is_done { "ack" } else { "nack" };
        self.broker.settle(CALLBACKS, action, &delivery.ack_id).await
    }

    /// Sends the webhook request. Returns false if it must be retried.
    async fn post(&self, callback: PendingCallback, unix_seconds: u64) -> bool {
        let Ok(url) = url(&callback.url) else { return true };
        let mut headers = headers(&callback, unix_seconds);
        let id = callback.id;
        telemetry::trace::inject_traceparent(&mut headers);
        let body = callback.result.get().to_owned().into();
        let posted =
            self.webhook_client.post(WebhookRequest { url, headers, body, timeout: TIMEOUT }).await;
        let reason = match posted {
            Ok(response) if (200..300).contains(&response.status) => return true,
            Ok(response) => format!("the receiver returned {}", response.status),
            Err(error) => chain(&error),
        };
        tracing::info!(id, reason, "callback delivery failed; it will be retried");
        false
    }
}

fn headers(callback: &PendingCallback, unix_seconds: u64) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if let Ok(id) = HeaderValue::from_bytes(callback.id.as_bytes()) {
        headers.insert(WEBHOOK_ID, id);
    }
    headers.insert(WEBHOOK_TIMESTAMP, HeaderValue::from(unix_seconds));
    if let Some(secret) = &callback.secret
        && let Ok(secret) = sign::parse(secret)
    {
        let body = callback.result.get().as_bytes();
        let secrets = std::iter::once(&secret[..]);
        let signature = sign::signature_header(secrets, &callback.id, unix_seconds, body);
        if let Ok(signature) = HeaderValue::try_from(signature) {
            headers.insert(WEBHOOK_SIGNATURE, signature);
        }
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callback_url_must_be_http_without_credentials() {
        assert!(url("https://shop.example/answers?x=1").is_ok());
        for bad in ["", "shop.example", "ftp://a/b", "https://user:secret@a/b", "data:,x"] {
            assert!(url(bad).is_err(), "{bad}");
        }
    }
}
