//! Chooses the coordinator endpoint for each request.
//!
//! Requests go to the current endpoint, at first the first one configured. When it fails, the next
//! one becomes current. A request that is harmless to execute twice is also hedged: if it has no
//! response after [`HEDGE_DELAY`], it is sent to the next endpoint as well, and the endpoint that
//! responds first becomes current.
//!
//! A load balancing policy would keep returning to a partitioned or frozen endpoint, at the cost
//! of a timeout each time.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use api::problem::Code;
use bytes::Bytes;
use erased::boxed;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use http::{HeaderValue, Method};
use resilience::deadline::{Deadline, of_caller};
use resilience::retry::Repeat;
use resilience::{Clock as _, SystemClock};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use url::Url;

use crate::http::{Call, Client, Config, ErrorFormat};
use crate::{Error, Outcome};

/// Timeout of a request over all endpoints. It is shorter than the shortest useful lease.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for a response before a request is hedged.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// The condition under which a request is sent to another endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resend {
    /// After a failure, or while the response is late.
    Hedged,
    /// After a failure that proves that the request was not executed.
    IfNotExecuted,
}

/// A request that is not yet bound to an endpoint.
#[derive(Clone, Debug)]
pub(super) struct Request {
    path: &'static str,
    body: Bytes,
    resend: Resend,
    pub(super) authorization: Option<HeaderValue>,
    /// Sends etcd's `hasleader` metadata, so that a member without a leader rejects the request.
    pub(super) requires_leader: bool,
    /// Index of the only endpoint that may serve the request.
    pub(super) pinned: Option<usize>,
}

impl Request {
    pub(super) fn new(
        path: &'static str,
        body: &impl Serialize,
        resend: Resend,
    ) -> Result<Self, Error> {
        let body = serde_json::to_vec(body).map_err(|error| {
            Error::invalid("cannot serialize the request body as JSON").because(error)
        })?;
        let body = body.into();
        Ok(Self { path, body, resend, authorization: None, requires_leader: false, pinned: None })
    }
}

/// A decoded response of any type. The failover code takes this form, so that it is compiled once.
type AnyResponse = Box<dyn Any + Send>;

/// Sends a call and decodes its response.
pub(super) type Exchange = fn(Call) -> BoxFuture<'static, Result<AnyResponse, Error>>;

/// The [`Exchange`] of a call with a JSON response.
pub(super) fn decode<T: DeserializeOwned + Send + 'static>(
    call: Call,
) -> BoxFuture<'static, Result<AnyResponse, Error>> {
    Box::pin(async { Ok(erase(call.send().await?.json::<T>()?)) })
}

/// Converts the result of an [`Exchange`].
pub(super) fn erase<T: Send + 'static>(response: T) -> AnyResponse {
    Box::new(response)
}

/// A response and the index of the endpoint that returned it.
#[derive(Debug)]
pub(super) struct Served {
    pub(super) endpoint: usize,
    response: AnyResponse,
}

impl Served {
    /// `T` is the type that the [`Exchange`] has decoded.
    pub(super) fn into_response<T: 'static>(self) -> T {
        *self.response.downcast().expect("the exchange has decoded a T")
    }
}

/// The endpoints of one coordinator cluster.
#[derive(Debug)]
pub(super) struct Failover {
    endpoints: Vec<Endpoint>,
    current: AtomicUsize,
}

#[derive(Debug)]
struct Endpoint {
    url: Url,
    client: Client,
    /// The last request failed. Connections are then not reused, because behind a TCP load
    /// balancer only a new connection reaches another member.
    failed: AtomicBool,
}

impl Failover {
    pub(super) fn new(urls: Vec<Url>, config: &Config) -> Result<Self, Error> {
        if urls.is_empty() {
            return Err(Error::invalid("no coordinator URL was given"));
        }
        urls.iter().try_for_each(crate::http::check_base)?;
        // With several endpoints, the next endpoint is the retry.
        let retries_max = if urls.len() == 1 { 3 } else { 0 };
        let retry = resilience::retry::Policy { retries_max, ..Default::default() };
        let endpoint = |url: Url| {
            let (_, source) = watch::channel(Arc::new(vec![url.clone()]));
            let config = Config { retry, ..config.clone() };
            let client = Client::with_error_format(config, source, ErrorFormat::Etcd)?;
            Ok(Endpoint { url, client, failed: AtomicBool::new(false) })
        };
        let endpoints = urls.into_iter().map(endpoint).collect::<Result<_, Error>>()?;
        Ok(Self { endpoints, current: AtomicUsize::new(0) })
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = &Client> {
        self.endpoints.iter().map(|endpoint| &endpoint.client)
    }

    pub(super) fn url(&self, endpoint: usize) -> &Url {
        &self.endpoints[endpoint].url
    }

    /// Makes the next endpoint current, unless another caller has already left this one.
    pub(super) fn abandon(&self, endpoint: usize) {
        self.endpoints[endpoint].failed.store(true, Relaxed);
        let next = (endpoint + 1) % self.endpoints.len();
        let _ = self.current.compare_exchange(endpoint, next, Relaxed, Relaxed);
    }

    /// Sends a request to each endpoint at most once, starting with the current one.
    #[boxed]
    pub(super) async fn send(
        &self,
        request: &Request,
        exchange: Exchange,
    ) -> Result<Served, Error> {
        let own_deadline = Deadline::after(SystemClock.now(), REQUEST_TIMEOUT);
        let deadline = of_caller().map_or(own_deadline, |inherited| inherited.sooner(own_deadline));
        let time_left = || deadline.remaining(SystemClock.now()).unwrap_or_default();
        let hedge_delay = HEDGE_DELAY.min(time_left() / 3);
        let first = request.pinned.unwrap_or_else(|| self.current.load(Relaxed));
        let count = if request.pinned.is_some() { 1 } else { self.endpoints.len() };
        let mut untried = (1..count).map(|offset| (first + offset) % count);
        let attempt = |endpoint: usize| {
            let response = exchange(self.endpoints[endpoint].call(request).timeout(time_left()));
            async move { (endpoint, response.await) }
        };
        let mut in_flight = FuturesUnordered::new();
        in_flight.push(attempt(first));
        let mut outcome = Outcome::NotDone;
        loop {
            let may_hedge = request.resend == Resend::Hedged && untried.len() > 0;
            let (endpoint, result) = tokio::select! {
                biased;
                finished = in_flight.select_next_some() => finished,
                () = tokio::time::sleep(hedge_delay), if may_hedge => {
                    if let Some(endpoint) = untried.next() {
                        in_flight.push(attempt(endpoint));
                    }
                    continue;
                }
            };
            let mut error = match result {
                Ok(response) => {
                    self.endpoints[endpoint].failed.store(false, Relaxed);
                    if endpoint != first {
                        self.current.store(endpoint, Relaxed);
                    }
                    return Ok(Served { endpoint, response });
                }
                Err(error) => error,
            };
            // An earlier attempt may have been executed, whatever the last one reports.
            if error.outcome == Outcome::Unknown {
                outcome = Outcome::Unknown;
            }
            error.outcome = outcome;
            if !is_endpoint_failure(&error) {
                return Err(error);
            }
            self.abandon(endpoint);
            let may_resend = request.resend != Resend::IfNotExecuted || outcome == Outcome::NotDone;
            if may_resend
                && !time_left().is_zero()
                && let Some(endpoint) = untried.next()
            {
                in_flight.push(attempt(endpoint));
            }
            if in_flight.is_empty() {
                return Err(error);
            }
        }
    }
}

impl Endpoint {
    fn call(&self, request: &Request) -> Call {
        let repeat = match request.resend {
            Resend::Hedged => Repeat::Safe,
            Resend::IfNotExecuted => Repeat::Unsafe,
        };
        let call = self.client.call(Method::POST, request.path);
        let call = call
            .body("application/json", request.body.clone())
            .repeat(repeat)
            .maybe_header("grpc-metadata-hasleader", request.requires_leader.then_some("true"))
            .maybe_header("connection", self.failed.load(Relaxed).then_some("close"));
        match &request.authorization {
            Some(value) => call.authorization(value.clone()),
            None => call,
        }
    }
}

/// Returns true if another endpoint might serve the request. That includes the responses of a
/// server that is not a coordinator at all.
fn is_endpoint_failure(error: &Error) -> bool {
    let status = error.status.map_or(0, |status| status.as_u16());
    let is_foreign = error.etcd_code().is_none() && matches!(status, 404 | 405 | 501);
    error.is_transient()
        || is_foreign
        || status == 500
        || error.known_code() == Some(Code::BadGateway)
}
