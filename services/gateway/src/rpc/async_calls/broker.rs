//! The broker as asynchronous calls need it, through its HTTP interface.

use api::broker::{Deliveries, Delivery, PeekedMessage, Sent};
use api::headers::{CORRELATION_ID, DEDUP_ID};
use api::problem::Code;
use bytes::Bytes;
use chassis::problem::Problem;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode};
use resilience::retry::Repeat;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{CALLBACKS, CALLS, KEPT_SECONDS, RESULTS};
use crate::gateway::{Gateway, Outbound};
use crate::message::error_cause;
use crate::rpc::fetch;

/// How long a gateway has for a call before it has to ask for more time.
const DEADLINE_SECONDS: u64 = 30;
/// How long somebody may be away who wants an answer sent, and how often it is tried meanwhile.
const CALLBACK_SECONDS: u64 = 86_400;
const CALLBACKS_MAX: u32 = 100;
/// How [`super::TOLD`] is sent.
const TOLD: HeaderName = HeaderName::from_static("x-attr-told");
/// The header that sets [`super::OWNER`].
const OWNER: HeaderName = HeaderName::from_static("x-attr-owner");
/// Which of the services it is.
const SERVICE: &str = "broker";

/// See the module.
#[derive(Clone)]
pub(super) struct Broker {
    gateway: Gateway,
    /// Who the gateway is to it.
    token: Option<HeaderValue>,
}

/// The message attributes of a call and of its result.
#[derive(Clone, Copy, Default)]
pub(super) struct Attributes<'a> {
    /// See [`super::TOLD`].
    pub(super) told: Option<&'a str>,
    /// See [`super::OWNER`].
    pub(super) owner: Option<&'a str>,
}

/// A queue that is not there yet.
struct Missing;

impl Broker {
    pub(super) fn new(gateway: Gateway, token: Option<HeaderValue>) -> Self {
        Self { gateway, token }
    }

    /// Stores a message once for each id, and returns false for a duplicate. Creates the queues if
    /// they are missing.
    pub(super) async fn send(
        &self,
        queue: &str,
        id: &str,
        attributes: Attributes<'_>,
        body: Vec<u8>,
    ) -> Result<bool, Problem> {
        let path = format!("/v1/queues/{queue}/messages");
        let (mut headers, body) = as_json(body);
        let value = HeaderValue::try_from(id).map_err(|error| Problem::internal(&error))?;
        for name in [DEDUP_ID, CORRELATION_ID] {
            headers.insert(HeaderName::from_static(name), value.clone());
        }
        for (name, value) in [(TOLD, attributes.told), (OWNER, attributes.owner)] {
            if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
                headers.insert(name, value);
            }
        }
        let send = || self.exchange(Method::POST, &path, (headers.clone(), body.clone()));
        let mut sent: Result<Sent, Missing> = read(send().await?)?;
        if sent.is_err() {
            self.make_queues().await?;
            sent = read(send().await?)?;
        }
        sent.map(|sent| sent.deduplicated == 0).map_err(|Missing| gone(queue))
    }

    /// The message of this correlation, if it is there.
    pub(super) async fn peek(
        &self,
        queue: &str,
        id: &str,
    ) -> Result<Option<PeekedMessage>, Problem> {
        let path = format!("/v1/queues/{queue}/peek?correlation_id={id}");
        let answer = self.exchange(Method::GET, &path, Default::default()).await?;
        let peeked: Result<api::broker::Peeked, Missing> = read(answer)?;
        Ok(peeked.ok().and_then(|peeked| peeked.messages.into_iter().next()))
    }

    /// What waits in a queue; `None`, if there is no such queue.
    pub(super) async fn receive(
        &self,
        queue: &str,
        max: usize,
    ) -> Result<Option<Vec<Delivery>>, Problem> {
        let path = format!("/v1/queues/{queue}/receive");
        let body = json!({ "max": max, "wait_seconds": 20 }).to_string();
        let answer = self.exchange(Method::POST, &path, as_json(body)).await?;
        let received: Result<Deliveries, Missing> = read(answer)?;
        Ok(received.ok().map(|received| received.messages))
    }

    /// `ack`, `nack` or `extend`.
    pub(super) async fn settle(&self, queue: &str, how: &str, ack_id: &str) -> Result<(), Problem> {
        self.post_settlement(queue, how, json!({ "ack_ids": [ack_id] }).to_string()).await
    }

    /// Releases a call for redelivery after `delay_ms`.
    pub(super) async fn release(&self, ack_id: &str, delay_ms: u64) -> Result<(), Problem> {
        let body = json!({ "ack_ids": [ack_id], "delay_ms": delay_ms }).to_string();
        self.post_settlement(CALLS, "nack", body).await
    }

    async fn post_settlement(&self, queue: &str, how: &str, body: String) -> Result<(), Problem> {
        let path = format!("/v1/queues/{queue}/{how}");
        let settled = self.exchange(Method::POST, &path, as_json(body)).await?;
        let settled: Result<Ignored, Missing> = read(settled)?;
        settled.map(drop).map_err(|Missing| gone(queue))
    }

    async fn make_queues(&self) -> Result<(), Problem> {
        let calls = json!({
            "ack_deadline_seconds": DEADLINE_SECONDS,
            "message_ttl_seconds": KEPT_SECONDS,
        });
        let callbacks = json!({
            "ack_deadline_seconds": DEADLINE_SECONDS,
            "message_ttl_seconds": CALLBACK_SECONDS,
            "max_deliveries": CALLBACKS_MAX,
            "retry": { "initial_ms": 1_000, "max_ms": 600_000 },
        });
        let results = json!({ "message_ttl_seconds": KEPT_SECONDS });
        for (queue, spec) in [(RESULTS, results), (CALLBACKS, callbacks), (CALLS, calls)] {
            let path = format!("/v1/queues/{queue}");
            let made = self.exchange(Method::PUT, &path, as_json(spec.to_string())).await?;
            let made: Result<Ignored, Missing> = read(made)?;
            made.map_err(|Missing| gone(queue))?;
        }
        Ok(())
    }

    /// All that is sent here may be sent twice.
    async fn exchange(
        &self,
        method: Method,
        path: &str,
        (headers, body): (HeaderMap, Bytes),
    ) -> Result<(StatusCode, Bytes), Problem> {
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = path.parse().map_err(|error| Problem::internal(&error))?;
        *request.headers_mut() = headers;
        if let Some(token) = &self.token {
            request.headers_mut().insert(AUTHORIZATION, token.clone());
        }
        let own = Outbound::own(SERVICE, request);
        let outbound = Outbound { repeat: Repeat::Safe, waits: true, ..own };
        let (head, body) = fetch(self.gateway.clone(), outbound).await?;
        Ok((head.status, body))
    }
}

/// An answer of which only the status matters.
#[derive(Deserialize)]
struct Ignored {}

fn as_json(body: impl Into<Bytes>) -> (HeaderMap, Bytes) {
    let json = HeaderValue::from_static("application/json");
    (HeaderMap::from_iter([(CONTENT_TYPE, json)]), body.into())
}

fn read<T: DeserializeOwned>(
    (status, body): (StatusCode, Bytes),
) -> Result<Result<T, Missing>, Problem> {
    if status.is_success() {
        return serde_json::from_slice(&body).map(Ok).map_err(|error| {
            let detail = format!("invalid response from the broker: {error}");
            Problem::new(Code::BadGateway, detail)
        });
    }
    let problem = error_cause::of_response(SERVICE, status, &body);
    let code = problem.known_code().unwrap_or_else(|| error_cause::code_of(status));
    let hint = match code {
        Code::QueueNotFound => return Ok(Err(Missing)),
        Code::Unauthenticated | Code::Forbidden => " (check the gateway's service_token_file)",
        _ => "",
    };
    let detail = format!("the broker, which stores asynchronous calls, returned an error{hint}");
    Err(Problem::new(code, format!("{detail}: {}", problem.detail)))
}

fn gone(queue: &str) -> Problem {
    let detail = format!("the internal queue `{queue}` is being deleted; retry shortly");
    Problem::new(Code::Unavailable, detail)
}
