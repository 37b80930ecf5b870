//! Classifies the result of a webhook request.

use std::time::Duration;

use client::webhook::{CallError, WebhookResponse};

/// Delay after a 429 response without `Retry-After`.
const THROTTLE_DELAY: Duration = Duration::from_secs(1);

/// The class of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// 2xx.
    Delivered,
    /// 3xx and most 4xx: a working endpoint rejected the message.
    Rejected,
    /// 500 and the other 5xx that the application itself returns.
    ServerError,
    /// 502, 504, a timeout or a reset, which the message or an outage may have caused.
    NoResult,
    /// 429 or 503: like [`Self::NoResult`], but a rate limiter also returns these.
    Overloaded,
    /// No connection was established, so the message was not sent.
    Unreachable,
    /// 410 or a forbidden address: the subscription must be paused.
    Stop,
}

/// The classified result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) class: Class,
    /// Description of the failure. Empty for a delivered message.
    pub(super) reason: String,
    /// The delay that the endpoint requested.
    pub(super) retry_after: Option<Duration>,
}

pub(super) fn classify(result: &Result<WebhookResponse, CallError>) -> Outcome {
    match result {
        Ok(response) => classify_response(response),
        Err(error) => {
            let (class, hint) = match error {
                CallError::NotReached { .. } => (Class::Unreachable, ""),
                CallError::Untrusted { .. } => {
                    (Class::Unreachable, "; see broker.webhooks.ca_file")
                }
                CallError::HungUp | CallError::TimedOut(_) => (Class::NoResult, ""),
                CallError::Forbidden(_) => (Class::Stop, "; see broker.webhooks.allow_private"),
            };
            Outcome { class, reason: format!("{error}{hint}"), retry_after: None }
        }
    }
}

fn classify_response(response: &WebhookResponse) -> Outcome {
    let WebhookResponse { status, retry_after, .. } = *response;
    let (class, hint, retry_after) = match status {
        200..=299 => {
            return Outcome { class: Class::Delivered, reason: String::new(), retry_after: None };
        }
        300..=399 => (Class::Rejected, "; redirects are not followed", retry_after),
        410 => (Class::Stop, " Gone", None),
        429 => (Class::Overloaded, "", retry_after.or(Some(THROTTLE_DELAY))),
        503 => (Class::Overloaded, "", retry_after),
        502 | 504 => (Class::NoResult, "", retry_after),
        500.. => (Class::ServerError, "", retry_after),
        _ => (Class::Rejected, "", retry_after),
    };
    Outcome { class, reason: format!("the endpoint returned {status}{hint}"), retry_after }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, retry_after: Option<u64>) -> Outcome {
        let retry_after = retry_after.map(Duration::from_secs);
        classify(&Ok(WebhookResponse { status, retry_after, body: bytes::Bytes::new() }))
    }

    #[test]
    fn status_selects_class_and_delay() {
        for (status, class, delay) in [
            (204, Class::Delivered, None),
            (302, Class::Rejected, Some(7)),
            (400, Class::Rejected, Some(7)),
            (410, Class::Stop, None),
            (429, Class::Overloaded, Some(7)),
            (500, Class::ServerError, Some(7)),
            (502, Class::NoResult, Some(7)),
            (503, Class::Overloaded, Some(7)),
            (504, Class::NoResult, Some(7)),
        ] {
            let outcome = response(status, Some(7));
            let seconds = outcome.retry_after.map(|delay| delay.as_secs());
            assert_eq!((outcome.class, seconds), (class, delay), "{status}");
        }
        assert_eq!(response(429, None).retry_after, Some(THROTTLE_DELAY));
    }

    #[test]
    fn connection_errors_are_distinguished_from_lost_responses() {
        let host = "h".to_owned();
        let reason = "UnknownIssuer".to_owned();
        let error = CallError::NotReached { host: host.clone(), reason: reason.clone() };
        assert_eq!(classify(&Err(error)).class, Class::Unreachable);
        let untrusted = classify(&Err(CallError::Untrusted { host, reason }));
        assert_eq!(untrusted.class, Class::Unreachable);
        assert!(untrusted.reason.contains("ca_file"));
        assert_eq!(classify(&Err(CallError::HungUp)).class, Class::NoResult);
        assert_eq!(classify(&Err(CallError::TimedOut(Duration::ZERO))).class, Class::NoResult);
    }
}
