//! The reasons that a destination lacks a captured message.

use api::problem::Code;

use crate::error::MessageError;
use crate::exchanges::Outcome;
use crate::metrics::CaptureLoss;

/// A copy that is not stored, or whose outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) code: Code,
    pub(super) loss: CaptureLoss,
    pub(super) reason: String,
}

impl Failure {
    pub(super) fn rejected(code: Code, reason: impl Into<String>) -> Self {
        Self { code, loss: CaptureLoss::Rejected, reason: reason.into() }
    }

    pub(super) fn deleted() -> Self {
        Self::rejected(Code::NotFound, "it was deleted")
    }

    pub(super) fn overloaded() -> Self {
        let reason = "too many messages are waiting for it; retry later".to_owned();
        Self { code: Code::Overloaded, loss: CaptureLoss::Overloaded, reason }
    }

    /// Returns `None` if the copy is stored.
    pub(super) fn of(outcome: &Outcome) -> Option<Self> {
        match outcome {
            Outcome::Stored => None,
            Outcome::Overflowed(error) | Outcome::Rejected(error) => Some(Self::of_error(error)),
            Outcome::Unknown => {
                let reason = "its leader has not responded; to retry without a duplicate, give each \
                    message a Nats-Msg-Id header";
                let reason = reason.to_owned();
                Some(Self { code: Code::Indeterminate, loss: CaptureLoss::Unknown, reason })
            }
            Outcome::Unroutable | Outcome::NoExchange(_) | Outcome::Internal(_) => {
                Some(Self::deleted())
            }
        }
    }

    fn of_error(error: &MessageError) -> Self {
        let code = error.code();
        let loss = match code {
            Code::NoLeader | Code::Unavailable => CaptureLoss::Unavailable,
            Code::Overloaded => CaptureLoss::Overloaded,
            _ => CaptureLoss::Rejected,
        };
        Self { code, loss, reason: error.to_string() }
    }
}
