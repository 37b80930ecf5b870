//! The errors of the operations on live subjects, and their problem codes.

use api::problem::Code;
use chassis::problem::Problem;
use messaging::live::InvalidSubject;

#[derive(Debug, thiserror::Error)]
pub enum SubscribeError {
    #[error("invalid pattern: {0}")]
    InvalidPattern(InvalidSubject),
    #[error("invalid name of a queue group: {0}")]
    InvalidGroup(InvalidSubject),
    #[error("{}", .0.details().detail)]
    Forbidden(Problem),
    #[error(
        "the live subscriptions of the cluster have reached `live.max_index_bytes`; end some of \
         them, or raise the limit"
    )]
    IndexFull,
}

#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    #[error("invalid subject: {0}")]
    InvalidSubject(InvalidSubject),
    #[error("invalid reply subject: {0}")]
    InvalidReply(InvalidSubject),
    #[error(
        "the headers and the payload have {size} bytes, but `broker.max_message_bytes` is {max}"
    )]
    TooLarge { size: usize, max: usize },
    /// The client may not publish to the subject.
    #[error("{}", .0.details().detail)]
    Forbidden(Problem),
    /// The client may not ask for replies on the reply subject.
    #[error("cannot use the reply subject: {}", .0.details().detail)]
    ReplyForbidden(Problem),
}

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Subscribe(#[from] SubscribeError),
    #[error("no responders: no subscription matches the subject")]
    NoResponders,
    #[error("no reply arrived in time; a responder may have received the request")]
    Timeout,
    #[error("the broker has no memory for the reply; a responder has received the request")]
    ReplyDropped,
}

/// The end of a subscription whose pending messages have exceeded their limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the subscriber reads too slowly: its pending messages exceeded `live.max_pending_bytes` or the \
     memory budget, and were dropped"
)]
pub struct SlowSubscriber;

impl SubscribeError {
    pub fn code(&self) -> Code {
        match self {
            Self::InvalidPattern(_) | Self::InvalidGroup(_) => Code::InvalidRequest,
            Self::Forbidden(problem) => problem.code(),
            Self::IndexFull => Code::LimitReached,
        }
    }
}

impl PublishError {
    pub fn code(&self) -> Code {
        match self {
            Self::InvalidSubject(_) | Self::InvalidReply(_) => Code::InvalidRequest,
            Self::TooLarge { .. } => Code::TooLarge,
            Self::Forbidden(problem) | Self::ReplyForbidden(problem) => problem.code(),
        }
    }
}

impl RequestError {
    pub fn code(&self) -> Code {
        match self {
            Self::Publish(error) => error.code(),
            Self::Subscribe(error) => error.code(),
            Self::NoResponders => Code::ServiceNotFound,
            Self::Timeout => Code::UpstreamTimeout,
            Self::ReplyDropped => Code::Indeterminate,
        }
    }
}

impl From<SubscribeError> for Problem {
    fn from(error: SubscribeError) -> Self {
        Self::new(error.code(), error)
    }
}

impl From<PublishError> for Problem {
    fn from(error: PublishError) -> Self {
        Self::new(error.code(), error)
    }
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        Self::new(error.code(), error)
    }
}
