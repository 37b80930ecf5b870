//! What an answer means: for the message, and for the endpoint.

use std::time::Duration;

use client::webhook::{Answered, CallError};
use resilience::breaker;

/// What becomes of the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Judgement {
    /// It has arrived.
    Delivered,
    /// It failed; that counts.
    Failed {
        /// For the dead letter.
        reason: String,
    },
    /// The endpoint is not there or has no time, whatever the message: that does not count.
    Away {
        /// For people.
        reason: String,
    },
    /// Nothing goes there any more, until somebody says so.
    Stop {
        /// For people.
        reason: String,
    },
}

impl Judgement {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Delivered => "delivered",
            Self::Failed { .. } => "failed",
            Self::Away { .. } => "away",
            Self::Stop { .. } => "stopped",
        }
    }

    /// Why the message has not arrived. None: it has.
    pub(super) fn reason(&self) -> Option<&str> {
        match self {
            Self::Delivered => None,
            Self::Failed { reason } | Self::Away { reason } | Self::Stop { reason } => Some(reason),
        }
    }
}

/// What the answer says of the message, of the endpoint, and how long the endpoint asks to be left
/// alone.
pub(super) fn judge(
    result: &Result<Answered, CallError>,
) -> (Judgement, breaker::Outcome, Option<Duration>) {
    use breaker::Outcome::{Cancelled, Failure, Success};
    /// For who has too much to do and does not say for how long.
    const PAUSE: Duration = Duration::from_secs(1);
    let failed = |reason: String| Judgement::Failed { reason };
    let away = |reason: String| Judgement::Away { reason };
    let answered = match result {
        Ok(answered) => answered,
        Err(error @ CallError::NotReached { .. }) => {
            return (away(error.to_string()), Failure, None);
        }
        Err(error @ CallError::Untrusted { .. }) => {
            let reason = format!("{error}; see broker.webhooks.ca_file");
            return (away(reason), Failure, None);
        }
        Err(error @ (CallError::HungUp | CallError::TimedOut(_))) => {
            return (failed(error.to_string()), Failure, None);
        }
        Err(error @ CallError::Forbidden(_)) => {
            let reason = format!("{error}; see broker.webhooks.allow_private");
            return (Judgement::Stop { reason }, Cancelled, None);
        }
    };
    let wait = answered.retry_after;
    let status = answered.status;
    let said = format!("the endpoint returned {status}");
    match status {
        200..=299 => (Judgement::Delivered, Success, None),
        410 => {
            let reason = "the endpoint returned 410 Gone".to_owned();
            (Judgement::Stop { reason }, Cancelled, None)
        }
        // Who says for how long is well; who does not is left alone ever longer.
        429 if wait.is_some() => (away(said), Cancelled, wait),
        429 => (away(said), Failure, Some(PAUSE)),
        502..=504 => (away(said), Failure, wait),
        500.. => (failed(said), Failure, wait),
        300..=399 => (failed(format!("{said}; redirects are not followed")), Success, wait),
        _ => (failed(said), Success, wait),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(status: u16, retry_after: Option<u64>) -> Result<Answered, CallError> {
        let retry_after = retry_after.map(Duration::from_secs);
        Ok(Answered { status, retry_after, body: Default::default() })
    }

    #[track_caller]
    fn check(status: u16, name: &str, outcome: breaker::Outcome, wait: Option<u64>) {
        let (judgement, said, waits) = judge(&answered(status, Some(7)));
        assert_eq!((judgement.name(), said), (name, outcome), "{status}");
        assert_eq!(waits.map(|wait| wait.as_secs()), wait, "{status}");
    }

    #[test]
    fn only_a_success_delivers_and_only_what_the_message_may_have_caused_counts() {
        use breaker::Outcome::{Cancelled, Failure, Success};
        check(204, "delivered", Success, None);
        check(302, "failed", Success, Some(7));
        check(400, "failed", Success, Some(7));
        check(410, "stopped", Cancelled, None);
        check(429, "away", Cancelled, Some(7));
        check(500, "failed", Failure, Some(7));
        check(503, "away", Failure, Some(7));
        check(504, "away", Failure, Some(7));
        let (_, outcome, wait) = judge(&answered(429, None));
        assert!(outcome == Failure && wait.is_some());
    }

    #[test]
    fn who_cannot_be_reached_costs_no_delivery_and_who_hangs_up_does() {
        let (host, reason) = ("h".to_owned(), "UnknownIssuer".to_owned());
        let away = CallError::NotReached { host: host.clone(), reason: reason.clone() };
        assert_eq!(judge(&Err(away)).0.name(), "away");
        let (judgement, ..) = judge(&Err(CallError::Untrusted { host, reason }));
        assert_eq!(judgement.name(), "away");
        assert!(judgement.reason().unwrap().contains("ca_file"));
        assert_eq!(judge(&Err(CallError::HungUp)).0.name(), "failed");
        assert_eq!(judge(&Err(CallError::TimedOut(Duration::ZERO))).0.name(), "failed");
    }
}
