//! [`Call`]: the builder for one HTTP request.

use std::sync::Arc;
use std::time::Duration;

use api::headers;
use api::problem::Code;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use resilience::deadline::{Deadline, of_caller};
use resilience::limit::LimitError;
use resilience::retry::{Buffered, Plan, Repeat};
use resilience::{Clock, SystemClock};
use serde::Serialize;
use tower::ServiceExt as _;

use super::attempt::{ActiveCall, AttemptResponse, Body, ReadMode};
use super::{Client, ErrorFormat, Path, Query, Reply, Streaming};
use crate::resend::Resend;
use crate::{Error, Outcome};

/// An unsent request. An invalid header or body is reported when the request is sent.
#[must_use = "a call does nothing until it is sent"]
#[derive(Clone, Debug)]
pub struct Call {
    pub(super) client: Client,
    pub(super) method: Method,
    pub(super) path: Path,
    pub(super) query: Query,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    timeout: Option<Duration>,
    repeat: Option<Repeat>,
    /// The client has generated the `Idempotency-Key`.
    pub(super) has_generated_key: bool,
    pub(super) is_long_poll: bool,
    pub(super) stores_messages: bool,
    error: Option<String>,
}

impl Call {
    pub(super) fn new(client: Client, method: Method, path: Path) -> Self {
        Self {
            client,
            method,
            path,
            query: Query::new(),
            headers: HeaderMap::new(),
            body: Bytes::new(),
            timeout: None,
            repeat: None,
            has_generated_key: false,
            is_long_poll: false,
            stores_messages: false,
            error: None,
        }
    }

    /// Sets the query.
    pub fn query(mut self, query: Query) -> Self {
        self.query = query;
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        match (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes())) {
            (Ok(name), Ok(value)) => {
                self.headers.append(name, value);
            }
            (Err(_), _) => self.error = Some(format!("`{name}` is not a valid header name")),
            (_, Err(_)) => {
                self.error = Some(format!(
                    "the value of header `{name}` contains characters that HTTP does not allow"
                ));
            }
        }
        self
    }

    /// Adds a header if there is a value.
    pub fn maybe_header(self, name: &str, value: Option<&str>) -> Self {
        match value {
            Some(value) => self.header(name, value),
            None => self,
        }
    }

    /// Sets the `Authorization` header. Mark the value as sensitive to keep it out of `Debug`
    /// output.
    pub fn authorization(mut self, value: HeaderValue) -> Self {
        self.headers.insert(AUTHORIZATION, value);
        self
    }

    /// Adds an `Accept` header.
    pub fn accept(self, media_type: &str) -> Self {
        self.header(ACCEPT.as_str(), media_type)
    }

    /// Sets the body and its content type.
    pub fn body(mut self, content_type: &str, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self.header(CONTENT_TYPE.as_str(), content_type)
    }

    /// Copies the body and the headers in `names` from another request, unchanged.
    pub fn copy_from(mut self, headers: &HeaderMap, names: &[&str], body: Bytes) -> Self {
        for name in names {
            for value in headers.get_all(*name) {
                let name =
                    HeaderName::try_from(*name).expect("a name found in a header map is valid");
                self.headers.append(name, value.clone());
            }
        }
        self.body = body;
        self
    }

    /// Sets a JSON body.
    pub fn json(self, body: &impl Serialize) -> Self {
        match serde_json::to_vec(body) {
            Ok(json) => self.body("application/json", json),
            Err(error) => {
                let detail = format!("cannot serialize the request body as JSON: {error}");
                Self { error: Some(detail), ..self }
            }
        }
    }

    /// Sets the total time that the call may take, including retries.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Marks the call as a long poll, so that its latency does not count against the endpoint.
    pub const fn long_poll(mut self) -> Self {
        self.is_long_poll = true;
        self
    }

    /// Marks the call as a publish or a send, whose messages keep the current baggage.
    pub(crate) const fn storing_messages(mut self) -> Self {
        self.stores_messages = true;
        self
    }

    /// Sets the idempotency key, with which a retry returns the result of the first attempt. The client
    /// relies on it only if the operation [honors it](crate::resend).
    pub fn idempotency_key(self, key: &str) -> Self {
        self.header(headers::IDEMPOTENCY_KEY, key)
    }

    /// Overrides the idempotency that is derived from the operation and the headers.
    pub const fn repeat(mut self, repeat: Repeat) -> Self {
        self.repeat = Some(repeat);
        self
    }

    fn resend(&self) -> Resend {
        let repeat = self.repeat.unwrap_or_else(|| Repeat::of(&self.method, &self.headers));
        if repeat == Repeat::Unsafe {
            Resend::Never
        } else if self.repeat.is_some()
            || self.client.shared.error_format == ErrorFormat::Application
        {
            Resend::Always
        } else {
            Resend::of(&self.method, self.path.as_str(), self.query.as_str(), &self.headers)
        }
    }

    /// Returns true if executing the request twice has the same effect as executing it once.
    pub(crate) fn is_idempotent(&self) -> bool {
        self.resend() == Resend::Always
    }

    /// Returns a copy with a generated key, if the call needs one for its retries.
    pub(crate) fn with_generated_key(&self) -> Option<Self> {
        if self.resend() != Resend::WithNewKey || self.client.shared.config.retry.retries_max == 0 {
            return None;
        }
        let key = self.client.shared.keys.generate()?;
        let mut keyed = Self { has_generated_key: true, ..self.clone() };
        keyed.headers.insert(headers::IDEMPOTENCY_KEY, key);
        Some(keyed)
    }

    /// Sends the request and reads the whole response.
    ///
    /// # Errors
    ///
    /// Fails if no response arrives, or its status is neither 2xx nor 304.
    pub async fn send(self) -> Result<Reply, Error> {
        let AttemptResponse { status, headers, body } = self.run(ReadMode::Buffered).await?;
        match body {
            Body::Buffered(body) => Ok(Reply { status, headers, body }),
            Body::Streaming(_) => unreachable!("the body was requested in full"),
        }
    }

    /// Sends the request and returns the response as a stream. The timeout applies until the
    /// response headers arrive.
    ///
    /// # Errors
    ///
    /// See [`Call::send`]. The stream returns later errors.
    pub async fn stream(self) -> Result<Streaming, Error> {
        let idle = self.client.shared.config.stream_idle_timeout;
        let AttemptResponse { status, headers, body } = self.run(ReadMode::HeadersOnly).await?;
        match body {
            Body::Streaming(body) => Ok(Streaming { status, headers, body, idle }),
            Body::Buffered(_) => unreachable!("the body was requested as a stream"),
        }
    }

    /// Boxes the future, so that the policies and the transport are compiled once in this crate
    /// instead of in every caller.
    fn run(mut self, read_mode: ReadMode) -> BoxFuture<'static, Result<AttemptResponse, Error>> {
        match self.client.directory.take() {
            None => Box::pin(self.dispatch(read_mode)),
            Some(directory) => {
                Box::pin(async move { directory.locate(|| self.clone().run(read_mode)).await })
            }
        }
    }

    async fn dispatch(mut self, read_mode: ReadMode) -> Result<AttemptResponse, Error> {
        if let Some(detail) = self.error.take() {
            return Err(Error::invalid(detail));
        }
        self.client.refresh();
        let timeout = self.timeout.unwrap_or(self.client.shared.config.timeout);
        let own_deadline = Deadline::after(SystemClock.now(), timeout);
        let deadline = of_caller().map_or(own_deadline, |inherited| inherited.sooner(own_deadline));
        if let Some(keyed) = self.with_generated_key() {
            match keyed.execute(read_mode, deadline).await {
                Err(error) if error.may_be_caused_by_key() => (),
                result => return result,
            }
        }
        if !self.client.waits_for_rate_limit || self.has_generated_key {
            return self.execute(read_mode, deadline).await;
        }
        loop {
            let error = match self.clone().execute(read_mode, deadline).await {
                Err(error) if error.outcome == Outcome::NotDone => error,
                result => return result,
            };
            let remaining = deadline.remaining(SystemClock.now()).unwrap_or_default();
            let Some(delay) = error.rate_limit_delay().filter(|delay| *delay < remaining) else {
                return Err(error);
            };
            tokio::time::sleep(delay).await;
        }
    }

    /// Runs the attempts that the retry policy allows.
    async fn execute(
        self,
        read_mode: ReadMode,
        deadline: Deadline,
    ) -> Result<AttemptResponse, Error> {
        let repeat = if self.is_idempotent() { Repeat::Safe } else { Repeat::Unsafe };
        let plan = Plan { repeat, deadline, typical: Duration::ZERO };
        let service = self.client.shared.service.clone();
        let request = Arc::new(ActiveCall::new(self, read_mode, deadline));
        service.oneshot(Buffered { request, plan }).await.map_err(|error| match error {
            LimitError::Inner(last) => *last.error,
            LimitError::Shed(shed) => {
                let detail = "this client has too many requests in flight; retry shortly";
                Error::local(Code::Overloaded, Outcome::NotDone, detail).because(shed)
            }
        })
    }
}
