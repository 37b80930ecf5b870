//! A call in the making.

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

use super::attempt::{ActiveCall, Answer, Body, Reading};
use super::{Client, Path, Query, Reply, Streaming};
use crate::{Error, Outcome};

/// A request that has not been sent. Mistakes in its parts surface when it is.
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
    /// See [`Call::waits`].
    pub(super) waits: bool,
    mistake: Option<String>,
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
            waits: false,
            mistake: None,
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
            (Err(_), _) => self.mistake = Some(format!("`{name}` is not a valid header name")),
            (_, Err(_)) => {
                self.mistake = Some(format!(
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

    /// Says who asks. A sensitive value stays out of every text.
    pub fn authorization(mut self, value: HeaderValue) -> Self {
        self.headers.insert(AUTHORIZATION, value);
        self
    }

    /// Sets what the answer should be.
    pub fn accept(self, media_type: &str) -> Self {
        self.header(ACCEPT.as_str(), media_type)
    }

    /// Sets the body, byte for byte.
    pub fn body(mut self, content_type: &str, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self.header(CONTENT_TYPE.as_str(), content_type)
    }

    /// Takes over the body of another request and those of its headers that are named, byte for byte.
    pub fn like(mut self, headers: &HeaderMap, names: &[&str], body: Bytes) -> Self {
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
                let mistake = Some(format!("cannot serialize the request body as JSON: {error}"));
                Self { mistake, ..self }
            }
        }
    }

    /// Sets how long the call may take, retries included.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Says that the service may take its time on purpose, as in a long poll: that is no sign of
    /// a slow endpoint.
    pub const fn waits(mut self) -> Self {
        self.waits = true;
        self
    }

    /// Names the request, so that its repetition answers with its first result.
    pub fn idempotency_key(self, key: &str) -> Self {
        self.header(headers::IDEMPOTENCY_KEY, key)
    }

    /// Overrides what method and headers say about sending it twice.
    pub const fn repeat(mut self, repeat: Repeat) -> Self {
        self.repeat = Some(repeat);
        self
    }

    /// Sends it and reads the whole answer.
    ///
    /// # Errors
    ///
    /// When there is none, or it is neither a 2xx nor a 304.
    pub async fn send(self) -> Result<Reply, Error> {
        let Answer { status, headers, body } = self.run(Reading::Whole).await?;
        match body {
            Body::Whole(body) => Ok(Reply { status, headers, body }),
            Body::Streaming(_) => unreachable!("the body was requested in full"),
        }
    }

    /// Sends it and hands over the answer as it comes. The timeout counts until its head.
    ///
    /// # Errors
    ///
    /// As [`Call::send`]; later ones come out of the stream.
    pub async fn stream(self) -> Result<Streaming, Error> {
        let idle = self.client.shared.config.stream_idle_timeout;
        let Answer { status, headers, body } = self.run(Reading::Head).await?;
        match body {
            Body::Streaming(body) => Ok(Streaming::new(status, headers, body, idle)),
            Body::Whole(_) => unreachable!("the body was requested as a stream"),
        }
    }

    /// Boxed, so that policies and transport are compiled into this crate, and not again into
    /// every one that awaits a call.
    fn run(self, reading: Reading) -> BoxFuture<'static, Result<Answer, Error>> {
        Box::pin(self.dispatch(reading))
    }

    async fn dispatch(mut self, reading: Reading) -> Result<Answer, Error> {
        if let Some(mistake) = self.mistake.take() {
            return Err(Error::invalid(mistake));
        }
        self.client.refresh();
        let timeout = self.timeout.unwrap_or(self.client.shared.config.timeout);
        let own = Deadline::after(SystemClock.now(), timeout);
        let deadline = of_caller().map_or(own, |callers| callers.sooner(own));
        let repeat = self.repeat.unwrap_or_else(|| Repeat::of(&self.method, &self.headers));
        let plan = Plan { repeat, deadline, typical: Duration::ZERO };
        let service = self.client.shared.service.clone();
        let request = Arc::new(ActiveCall::new(self, reading, deadline));
        service.oneshot(Buffered { request, plan }).await.map_err(|error| match error {
            LimitError::Inner(last) => *last.error,
            LimitError::Shed(shed) => {
                let detail = "this client has too many requests in flight; retry shortly";
                Error::local(Code::Overloaded, Outcome::NotDone, detail).because(shed)
            }
        })
    }
}
