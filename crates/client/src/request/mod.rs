//! Prepared requests: the operations of the typed clients as values.
//!
//! The `requests()` method of each typed client builds a [`Request`] for any operation of its
//! service. The caller can add options, clone it for its own retry loop, and read the [`Response`]
//! either as the operation's type or exactly as the server sent it. The `async` methods of the
//! typed clients are shorthand for the most common operations.
//!
//! ```no_run
//! # async fn example(broker: client::broker::Broker) -> Result<(), client::Error> {
//! let response = broker.requests().topic("orders").get().send().await?;
//! println!("{} messages", response.parse()?.messages);
//! println!("trace: {:?}", response.reply().trace_id());
//! # Ok(())
//! # }
//! ```

mod factory;
mod keys;
mod resource;

use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::time::Duration;

use api::headers;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::http::{Call, Events, Query, Reply, Streaming};
use crate::outage::{RETRY_LIMIT, is_outage, retry, retry_if};
use crate::{Error, Outcome};

pub(crate) use factory::RequestFactory;
pub use keys::{KeyRead, KeyWrite};
pub use resource::Resource;

/// The response type of operations that return no body.
#[derive(Debug)]
pub enum NoContent {}

/// The response type of operations that return opaque bytes, such as the value of a key.
#[derive(Debug)]
pub enum Opaque {}

/// An unsent request whose successful response has the type `T`. An invalid name or header is
/// reported by [`Request::send`], before anything is sent.
#[must_use = "a request does nothing until it is sent"]
pub struct Request<T> {
    /// The call, or the reason why it cannot be sent.
    call: Result<Call, Box<str>>,
    query: Query,
    response: PhantomData<fn() -> T>,
}

impl<T> Request<T> {
    /// Sets the total time that the request may take, including retries.
    pub fn timeout(self, timeout: Duration) -> Self {
        self.map(|call| call.timeout(timeout))
    }

    /// Sets the idempotency key, with which a retry returns the result of the first attempt.
    pub fn idempotency_key(self, key: Option<&str>) -> Self {
        self.header(headers::IDEMPOTENCY_KEY, key)
    }

    /// Makes a write of a route replace these top-level fields and keep the others, in one atomic
    /// step. Gateways before version 0.3.0 ignore this option.
    pub fn replace_fields(self, fields: &[&str]) -> Self {
        self.header(headers::REPLACE_FIELDS, Some(fields.join(",")))
    }

    /// Continues the trace of a W3C `traceparent`, such as the attribute of a received message.
    /// The context of the current span, if there is one, takes precedence.
    pub fn traceparent(self, traceparent: Option<&str>) -> Self {
        self.header(headers::TRACEPARENT, traceparent)
    }

    /// Sends the request and reads the whole response.
    ///
    /// # Errors
    ///
    /// Fails if the request is invalid, no response arrives, or the response has an error status.
    pub async fn send(self) -> Result<Response<T>, Error> {
        let reply = self.into_call()?.send().await?;
        Ok(Response { reply, body: PhantomData })
    }

    /// Like [`Request::send`], but outlasts an outage: it retries for `limit` after the first
    /// failure. A request that is not idempotent is retried only while it certainly had no effect.
    ///
    /// # Errors
    ///
    /// Returns the first permanent error, or the last one at the limit.
    pub async fn send_with_retry(&self, limit: Duration) -> Result<Response<T>, Error> {
        let is_idempotent = self.call.as_ref().is_ok_and(Call::is_idempotent);
        let is_retryable = |error: &Error| {
            is_outage(error) && (is_idempotent || error.outcome == Outcome::NotDone)
        };
        retry_if(limit, is_retryable, || self.send_with_generated_key(limit)).await
    }

    /// Sends the request. If it needs a key for its retries, it gets one and keeps it for as long as its
    /// outcome is unknown, up to `limit`.
    async fn send_with_generated_key(&self, limit: Duration) -> Result<Response<T>, Error> {
        let call = self.clone().into_call()?;
        let Some(keyed) = call.with_generated_key() else { return self.clone().send().await };
        let reply = match keyed.clone().send().await {
            Err(error) if error.may_be_caused_by_key() => call.send().await,
            Err(error) if error.outcome == Outcome::Unknown && is_outage(&error) => {
                let retried = retry(limit.min(RETRY_LIMIT), || keyed.clone().send()).await;
                retried.map_err(|mut last| {
                    last.outcome = Outcome::Unknown;
                    last
                })
            }
            result => result,
        };
        Ok(Response { reply: reply?, body: PhantomData })
    }

    pub(crate) async fn fetch(self) -> Result<T, Error>
    where
        T: DeserializeOwned,
    {
        self.send().await?.parse()
    }

    pub(crate) fn header(self, name: &str, value: Option<impl Display>) -> Self {
        let Some(value) = value.map(|value| value.to_string()) else { return self };
        // The server would strip the whitespace and use a different key or ID.
        if value.trim_matches([' ', '\t']) != value {
            let detail = format!(
                "cannot send `{value}` in the {name} header: HTTP headers do not preserve leading \
                 or trailing whitespace"
            );
            return self.invalid(detail);
        }
        self.map(|call| call.header(name, &value))
    }

    /// Makes [`Request::send`] fail with `detail`, unless the request is invalid already.
    pub(crate) fn invalid(mut self, detail: String) -> Self {
        self.call = self.call.and(Err(detail.into()));
        self
    }

    pub(crate) fn parameter(mut self, name: &str, value: Option<impl Display>) -> Self {
        self.query = self.query.maybe(name, value);
        self
    }

    /// Adds a query parameter that need not be UTF-8, if there is a value.
    pub(crate) fn bytes_parameter(mut self, name: &str, value: Option<&[u8]>) -> Self {
        if let Some(value) = value {
            self.query = self.query.bytes(name, value);
        }
        self
    }

    /// Adds the query parameter `name=true` if the flag is set.
    pub(crate) fn flag(self, name: &str, is_set: bool) -> Self {
        self.parameter(name, is_set.then_some(true))
    }

    pub(crate) fn body(self, content_type: &str, body: impl Into<Bytes>) -> Self {
        self.map(|call| call.body(content_type, body))
    }

    pub(crate) fn json(self, body: &impl Serialize) -> Self {
        self.map(|call| call.json(body))
    }

    /// Changes the response type, for a method that returns the released form of a response.
    pub(crate) fn parse_as<U>(self) -> Request<U> {
        Request { call: self.call, query: self.query, response: PhantomData }
    }

    pub(crate) fn map(mut self, change: impl FnOnce(Call) -> Call) -> Self {
        self.call = self.call.map(change);
        self
    }

    fn into_call(self) -> Result<Call, Error> {
        Ok(self.call.map_err(Error::invalid)?.query(self.query))
    }
}

impl Request<Streaming> {
    /// Sends the request and returns as soon as the response headers have arrived.
    ///
    /// # Errors
    ///
    /// See [`Request::send`]. Later errors are returned by the stream.
    pub async fn stream(self) -> Result<Streaming, Error> {
        self.into_call()?.stream().await
    }
}

impl Request<Events> {
    /// Opens the event stream.
    ///
    /// # Errors
    ///
    /// See [`Request::send`]. Later errors are returned by the stream.
    pub async fn open(self) -> Result<Events, Error> {
        Events::open(self.into_call()?).await
    }
}

impl<T> Clone for Request<T> {
    fn clone(&self) -> Self {
        Self { call: self.call.clone(), query: self.query.clone(), response: PhantomData }
    }
}

impl<T> fmt::Debug for Request<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("call", &self.call).field("query", &self.query).finish()
    }
}

/// A successful response whose body has the type `T`. The body is parsed only on demand, so a
/// caller can pass on the fields of a newer server that `T` does not have.
#[derive(Debug)]
pub struct Response<T> {
    reply: Reply,
    body: PhantomData<fn() -> T>,
}

impl<T> Response<T> {
    /// The status, headers and body as the server sent them.
    #[must_use]
    pub const fn reply(&self) -> &Reply {
        &self.reply
    }
}

impl<T: DeserializeOwned> Response<T> {
    /// Parses the body.
    ///
    /// # Errors
    ///
    /// Fails if the body is not a `T`. The operation itself has succeeded.
    pub fn parse(&self) -> Result<T, Error> {
        self.reply.json()
    }
}
