//! Live subjects: publish-subscribe and request-reply without storage.
//!
//! Delivery is at most once, so a publish or request is never retried once it may have arrived.

use std::collections::BTreeMap;
use std::time::Duration;

use api::headers;
use api::problem::Code;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::Deserialize;

use super::requests::long_poll;
use super::{Broker, BrokerRequests};
use crate::http::{Event, Events};
use crate::request::Request;
use crate::{Error, Outcome};

const PUBLISH: &str = "/v1/live/publish/{subject}";
const REQUEST: &str = "/v1/live/request/{subject}";
const SUBSCRIBE: &str = "/v1/live/subscribe/{pattern}";
const SUBSCRIPTIONS: &str = "/v1/live/subscriptions";

/// The HTTP header that carries one header of a message, as `Name: value`.
const MESSAGE_HEADER: &str = "x-header";

/// The body and the headers of a live message to send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LivePayload {
    pub data: Bytes,
    /// Names and values. A name keeps its case, and may occur more than once.
    pub headers: Vec<(String, String)>,
}

impl LivePayload {
    /// Creates a payload without headers.
    #[must_use]
    pub fn new(data: impl Into<Bytes>) -> Self {
        Self { data: data.into(), headers: Vec::new() }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    fn add_to<T>(self, request: Request<T>) -> Request<T> {
        let mut request = request.body("application/octet-stream", self.data);
        for (name, value) in self.headers {
            if name.contains(':') {
                return request.invalid(format!("the header name `{name}` contains a colon"));
            }
            request = request.header(MESSAGE_HEADER, Some(format_args!("{name}:{value}")));
        }
        request
    }
}

/// A received live message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "EncodedMessage")]
#[non_exhaustive]
pub struct LiveMessage {
    pub subject: String,
    /// The subject on which the publisher expects a reply; see [`Broker::live_reply`].
    pub reply: Option<String>,
    /// The values of each header, in the order in which they were sent.
    pub headers: BTreeMap<String, Vec<String>>,
    pub data: Bytes,
}

impl LiveMessage {
    /// Returns the first value of a header. The comparison of names ignores case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, values) = self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        values.first().map(String::as_str)
    }
}

#[derive(Deserialize)]
struct EncodedMessage {
    subject: String,
    reply: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    data: String,
    data_base64: Option<String>,
}

impl TryFrom<EncodedMessage> for LiveMessage {
    type Error = String;

    fn try_from(message: EncodedMessage) -> Result<Self, String> {
        let EncodedMessage { subject, reply, headers, data, data_base64 } = message;
        let data = match data_base64 {
            Some(text) => BASE64.decode(text).map_err(|error| format!("`data_base64`: {error}"))?,
            None => data.into_bytes(),
        };
        Ok(Self { subject, reply, headers, data: data.into() })
    }
}

/// The result of a publish to a live subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct LivePublishResponse {
    /// True if a subscription or a capture matched the subject. This does not confirm a delivery.
    pub matched: bool,
}

/// The subscriptions that one broker has for a pattern and a queue group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LiveSubscription {
    pub pattern: String,
    pub group: Option<String>,
    /// The broker to which the subscribers are connected.
    pub broker: String,
    /// The number of subscribers, if the responding broker knows it.
    pub subscribers: Option<u64>,
}

/// A page of the subscriptions to live subjects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct LiveSubscriptionList {
    pub subscriptions: Vec<LiveSubscription>,
    /// The cursor of the next page, if there is one.
    pub cursor: Option<String>,
}

/// Live subjects.
impl BrokerRequests {
    /// Publishes a message to the current subscribers of a subject.
    pub fn live_publish(
        &self,
        subject: &str,
        payload: LivePayload,
    ) -> Request<LivePublishResponse> {
        payload.add_to(self.0.post(PUBLISH, &[subject]))
    }

    /// Publishes a request, and waits for the first reply.
    pub fn live_request(
        &self,
        subject: &str,
        payload: LivePayload,
        wait_seconds: f64,
    ) -> Request<LiveMessage> {
        let wait = Some(wait_seconds);
        let request = self.0.post(REQUEST, &[subject]).parameter("wait_seconds", wait);
        long_poll(payload.add_to(request), wait)
    }

    /// Publishes the reply to a received request, in the trace of that request.
    pub fn live_reply(
        &self,
        request: &LiveMessage,
        payload: LivePayload,
    ) -> Request<LivePublishResponse> {
        let Some(subject) = &request.reply else {
            let detail = format!("the message on `{}` has no reply subject", request.subject);
            return self.live_publish(&request.subject, payload).invalid(detail);
        };
        // The requester chose this value, so it must not be able to make the reply invalid.
        let is_valid = |value: &&str| value.bytes().all(|byte| byte.is_ascii_graphic());
        let traceparent = request.header(headers::TRACEPARENT).filter(is_valid);
        self.live_publish(subject, payload).traceparent(traceparent)
    }

    /// Receives the messages of a pattern as server-sent events; see [`LiveStream`]. With a
    /// `limit`, the broker closes the stream after that number of messages.
    pub fn live_subscribe(
        &self,
        pattern: &str,
        group: Option<&str>,
        limit: Option<u32>,
    ) -> Request<Events> {
        self.0.get(SUBSCRIBE, &[pattern]).parameter("group", group).parameter("limit", limit)
    }

    /// Lists a page of the subscriptions whose patterns start with `prefix`.
    pub fn live_subscriptions(
        &self,
        prefix: Option<&str>,
        cursor: Option<&str>,
    ) -> Request<LiveSubscriptionList> {
        self.0.get(SUBSCRIPTIONS, &[]).parameter("prefix", prefix).parameter("cursor", cursor)
    }
}

impl Request<LivePublishResponse> {
    /// Sets the subject to which subscribers send their replies.
    pub fn reply_to(self, subject: Option<&str>) -> Self {
        self.parameter("reply", subject)
    }
}

impl Broker {
    /// Publishes a message to the current subscribers of a subject. Nothing is stored.
    pub async fn live_publish(
        &self,
        subject: &str,
        payload: LivePayload,
    ) -> Result<LivePublishResponse, Error> {
        self.requests().live_publish(subject, payload).fetch().await
    }

    /// Publishes a request, and waits up to `wait` for the first reply.
    ///
    /// # Errors
    ///
    /// Returns `service-not-found` immediately if the subject has no subscriber, and
    /// `upstream-timeout` if no reply arrives in time.
    pub async fn live_request(
        &self,
        subject: &str,
        payload: LivePayload,
        wait: Duration,
    ) -> Result<LiveMessage, Error> {
        self.requests().live_request(subject, payload, wait.as_secs_f64()).fetch().await
    }

    /// Replies to a received request.
    ///
    /// # Errors
    ///
    /// Returns `invalid-request` if the message has no reply subject.
    pub async fn live_reply(
        &self,
        request: &LiveMessage,
        payload: LivePayload,
    ) -> Result<LivePublishResponse, Error> {
        self.requests().live_reply(request, payload).fetch().await
    }

    /// Subscribes to a pattern, and returns when the brokers know the subscription. The members of
    /// a queue `group` share the messages.
    ///
    /// ```no_run
    /// # use client::broker::{Broker, LivePayload};
    /// # async fn example(broker: Broker) -> Result<(), client::Error> {
    /// let mut requests = broker.live_subscribe("prices.*", Some("workers")).await?;
    /// loop {
    ///     let request = requests.next().await?;
    ///     broker.live_reply(&request, LivePayload::new("450")).await?;
    /// }
    /// # }
    /// ```
    pub async fn live_subscribe(
        &self,
        pattern: &str,
        group: Option<&str>,
    ) -> Result<LiveStream, Error> {
        self.requests().live_subscribe(pattern, group, None).open().await.map(LiveStream::new)
    }
}

/// The messages of a subscription to live subjects. Dropping the stream unsubscribes.
#[derive(Debug)]
pub struct LiveStream {
    events: Events,
}

#[derive(Deserialize)]
struct EndEvent {
    reason: String,
}

impl LiveStream {
    /// Reads the events of [`BrokerRequests::live_subscribe`].
    #[must_use]
    pub const fn new(events: Events) -> Self {
        Self { events }
    }

    /// Waits for the next message. If the connection has ended, the stream subscribes again, and
    /// misses the messages that are published in the meantime.
    ///
    /// # Errors
    ///
    /// Returns `limit-reached` if the broker has dropped messages because the stream was read too
    /// slowly; the next call subscribes again. Also fails if the stream cannot be reopened.
    pub async fn next(&mut self) -> Result<LiveMessage, Error> {
        self.next_with_json().await.map(|(message, _)| message)
    }

    /// Like [`Self::next`], and also returns the message as the broker has encoded it.
    pub async fn next_with_json(&mut self) -> Result<(LiveMessage, String), Error> {
        let invalid = |error| {
            Error::invalid_response("the subscription's stream sent an invalid event")
                .because(error)
        };
        loop {
            let Event { event, data, .. } = self.events.next().await?;
            match event.as_str() {
                "message" => return Ok((serde_json::from_str(&data).map_err(invalid)?, data)),
                "end" => {
                    let EndEvent { reason } = serde_json::from_str(&data).map_err(invalid)?;
                    if reason == "slow-subscriber" {
                        let detail = "the broker has dropped messages, because the subscriber \
                                      reads them too slowly";
                        return Err(Error::local(Code::LimitReached, Outcome::NotDone, detail));
                    }
                }
                _ => (),
            }
        }
    }
}
