//! Executes one delivery of an asynchronous call, and stores its result or postpones it.
//!
//! | Attempt | Next step |
//! | --- | --- |
//! | Not executed, or unknown and idempotent | The call returns to its queue with a backoff, until it expires. |
//! | Unknown, and the service gets a key | This task retries it for [`RESOLVE_TIMEOUT`]. |
//! | Any other | Its outcome is the result. |
//!
//! A queue records nothing about an attempt. A write with an unknown outcome therefore stays with its
//! task, which keeps its retries within the lifetime of its key and limits their number.

use std::convert::Infallible;
use std::time::Duration;

use api::broker::Delivery;
use api::gateway::{RpcId, RpcRequest};
use api::headers::IDEMPOTENCY_KEY;
use api::problem::Code;
use chassis::clock::Clock;
use chassis::problem::Problem;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use resilience::system_random;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::{Instant, sleep};

use super::broker::{ACK_DEADLINE_SECONDS, Attributes, Message};
use super::credentials::Unverified;
use super::worker::RETRY_DELAY;
use super::{AsyncCalls, CALLS, FINGERPRINT, OWNER, RESULTS, StoredCall, TTL_SECONDS};
use crate::rpc::progress::{Progress, Repeatability};
use crate::rpc::{Caller, Reply};
use crate::upstream::exposure::Audience;

/// The age at which a call expires.
const TTL: Duration = Duration::from_secs(TTL_SECONDS);
/// The limits of the delay between attempts.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The longest `Retry-After` that is honored.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);
/// Time for which a write with an unknown outcome is retried. With the longest timeout of a method before
/// and after it, this is within the 5 minutes for which Quartet's services keep a key.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of attempts with an unknown outcome after which an application gets no further one.
const MAX_UNKNOWN_ATTEMPTS: u32 = 3;
/// Time for which an extension is retried. It ends before the ack deadline.
const EXTEND_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between extensions of a running call's ack deadline. It is well below the deadline.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);
/// Deliveries before a call that cannot be verified fails. Another gateway may be able to run it.
const UNVERIFIED_DELIVERIES: u32 = 30;
/// Delay between those deliveries.
const UNVERIFIED_DELAY: Duration = Duration::from_millis(500);
const UNVERIFIED: &str = "the gateway cannot verify the caller of this call, because an older \
    gateway or one with another service token stored it; check whether it took effect, then submit \
    it with a new Idempotency-Key";
const UNREADABLE: &str = "the gateway cannot read this call, which a newer gateway may have stored; \
    check whether it took effect, then submit it with a new Idempotency-Key";
const RESULT_TOO_LARGE: &str = "the call has run, but its result was discarded because it exceeds \
    the broker's max_message_bytes; call the method synchronously";

/// The result of one delivery.
enum Step {
    /// The call ends with this reply.
    Complete(Box<Reply>),
    /// The call returns to its queue for this time.
    Postpone(Duration),
}

/// One delivery of a call to this gateway.
struct Execution<'a> {
    calls: &'a AsyncCalls,
    delivery: &'a Delivery,
    clock: &'a Clock,
    attributes: Attributes<'a>,
    received: Instant,
}

/// The field that every version of a stored call has.
#[derive(Deserialize)]
struct CallId {
    id: String,
}

impl AsyncCalls {
    /// Processes a delivery of the call queue, and settles it.
    pub(super) async fn execute(&self, delivery: &Delivery, clock: &Clock) -> Result<(), Problem> {
        let attribute = |name: &str| delivery.attributes.get(name).map(String::as_str);
        let attributes =
            Attributes { fingerprint: attribute(FINGERPRINT), owner: attribute(OWNER) };
        let execution =
            Execution { calls: self, delivery, clock, attributes, received: Instant::now() };
        // Concurrent, so that an extension that waits for the broker does not suspend the call.
        let postponed = tokio::select! {
            done = Box::pin(execution.process()) => done?,
            never = execution.extend_deadline() => match never {},
        };
        match postponed {
            Some(delay) => self.broker.release(&delivery.ack_id, delay).await,
            None => self.broker.settle(CALLS, "ack", &delivery.ack_id).await,
        }
    }
}

impl Execution<'_> {
    /// Returns the delay until the next delivery, or `None` once the result and its callback are stored.
    async fn process(&self) -> Result<Option<Duration>, Problem> {
        let data = self.delivery.data.as_ref().map_or("", |data| data.get());
        let Ok(mut stored) = serde_json::from_str::<StoredCall>(data) else {
            tracing::warn!(
                id = self.delivery.id,
                queue = CALLS,
                "dropped a message that is not a valid asynchronous call"
            );
            if let Ok(CallId { id }) = serde_json::from_str(data)
                && id.bytes().all(|byte| byte.is_ascii_hexdigit())
            {
                self.store_result(&id, &self.error(None, Code::Internal, UNREADABLE)).await?;
            }
            return Ok(None);
        };
        let result = match self.earlier_result(&stored.id).await? {
            Some(result) => result,
            None => match self.attempt(&mut stored).await {
                Step::Postpone(delay) => return Ok(Some(delay)),
                Step::Complete(reply) => self.store_result(&stored.id, &reply).await?,
            },
        };
        self.store_callback(&stored, result).await?;
        Ok(None)
    }

    async fn attempt(&self, stored: &mut StoredCall) -> Step {
        let vault = &self.calls.vault;
        let authorization = match vault.open(stored, self.attributes.owner) {
            Ok(authorization) => authorization,
            Err(Unverified) => return self.unverified(stored),
        };
        if self.age() >= TTL {
            return self.expired(stored, None);
        }
        let audience = if stored.is_public { Audience::Public } else { Audience::Trusted };
        let runner = self.calls.for_audience(audience);
        let headers = headers(&stored.key, authorization);
        let reply = runner.run(&stored.call, &headers, self.clock).await;
        let reply = match reply.progress {
            Progress::NotExecuted | Progress::Unknown(Repeatability::Idempotent) => {
                return self.postpone(stored, &reply);
            }
            Progress::Unknown(Repeatability::Deduplicated | Repeatability::AtLeastOnce) => {
                runner.resolve(&stored.call, &headers, self.clock).await.unwrap_or(reply)
            }
            Progress::Finished | Progress::Invalid | Progress::Unknown(Repeatability::Never) => {
                reply
            }
        };
        Step::Complete(Box::new(reply))
    }

    /// Schedules the retry of a failed attempt, unless the call would expire first.
    fn postpone(&self, stored: &StoredCall, failed: &Reply) -> Step {
        let age = self.age();
        let delay = backoff(age, failed.retry_after.as_ref());
        let cause = failed.envelope.error.as_deref();
        if age + delay >= TTL {
            return self.expired(stored, cause);
        }
        // Logarithmic, so that a long outage stays visible without flooding the log.
        if self.delivery.delivery.is_power_of_two() {
            let code = failed.envelope.code.as_deref();
            tracing::info!(id = stored.id, code, "asynchronous call failed; it will be retried");
        }
        Step::Postpone(delay)
    }

    fn expired(&self, stored: &StoredCall, last_error: Option<&str>) -> Step {
        tracing::warn!(id = stored.id, "asynchronous call expired");
        let (code, detail) = if self.delivery.delivery <= 1 && last_error.is_none() {
            let detail = "the call has not run, because no gateway received it within 1 hour; \
                submit it with a new Idempotency-Key";
            (Code::DeadlineExceeded, detail.to_owned())
        } else {
            let cause = last_error.map(|error| format!(" (last attempt: {error})"));
            let detail = format!(
                "the call did not complete within 1 hour{}; check whether it took effect, then \
                 submit it with a new Idempotency-Key",
                cause.unwrap_or_default()
            );
            (Code::Indeterminate, detail)
        };
        Step::Complete(Box::new(self.error(stored.call.id.clone(), code, &detail)))
    }

    /// Leaves a call to the other gateways for a while. One that was sealed with another service token
    /// waits until it expires, because a gateway with its key may be restarting.
    fn unverified(&self, stored: &StoredCall) -> Step {
        if self.calls.vault.lacks_key(stored) {
            if self.age() < TTL {
                return Step::Postpone(backoff(self.age(), None));
            }
        } else if self.delivery.delivery < UNVERIFIED_DELIVERIES {
            return Step::Postpone(UNVERIFIED_DELAY);
        }
        tracing::warn!(id = self.delivery.id, "rejected an asynchronous call: unknown origin");
        let reply = self.error(stored.call.id.clone(), Code::Unauthenticated, UNVERIFIED);
        Step::Complete(Box::new(reply))
    }

    fn error(&self, id: Option<RpcId>, code: Code, detail: &str) -> Reply {
        Reply::rejected(id, &Problem::new(code, detail), self.clock)
    }

    /// Returns the time since the broker stored the call. Both timestamps are the broker's, so a wrong
    /// clock of the gateway expires nothing.
    fn age(&self) -> Duration {
        let parse = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok();
        let times = parse(&self.delivery.ack_deadline).zip(parse(&self.delivery.published_at));
        let until_deadline =
            times.and_then(|(deadline, stored)| Duration::try_from(deadline - stored).ok());
        let ack_deadline = Duration::from_secs(ACK_DEADLINE_SECONDS);
        until_deadline.unwrap_or_default().saturating_sub(ack_deadline) + self.received.elapsed()
    }

    /// Returns the result of an earlier delivery whose ack was lost.
    async fn earlier_result(&self, id: &str) -> Result<Option<Box<RawValue>>, Problem> {
        if self.delivery.delivery <= 1 {
            return Ok(None);
        }
        Ok(self.calls.broker.peek(RESULTS, id).await?.and_then(|result| result.data))
    }

    /// Stores the result of a call, and returns the one that clients read. An error takes the place of a
    /// result that is too large.
    async fn store_result(&self, id: &str, reply: &Reply) -> Result<Box<RawValue>, Problem> {
        let mut stored = self.send_result(id, reply).await;
        // The request's own ID can be what makes a result too large.
        for request_id in [reply.envelope.id.clone(), None] {
            if stored.as_ref().is_err_and(|problem| problem.code() == Code::TooLarge) {
                let error = self.error(request_id, Code::Indeterminate, RESULT_TOO_LARGE);
                stored = self.send_result(id, &error).await;
            }
        }
        stored
    }

    /// Returns the result of another execution if that was stored first. It outlasts an outage of the
    /// broker and a full queue, because the call would otherwise run again.
    async fn send_result(&self, id: &str, reply: &Reply) -> Result<Box<RawValue>, Problem> {
        let own = envelope(reply)?;
        let message =
            Message { id, attributes: self.attributes, body: own.get().to_owned().into() };
        let existing = retry_for(TTL, || self.calls.send_once(RESULTS, &message)).await?;
        Ok(existing.and_then(|found| found.message.data).unwrap_or(own))
    }

    /// Queues the callback of a call, if it has one.
    async fn store_callback(
        &self,
        stored: &StoredCall,
        result: Box<RawValue>,
    ) -> Result<(), Problem> {
        let Some(url) = &stored.call.callback else { return Ok(()) };
        let id = &stored.id;
        let secret = stored.secret.as_deref();
        match self.calls.store_callback(id, url, secret, result).await {
            Err(problem) if problem.code() == Code::TooLarge => (),
            done => return done,
        }
        let detail = format!("the result is too large for a callback; read it at /v1/rpc/{id}");
        let notice = envelope(&self.error(None, Code::Indeterminate, &detail))?;
        match self.calls.store_callback(id, url, secret, notice).await {
            Err(problem) if problem.code() == Code::TooLarge => {
                tracing::warn!(id, "dropped a callback whose URL is too long for the broker");
                Ok(())
            }
            done => done,
        }
    }

    async fn extend_deadline(&self) -> Infallible {
        loop {
            sleep(EXTEND_INTERVAL).await;
            let extend = || self.calls.broker.settle(CALLS, "extend", &self.delivery.ack_id);
            if let Err(problem) = retry_for(EXTEND_TIMEOUT, extend).await {
                let detail = problem.details().detail.clone();
                tracing::debug!(detail, "cannot extend the ack deadline of an asynchronous call");
            }
        }
    }
}

impl AsyncCalls {
    /// Calls the method. An operation of a Quartet service that cannot deduplicate, such as the deletion of
    /// a prefix, rejects the idempotency key without running. It is then called without the key.
    async fn run(&self, call: &RpcRequest, headers: &HeaderMap, clock: &Clock) -> Reply {
        let reply = self.call_method(call, headers.clone(), clock).await;
        if !rejects_key(&reply) {
            return reply;
        }
        let mut headers = headers.clone();
        headers.remove(IDEMPOTENCY_KEY);
        self.call_method(call, headers, clock).await
    }

    async fn call_method(&self, call: &RpcRequest, headers: HeaderMap, clock: &Clock) -> Reply {
        let call = RpcRequest {
            id: call.id.clone(),
            method: call.method.clone(),
            data: call.data.clone(),
            callback: None,
            callback_secret: None,
        };
        let caller = Caller { headers, deadline: None, is_queued: true };
        Box::pin(self.rpc.call(call, caller, clock)).await
    }

    /// Retries a write whose outcome is unknown. Returns `None` if it stays unknown.
    async fn resolve(
        &self,
        call: &RpcRequest,
        headers: &HeaderMap,
        clock: &Clock,
    ) -> Option<Reply> {
        let started = Instant::now();
        let mut unknown_attempts = 1;
        while unknown_attempts < MAX_UNKNOWN_ATTEMPTS {
            sleep(backoff(started.elapsed(), None)).await;
            if started.elapsed() >= RESOLVE_TIMEOUT {
                break;
            }
            let reply = self.run(call, headers, clock).await;
            match reply.progress {
                Progress::Finished => return Some(reply),
                Progress::NotExecuted
                | Progress::Unknown(Repeatability::Idempotent | Repeatability::Deduplicated) => (),
                Progress::Unknown(Repeatability::AtLeastOnce) => unknown_attempts += 1,
                Progress::Invalid | Progress::Unknown(Repeatability::Never) => break,
            }
        }
        None
    }
}

/// Returns the delay before the next attempt: about a quarter of the time that the call has waited.
fn backoff(waited: Duration, retry_after: Option<&HeaderValue>) -> Duration {
    let ceiling = (waited / 4).clamp(MIN_BACKOFF, MAX_BACKOFF);
    let jittered = ceiling * (50 + (system_random() % 51) as u32) / 100;
    let seconds = retry_after.and_then(|value| value.to_str().ok()?.parse().ok());
    jittered.max(Duration::from_secs(seconds.unwrap_or(0)).min(MAX_RETRY_AFTER))
}

/// Retries an idempotent broker request while the broker is unavailable or full.
async fn retry_for<T, F: Future<Output = Result<T, Problem>>>(
    limit: Duration,
    request: impl Fn() -> F,
) -> Result<T, Problem> {
    let deadline = Instant::now() + limit;
    let is_transient = |problem: &Problem| matches!(problem.details().status, 429 | 500..);
    loop {
        match request().await {
            Err(problem) if is_transient(&problem) && Instant::now() < deadline => (),
            result => return result,
        }
        sleep(RETRY_DELAY).await;
    }
}

fn envelope(reply: &Reply) -> Result<Box<RawValue>, Problem> {
    to_raw_value(&reply.envelope).map_err(|error| Problem::internal(&error))
}

/// Returns the headers with which a call is executed.
fn headers(key: &str, authorization: Option<HeaderValue>) -> HeaderMap {
    let key = HeaderValue::from_bytes(key.as_bytes()).ok();
    let key = key.map(|key| (HeaderName::from_static(IDEMPOTENCY_KEY), key));
    key.into_iter().chain(authorization.map(|value| (AUTHORIZATION, value))).collect()
}

/// Returns true for the problem with which a Quartet service rejects an unsupported key.
fn rejects_key(reply: &Reply) -> bool {
    if reply.status != StatusCode::BAD_REQUEST {
        return false;
    }
    let Some(body) = &reply.envelope.data else { return false };
    let Ok(problem) = serde_json::from_str::<Value>(body.get()) else { return false };
    let detail = problem["detail"].as_str().unwrap_or_default();
    problem["options"] == serde_json::json!([IDEMPOTENCY_KEY])
        || detail.contains("does not support the idempotency-key header")
}
