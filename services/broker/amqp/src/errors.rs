//! Maps the errors of the core to AMQP's exceptions.

use std::fmt::Display;
use std::time::Duration;

use amqp::{Exception, ReplyCode};
use api::problem::Code;
use broker_core::retry::{Backoff, Failure, Limit, Retry};
use chassis::problem::Problem;
use tokio::time::Instant;

/// The time for which a method is retried while its Raft group has no leader.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const BACKOFF: Backoff = Backoff::constant_ms(100);

pub(crate) fn precondition_failed(detail: impl Display) -> Exception {
    Exception::new(ReplyCode::PreconditionFailed, detail.to_string())
}

pub(crate) fn access_refused(detail: impl Display) -> Exception {
    Exception::new(ReplyCode::AccessRefused, detail.to_string())
}

/// Returns the error that makes a client reconnect.
pub(crate) fn forced(detail: &str) -> Exception {
    Exception::new(ReplyCode::ConnectionForced, detail)
}

pub(crate) fn not_implemented(detail: &str) -> Exception {
    Exception::new(ReplyCode::NotImplemented, detail)
}

/// Returns the reply code for a problem. A temporary failure closes the connection, because clients
/// recover from that by themselves, and not from a closed channel.
pub(crate) fn reply_code(code: Code) -> ReplyCode {
    match code {
        Code::Forbidden => ReplyCode::AccessRefused,
        Code::QueueNotFound | Code::TopicNotFound | Code::NotFound => ReplyCode::NotFound,
        Code::NoLeader
        | Code::Unavailable
        | Code::Overloaded
        | Code::Indeterminate
        | Code::Internal => ReplyCode::InternalError,
        _ => ReplyCode::PreconditionFailed,
    }
}

pub(crate) fn exception(error: impl Into<Problem>) -> Exception {
    let problem = error.into();
    Exception::new(reply_code(problem.code()), &problem.details().detail)
}

/// Runs an idempotent operation, and retries a temporary failure. AMQP has no error that makes a
/// client retry a method.
pub(crate) async fn with_retries<T, F>(attempt: impl FnMut() -> F) -> Result<T, Exception>
where
    F: Future<Output = Result<T, Exception>>,
{
    let retry = Retry::new(BACKOFF, Limit::Deadline(Instant::now() + RETRY_TIMEOUT));
    let classify =
        |error: &Exception| Failure::transient_if(error.code == ReplyCode::InternalError);
    retry.run(attempt, classify).await
}
