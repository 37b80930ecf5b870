//! A client for the broker's queues that hold asynchronous calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use api::broker::{Deliveries, Delivery, Peeked, PeekedMessage, Sent};
use api::headers::{CORRELATION_ID, DEDUP_ID};
use api::problem::Code;
use bytes::Bytes;
use chassis::problem::Problem;
use client::credentials::TokenFile;
use http::header::{AUTHORIZATION, CONTENT_TYPE, IF_NONE_MATCH};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode};
use resilience::retry::Repeat;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use telemetry::trace::WithContext as _;

use super::{CALLBACKS, CALLS, RESULTS, TTL_SECONDS};
use crate::gateway::{Gateway, OutboundRequest};
use crate::message::error_cause;
use crate::rpc::fetch;
use crate::rpc::request::JSON;

/// Time after which the broker redelivers a message, unless the worker extends it.
pub(super) const ACK_DEADLINE_SECONDS: u64 = 30;
/// Time for which the delivery of a callback is retried.
const CALLBACK_TTL_SECONDS: u64 = 86_400;
const MAX_CALLBACK_ATTEMPTS: u32 = 100;
/// The header that sets [`super::FINGERPRINT`].
const FINGERPRINT_HEADER: HeaderName = HeaderName::from_static("x-attr-told");
/// The header that sets [`super::OWNER`].
const OWNER_HEADER: HeaderName = HeaderName::from_static("x-attr-owner");
const SERVICE: &str = "broker";

/// Sends queue requests to the `broker` upstream.
#[derive(Clone)]
pub(super) struct Broker {
    gateway: Gateway,
    /// The gateway's service token.
    token: Option<Arc<TokenFile>>,
    /// The queues have been seen to exist.
    has_queues: Arc<AtomicBool>,
}

/// A call, its result or its callback.
pub(super) struct Message<'a> {
    /// The ID of the call, which becomes the correlation ID.
    pub(super) id: &'a str,
    pub(super) attributes: Attributes<'a>,
    pub(super) body: Bytes,
}

/// The message attributes of a call and of its result.
#[derive(Clone, Copy, Default)]
pub(super) struct Attributes<'a> {
    /// See [`super::FINGERPRINT`].
    pub(super) fingerprint: Option<&'a str>,
    /// See [`super::OWNER`].
    pub(super) owner: Option<&'a str>,
}

/// The queue does not exist.
struct QueueMissing;

impl Broker {
    pub(super) fn new(gateway: Gateway, token: Option<Arc<TokenFile>>) -> Self {
        Self { gateway, token, has_queues: Arc::default() }
    }

    /// Stores a message once for each `dedup_id`, and returns false for a duplicate. Creates the
    /// queues if they are missing.
    pub(super) async fn send(
        &self,
        queue: &str,
        dedup_id: &str,
        message: &Message<'_>,
    ) -> Result<bool, Problem> {
        let Message { id, attributes, body } = message;
        let path = format!("/v1/queues/{queue}/messages");
        let mut headers = HeaderMap::new();
        for (name, value) in [(DEDUP_ID, dedup_id), (CORRELATION_ID, id)] {
            let value = HeaderValue::from_bytes(value.as_bytes())
                .map_err(|error| Problem::internal(&error))?;
            headers.insert(HeaderName::from_static(name), value);
        }
        for (name, value) in
            [(FINGERPRINT_HEADER, attributes.fingerprint), (OWNER_HEADER, attributes.owner)]
        {
            if let Some(Ok(value)) = value.map(str::as_bytes).map(HeaderValue::from_bytes) {
                headers.insert(name, value);
            }
        }
        let send = || self.request::<Sent>(Method::POST, &path, headers.clone(), body.clone());
        let mut sent = if self.has_queues().await? { send().await? } else { Err(QueueMissing) };
        if sent.is_err() {
            self.create_queues().await?;
            sent = send().await?;
        }
        sent.map(|sent| sent.deduplicated == 0).map_err(|QueueMissing| queue_deleted(queue))
    }

    /// Returns the message with this correlation ID, if there is one.
    pub(super) async fn peek(
        &self,
        queue: &str,
        id: &str,
    ) -> Result<Option<PeekedMessage>, Problem> {
        if !self.has_queues().await? {
            return Ok(None);
        }
        let path = format!("/v1/queues/{queue}/peek?correlation_id={id}");
        let peeked =
            self.request::<Peeked>(Method::GET, &path, HeaderMap::new(), Bytes::new()).await?;
        Ok(peeked.ok().and_then(|peeked| peeked.messages.into_iter().next()))
    }

    /// Long-polls a queue. Returns `None` if the queue does not exist.
    pub(super) async fn receive(
        &self,
        queue: &str,
        max: usize,
    ) -> Result<Option<Vec<Delivery>>, Problem> {
        if !self.has_queues().await? {
            return Ok(None);
        }
        let path = format!("/v1/queues/{queue}/receive");
        let body = json!({ "max": max, "wait_seconds": 20 }).to_string();
        let received =
            self.request::<Deliveries>(Method::POST, &path, HeaderMap::new(), body.into()).await?;
        Ok(received.ok().map(|received| received.messages))
    }

    /// Settles a delivery. `action` is `ack`, `nack` or `extend`.
    pub(super) async fn settle(
        &self,
        queue: &str,
        action: &str,
        ack_id: &str,
    ) -> Result<(), Problem> {
        self.post_settlement(queue, action, json!({ "ack_ids": [ack_id] }).to_string()).await
    }

    /// Releases a call for redelivery after `delay`. That does not count toward a `max_deliveries`.
    pub(super) async fn release(&self, ack_id: &str, delay: Duration) -> Result<(), Problem> {
        let delay_ms = delay.as_millis() as u64;
        let body = json!({ "ack_ids": [ack_id], "delay_ms": delay_ms, "failed": false });
        self.post_settlement(CALLS, "nack", body.to_string()).await
    }

    async fn post_settlement(
        &self,
        queue: &str,
        action: &str,
        body: String,
    ) -> Result<(), Problem> {
        let path = format!("/v1/queues/{queue}/{action}");
        let settled =
            self.request::<Ignored>(Method::POST, &path, HeaderMap::new(), body.into()).await?;
        settled.map(drop).map_err(|QueueMissing| queue_deleted(queue))
    }

    /// Checks outside the caller's trace whether the queues exist. They do not until the first call,
    /// and that 404 must not appear as a failed span.
    async fn has_queues(&self) -> Result<bool, Problem> {
        if self.has_queues.load(Relaxed) {
            return Ok(true);
        }
        // This queue is created last.
        let path = format!("/v1/queues/{CALLS}");
        let get = self.request::<QueueSettings>(Method::GET, &path, HeaderMap::new(), Bytes::new());
        let Ok(queue) = get.untraced().await? else { return Ok(false) };
        // Gateways up to 0.4.0 set this TTL, at which the broker discards a call without a result.
        if queue.config.message_ttl_seconds == Some(TTL_SECONDS as f64) {
            let body = json!({ "message_ttl_seconds": null }).to_string().into();
            let patch = self.request::<Ignored>(Method::PATCH, &path, HeaderMap::new(), body);
            match patch.untraced().await {
                Err(problem) if problem.code() == Code::Forbidden => {
                    let detail = &problem.details().detail;
                    tracing::warn!(queue = CALLS, detail, "cannot remove the TTL of the queue");
                }
                Err(problem) => return Err(problem),
                Ok(_) => (),
            }
        }
        self.has_queues.store(true, Relaxed);
        Ok(true)
    }

    /// Creates the queues that are missing. The others keep their settings.
    async fn create_queues(&self) -> Result<(), Problem> {
        let calls = json!({ "ack_deadline_seconds": ACK_DEADLINE_SECONDS });
        let callbacks = json!({
            "ack_deadline_seconds": ACK_DEADLINE_SECONDS,
            "message_ttl_seconds": CALLBACK_TTL_SECONDS,
            "max_deliveries": MAX_CALLBACK_ATTEMPTS,
            "retry": { "initial_ms": 1_000, "max_ms": 600_000 },
        });
        let results = json!({ "message_ttl_seconds": TTL_SECONDS });
        for (queue, spec) in [(RESULTS, results), (CALLBACKS, callbacks), (CALLS, calls)] {
            let path = format!("/v1/queues/{queue}");
            let body = spec.to_string().into();
            let only_new = HeaderMap::from_iter([(IF_NONE_MATCH, HeaderValue::from_static("*"))]);
            match self.request::<Ignored>(Method::PUT, &path, only_new, body).await {
                Err(problem) if problem.code() == Code::PreconditionFailed => (),
                Err(problem) => return Err(problem),
                Ok(Err(QueueMissing)) => return Err(queue_deleted(queue)),
                Ok(Ok(Ignored {})) => (),
            }
        }
        Ok(())
    }

    /// Sends a request to the broker. All requests of this client are safe to retry.
    async fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
        json: Bytes,
    ) -> Result<Result<T, QueueMissing>, Problem> {
        if !json.is_empty() {
            headers.insert(CONTENT_TYPE, JSON);
        }
        let mut request = Request::new(json);
        *request.method_mut() = method;
        *request.uri_mut() = path.parse().map_err(|error| Problem::internal(&error))?;
        *request.headers_mut() = headers;
        if let Some(token) = &self.token {
            request.headers_mut().insert(AUTHORIZATION, token.current());
        }
        let own = OutboundRequest::own(SERVICE, request);
        let outbound = OutboundRequest {
            repeat: Repeat::Safe,
            is_deduplicated: true,
            is_long_poll: true,
            ..own
        };
        let (head, body) = fetch(self.gateway.clone(), outbound).await?;
        decode(head.status, &body)
    }
}

/// A response body whose content is not needed.
#[derive(Deserialize)]
struct Ignored {}

/// The part of a queue's description that the gateway reads.
#[derive(Deserialize)]
struct QueueSettings {
    #[serde(default)]
    config: QueueConfig,
}

#[derive(Default, Deserialize)]
struct QueueConfig {
    message_ttl_seconds: Option<f64>,
}

fn decode<T: DeserializeOwned>(
    status: StatusCode,
    body: &[u8],
) -> Result<Result<T, QueueMissing>, Problem> {
    if status.is_success() {
        return erased::from_json(body).map(Ok).map_err(|error| {
            let detail = format!("invalid response from the broker: {error}");
            Problem::new(Code::BadGateway, detail)
        });
    }
    let problem = error_cause::of_response(SERVICE, status, body);
    let code = problem.known_code().unwrap_or_else(|| error_cause::code_of(status));
    let hint = match code {
        Code::QueueNotFound => return Ok(Err(QueueMissing)),
        Code::Unauthenticated | Code::Forbidden => " (check the gateway's service_token_file)",
        _ => "",
    };
    let detail = format!("the broker, which stores asynchronous calls, returned an error{hint}");
    Err(Problem::new(code, format!("{detail}: {}", problem.detail)))
}

fn queue_deleted(queue: &str) -> Problem {
    let detail = format!("the internal queue `{queue}` is being deleted; retry shortly");
    Problem::new(Code::Unavailable, detail)
}
