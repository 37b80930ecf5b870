//! How much a route takes: by rate, and at once.
//!
//! The limits belong to the route: as long as it is not changed they live on, whatever else changes in
//! the table around it.

use std::net::IpAddr;
use std::time::Duration;

use api::gateway::{RateKey, RateLimitSpec, RoutePolicy};
use api::problem::Code;
use chassis::problem::Problem;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use resilience::adaptive::{self, AdaptiveHandle, Priority, Ticket};
use resilience::limit::{self, LimitHandle, Slot};
use resilience::rate::{Allowed, KeyedLimit, Quota};
use resilience::throttle::{self, ThrottleHandle};
use resilience::{Clock, SystemClock};

use crate::call::attribution::ClientCaused;
use crate::limits::shared_limits::Part;
use crate::message::grpc;
use crate::message::headers::text;

/// Clients of a route whose rates are counted apart; 128 KiB of memory. With more of them at a time some
/// share a limit.
const CLIENTS: usize = 4096;

/// Requests of a route that may wait for a place, and for how long.
const WAITING: usize = 100;
const WAIT: Duration = Duration::from_millis(50);

const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit");
const RATE_LIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
const PRIORITY: HeaderName = HeaderName::from_static("priority");

/// The limits of one route.
#[derive(Debug, Default)]
pub(crate) struct Guard {
    rate: Option<Rate>,
    throttle: Option<ThrottleHandle>,
    places: Option<LimitHandle>,
    adaptive: Option<AdaptiveHandle>,
}

#[derive(Debug)]
struct Rate {
    limit: KeyedLimit,
    by: By,
    /// Ours, if all gateways together take so many.
    part: Option<Part>,
    /// `RateLimit-Policy` of every answer.
    policy: HeaderValue,
}

#[derive(Debug)]
enum By {
    All,
    Client,
    Header(HeaderName),
}

/// A request that was let in, until the head of its answer.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    /// `RateLimit` and `RateLimit-Policy` of the answer.
    rate: Option<[HeaderValue; 2]>,
    throttle: ThrottleTicket,
    ticket: Option<Ticket>,
    #[expect(dead_code, reason = "held until the answer")]
    place: Option<Slot>,
}

/// A request that the throttle let through. It counts as accepted unless the upstream rejects it or
/// fails, so that cancelled requests and the gateway's own limits do not throttle other clients.
#[derive(Debug, Default)]
struct ThrottleTicket(Option<ThrottleHandle>);

impl ThrottleTicket {
    fn rejected(mut self) {
        self.0 = None;
    }
}

impl Drop for ThrottleTicket {
    fn drop(&mut self) {
        if let Some(throttle) = &self.0 {
            throttle.accepted();
        }
    }
}

impl Guard {
    pub(crate) fn new(policy: &RoutePolicy) -> Self {
        let places = policy.max_in_flight.map(|max| {
            let max_in_flight = max as usize;
            LimitHandle::new(limit::Config {
                max_in_flight,
                max_waiting: WAITING,
                wait_timeout: WAIT,
            })
        });
        let adaptive = || AdaptiveHandle::new(adaptive::Config::default(), SystemClock);
        let throttle = || ThrottleHandle::new(throttle::Config::default());
        Self {
            rate: policy.rate_limit.as_ref().map(Rate::new),
            throttle: policy.throttle.then(throttle),
            places,
            adaptive: policy.adaptive_limit.then(adaptive),
        }
    }

    /// What is ours of a limit that all gateways have together.
    pub(crate) fn part(&self) -> Option<&Part> {
        self.rate.as_ref()?.part.as_ref()
    }

    /// Lets a request in, or says when to come back.
    pub(crate) async fn admit(
        &self,
        headers: &HeaderMap,
        client: Option<IpAddr>,
    ) -> Result<Admission, Problem> {
        let take = |rate: &Rate| rate.take(headers, client);
        let rate = self.rate.as_ref().map(take).transpose()?;
        let busy = |error: &(dyn std::error::Error + 'static)| {
            Problem::from_error(Code::Overloaded, error).retry_after(Duration::from_secs(1))
        };
        let throttle = self.throttle.clone();
        throttle.as_ref().map_or(Ok(()), ThrottleHandle::try_send).map_err(|error| busy(&error))?;
        let throttle = ThrottleTicket(throttle);
        let ticket = match &self.adaptive {
            Some(limit) => {
                let ticket = limit.begin(priority(headers), WAITING, WAIT).await;
                Some(ticket.map_err(|error| busy(&error))?)
            }
            None => None,
        };
        let place = match &self.places {
            Some(places) => Some(places.acquire().await.map_err(|error| busy(&error))?),
            None => None,
        };
        Ok(Admission { rate, throttle, ticket, place })
    }
}

impl Rate {
    fn new(spec: &RateLimitSpec) -> Self {
        let burst = spec.burst.unwrap_or(spec.requests);
        let per = Duration::from_secs(spec.per_seconds.into());
        let part = spec.shared.then(|| Part::new(spec));
        let count = |count| if spec.shared { Part::grains(count) } else { count };
        let quota = Quota { permits: count(spec.requests), per, burst: count(burst) };
        let by = match &spec.by {
            RateKey::All => By::All,
            RateKey::Client => By::Client,
            // It was checked before it was stored.
            RateKey::Header(name) => name.parse().map_or(By::Client, By::Header),
        };
        let clients = if matches!(by, By::All) { 1 } else { CLIENTS };
        let limit = KeyedLimit::new(quota, clients, SystemClock.now());
        let policy = text(&format!("\"route\";q={};w={}", spec.requests, spec.per_seconds));
        Self { limit, by, part, policy }
    }

    fn take(
        &self,
        headers: &HeaderMap,
        client: Option<IpAddr>,
    ) -> Result<[HeaderValue; 2], Problem> {
        let now = SystemClock.now();
        let price = self.part.as_ref().map_or(1, Part::price);
        let taken = match &self.by {
            By::All => self.limit.try_take(&(), price, now),
            By::Client => self.limit.try_take(&client, price, now),
            By::Header(name) => {
                self.limit.try_take(&headers.get(name).map(HeaderValue::as_bytes), price, now)
            }
        };
        match taken {
            Ok(Allowed { remaining, full_after }) => {
                Ok([rate_limit(remaining / price, full_after), self.policy.clone()])
            }
            Err(limited) => Err(Problem::from_error(Code::RateLimited, &limited)
                .retry_after(limited.retry_after)
                .with_header(RATE_LIMIT, shown(0, limited.retry_after))
                .with_header(RATE_LIMIT_POLICY, self.policy.to_str().unwrap_or_default())),
        }
    }
}

impl Admission {
    /// The answer is there: tells the client what it has left, and the limits how long it took.
    pub(crate) fn answered<B>(self, response: &mut Response<B>) {
        let is_client_caused = response.extensions().get::<ClientCaused>().is_some();
        if self.throttle.0.is_some() && !is_client_caused && !is_accepted(response) {
            self.throttle.rejected();
        }
        let headers = response.headers_mut();
        if let Some([rate, policy]) = self.rate {
            headers.insert(RATE_LIMIT, rate);
            headers.insert(RATE_LIMIT_POLICY, policy);
        }
        if let Some(ticket) = self.ticket.filter(|_| !is_client_caused) {
            ticket.done();
        }
    }

    /// Ends a request that got no response because the upstream failed.
    pub(crate) fn upstream_failed(self) {
        self.throttle.rejected();
    }
}

/// Whether the service took a request, whatever came of it.
fn is_accepted<B>(response: &Response<B>) -> bool {
    let refused = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE];
    !refused.contains(&response.status()) && !grpc::is_refusal(response.headers())
}

/// As draft-ietf-httpapi-ratelimit-headers writes it: what is left, and the seconds until all is.
fn shown(remaining: u32, reset: Duration) -> String {
    format!("\"route\";r={remaining};t={}", reset.as_secs_f64().ceil())
}

fn rate_limit(remaining: u32, reset: Duration) -> HeaderValue {
    text(&shown(remaining, reset))
}

/// RFC 9218: `u=0` to `u=7`, 3 if it says nothing.
pub(crate) fn priority(headers: &HeaderMap) -> Priority {
    let said = headers.get(PRIORITY).and_then(|value| value.to_str().ok());
    let urgency = said.into_iter().flat_map(|said| said.split(',')).find_map(|part| {
        let digit = part.trim().strip_prefix("u=")?;
        digit.parse().ok().filter(|urgency| *urgency <= 7)
    });
    Priority::from_urgency(urgency.unwrap_or(3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard(policy: &str) -> Guard {
        Guard::new(&serde_json::from_str(policy).unwrap())
    }

    fn from(user: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(HeaderName::from_static("x-user"), HeaderValue::from_static(user))])
    }

    #[tokio::test]
    async fn everybody_has_a_rate_of_their_own() {
        let guard = guard(
            r#"{"rate_limit": {"requests": 2, "per_seconds": 60, "by": {"header": "x-user"}}}"#,
        );
        let mut answer = Response::new(());
        guard.admit(&from("ann"), None).await.unwrap().answered(&mut answer);
        assert_eq!(answer.headers()["ratelimit"], "\"route\";r=1;t=30");
        assert_eq!(answer.headers()["ratelimit-policy"], "\"route\";q=2;w=60");
        guard.admit(&from("ann"), None).await.unwrap();
        let refused = guard.admit(&from("ann"), None).await.unwrap_err();
        assert_eq!(refused.code(), Code::RateLimited);
        assert!(guard.admit(&from("bob"), None).await.is_ok());
    }

    #[tokio::test]
    async fn gateways_share_a_rate() {
        let guard = guard(
            r#"{"rate_limit": {"requests": 7, "per_seconds": 60, "by": "all", "shared": true}}"#,
        );
        let none = HeaderMap::new();
        let mut answer = Response::new(());
        guard.part().unwrap().set(1.0 / 3.0);
        guard.admit(&none, None).await.unwrap().answered(&mut answer);
        assert_eq!(answer.headers()["ratelimit"], "\"route\";r=1;t=26");
        assert!(guard.admit(&none, None).await.is_ok());
        assert!(guard.admit(&none, None).await.is_err());
        guard.part().unwrap().set(1.0);
        assert!(guard.admit(&none, None).await.is_ok(), "the others are gone");
    }

    #[tokio::test(start_paused = true)]
    async fn only_so_many_are_worked_on_at_once() {
        let guard = guard(r#"{"max_in_flight": 1}"#);
        let first = guard.admit(&HeaderMap::new(), None).await.unwrap();
        let refused = guard.admit(&HeaderMap::new(), None).await.unwrap_err();
        assert_eq!(refused.code(), Code::Overloaded);
        drop(first);
        assert!(guard.admit(&HeaderMap::new(), None).await.is_ok());
    }

    #[tokio::test]
    async fn a_service_that_refuses_most_is_sent_less() {
        let guard = guard(r#"{"throttle": true}"#);
        let none = HeaderMap::new();
        let sent = async |status| {
            let mut sent = 0;
            for _ in 0..1_000 {
                match guard.admit(&none, None).await {
                    Ok(admission) => {
                        sent += 1;
                        let mut answer = Response::new(());
                        *answer.status_mut() = status;
                        admission.answered(&mut answer);
                    }
                    Err(refused) => assert_eq!(refused.code(), Code::Overloaded),
                }
            }
            sent
        };
        // An error is an answer, too.
        assert_eq!(sent(StatusCode::INTERNAL_SERVER_ERROR).await, 1_000);
        assert!(sent(StatusCode::SERVICE_UNAVAILABLE).await > 900, "half of all were accepted");
        let sent = sent(StatusCode::TOO_MANY_REQUESTS).await;
        assert!((500..950).contains(&sent), "{sent}");
    }

    #[tokio::test]
    async fn throttle_ignores_cancelled_requests_but_counts_upstream_failures() {
        let (cancelled, failed) = (guard(r#"{"throttle": true}"#), guard(r#"{"throttle": true}"#));
        let (none, mut sent) = (HeaderMap::new(), 0);
        for _ in 0..1_000 {
            drop(cancelled.admit(&none, None).await.unwrap());
            if let Ok(admission) = failed.admit(&none, None).await {
                admission.upstream_failed();
                sent += 1;
            }
        }
        assert!(sent < 200, "{sent}");
    }

    #[test]
    fn urgency_is_read_as_the_rfc_writes_it() {
        let priority = |said: &'static str| {
            priority(&HeaderMap::from_iter([(PRIORITY, HeaderValue::from_static(said))]))
        };
        assert_eq!(priority("u=1, i"), Priority::Critical);
        assert_eq!(priority("i,u=7"), Priority::Background);
        assert_eq!([priority("u=9"), priority("high")], [Priority::Normal; 2]);
    }
}
