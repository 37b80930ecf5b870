//! Sends a large claims header to every endpoint that accepts it.
//!
//! HTTP/1.1 servers do not announce their limit on headers. The gateway therefore sends the header, and
//! resends the request without it if the endpoint rejects its size. Both belong to one attempt.
//!
//! A body may exceed the replay buffer. Until the endpoint has accepted headers of the same size, the body
//! therefore waits for `100 Continue` (RFC 9110 §10.1.1) or a timeout.

use std::error::Error as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::Protocol;
use h2::Reason;
use http::header::EXPECT;
use http::request::Parts;
use http::{HeaderValue, Request, StatusCode, Version};
use resilience::retry::{BodyState, Repeat};
use resilience::{Clock as _, SystemClock};

use super::Call;
use super::attempt::{AttemptError, SendResult};
use crate::message::claims::{CLAIMS, SizeRejection};
use crate::message::request_body::{BodyGate, OutboundBody};
use crate::upstream::Pick;

/// Maximum delay of a body for an HTTP/1 server that ignores `Expect`.
const HTTP1_BODY_DELAY: Duration = Duration::from_secs(1);
/// Delay of a body over HTTP/2, where hyper does not report `100 Continue`.
const HTTP2_BODY_DELAY: Duration = Duration::from_millis(200);

/// The form in which a request is sent.
pub(super) enum RequestForm {
    Unchanged,
    DelayedBody(Arc<BodyGate>),
    WithoutClaims,
}

impl RequestForm {
    pub(super) fn apply(&self, request: &mut Request<OutboundBody>) {
        match self {
            Self::Unchanged => (),
            Self::WithoutClaims => {
                telemetry::trace::annotate_request("quartet.auth.claims_omitted", true);
                request.headers_mut().remove(CLAIMS);
            }
            Self::DelayedBody(gate) => {
                request.body_mut().wait_for(Arc::clone(gate));
                if request.version() == Version::HTTP_11 {
                    request.headers_mut().insert(EXPECT, HeaderValue::from_static("100-continue"));
                    let gate = Arc::clone(gate);
                    hyper::ext::on_informational(request, move |response| {
                        if response.status() == StatusCode::CONTINUE {
                            gate.open();
                        }
                    });
                }
            }
        }
    }
}

/// Opens a gate when it is dropped, so that the task of a rejected HTTP/2 stream ends.
struct GateGuard(Arc<BodyGate>);

impl Drop for GateGuard {
    fn drop(&mut self) {
        self.0.open();
    }
}

/// Calls `send` for the request with `claims`, and for the request without them if that is necessary.
pub(super) async fn send_with_fallback<F: Future<Output = SendResult>>(
    call: &Call,
    pick: &Pick,
    claims: &HeaderValue,
    send: impl Fn(RequestForm) -> F,
) -> SendResult {
    let capacity = &pick.endpoint.value.header_capacity;
    let bytes = head_bytes(&call.head);
    if capacity.has_rejected(claims, bytes, SystemClock.now()) {
        return send(RequestForm::WithoutClaims).await;
    }
    let is_new_size = !capacity.has_accepted(bytes);
    let gate = &Arc::new(BodyGate::default());
    let is_http2 = pick.endpoint.key.protocol == Protocol::Http2;
    let _guard = is_http2.then(|| GateGuard(Arc::clone(gate)));
    let first = if is_new_size && !call.body.is_empty() {
        let sending = send(RequestForm::DelayedBody(Arc::clone(gate)));
        open_after(body_delay(call, pick), gate, sending).await
    } else {
        send(RequestForm::Unchanged).await
    };
    let Some(rejection) = size_rejection(&first) else {
        if first.is_ok() {
            capacity.record_acceptance(bytes, SystemClock.now());
        }
        gate.open();
        return first;
    };
    capacity.expire_acceptance(SystemClock.now());
    let is_complete = call.body.is_empty() || !is_new_size || gate.is_open();
    let is_unrepeatable = is_complete && call.plan.repeat != Repeat::Safe;
    match rejection {
        SizeRejection::Certain => {
            capacity.record_rejection(claims, bytes, SystemClock.now());
            if call.body.state() == BodyState::Truncated {
                return first;
            }
            drop(first);
            return send(RequestForm::WithoutClaims).await;
        }
        // Unlike a status, a reset does not show that a complete request had no effect. The client must
        // decide on the retry, which then has no claims.
        SizeRejection::Possible if first.is_err() && is_unrepeatable => {
            capacity.record_rejection(claims, bytes, SystemClock.now());
            return first;
        }
        // The application may have processed a request whose body it has received.
        SizeRejection::Possible if !is_new_size || gate.is_open() => return first,
        SizeRejection::Possible => (),
    }
    let (response, connection) = send(RequestForm::WithoutClaims).await?;
    if rejection.is_confirmed_by(response.status()) {
        capacity.record_rejection(claims, bytes, SystemClock.now());
    } else if first.is_ok() && (call.head.method.is_safe() || response.status().is_client_error()) {
        // The first response must not hide a write whose outcome is unknown.
        return first;
    }
    Ok((response, connection))
}

/// Awaits `sending`, and opens `gate` if that takes longer than `delay`.
async fn open_after<F: Future>(delay: Duration, gate: &BodyGate, sending: F) -> F::Output {
    let mut sending = pin!(sending);
    if let Ok(result) = tokio::time::timeout(delay, sending.as_mut()).await {
        return result;
    }
    gate.open();
    sending.await
}

/// Returns the delay of a body, which leaves the endpoint most of the attempt's time.
fn body_delay(call: &Call, pick: &Pick) -> Duration {
    let now = SystemClock.now();
    let deadline = call.plan.timeouts.attempt_deadline(now, &call.body.upload());
    let delay = match pick.endpoint.key.protocol {
        Protocol::Http1 => HTTP1_BODY_DELAY,
        Protocol::Http2 => HTTP2_BODY_DELAY,
    };
    delay.min(deadline.remaining(now).unwrap_or_default() / 4)
}

fn size_rejection(result: &SendResult) -> Option<SizeRejection> {
    let error = match result {
        Ok((response, _)) => return SizeRejection::of(response),
        Err(AttemptError::Lost { source, .. }) => source.source()?.downcast_ref::<h2::Error>()?,
        Err(_) => return None,
    };
    // RFC 9113 §10.5.1 suggests 431, but some servers reset the stream or close the connection.
    let is_size_error = matches!(
        error.reason()?,
        Reason::ENHANCE_YOUR_CALM | Reason::FRAME_SIZE_ERROR | Reason::COMPRESSION_ERROR
    );
    (error.is_remote() && is_size_error).then_some(SizeRejection::Possible)
}

/// Returns the size of the target and the headers, without those that each attempt adds.
fn head_bytes(head: &Parts) -> usize {
    let target = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    let lines = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
    target + lines.sum::<usize>()
}
