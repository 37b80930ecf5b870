//! Reply codes, and the exceptions that close a channel or a connection.

use std::fmt;

/// The class and method numbers of a method. The default, with two zeros, names no method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct MethodId {
    /// The class, such as 60 for `basic`.
    pub class: u16,
    /// The method within the class, such as 40 for `basic.publish`.
    pub method: u16,
}

impl MethodId {
    /// Returns the id with these numbers.
    #[must_use]
    pub const fn new(class: u16, method: u16) -> Self {
        Self { class, method }
    }
}

/// The reply codes of the specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[repr(u16)]
pub enum ReplyCode {
    /// A normal close.
    Success = 200,
    /// The message is too large for now.
    ContentTooLarge = 311,
    /// A mandatory message matches no queue.
    NoRoute = 312,
    /// An immediate message has no consumer.
    NoConsumers = 313,
    /// The server closes the connection, and the client may reconnect.
    ConnectionForced = 320,
    /// The virtual host is malformed.
    InvalidPath = 402,
    /// The client lacks a permission, or the queue has an exclusive consumer.
    AccessRefused = 403,
    /// The queue or exchange does not exist.
    NotFound = 404,
    /// The queue is exclusive to another connection.
    ResourceLocked = 405,
    /// The arguments are invalid, or conflict with the existing state.
    PreconditionFailed = 406,
    /// A frame cannot be decoded.
    FrameError = 501,
    /// A field has an illegal value.
    SyntaxError = 502,
    /// The method is invalid in this state.
    CommandInvalid = 503,
    /// The channel is not open, or is already open.
    ChannelError = 504,
    /// A content frame is missing or out of sequence.
    UnexpectedFrame = 505,
    /// The server has reached a limit.
    ResourceError = 506,
    /// The server prohibits the operation.
    NotAllowed = 530,
    /// The server does not implement the operation.
    NotImplemented = 540,
    /// The server failed.
    InternalError = 541,
}

impl ReplyCode {
    /// Returns the number on the wire.
    #[must_use]
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// Returns the name with which a reply text starts.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Success => "REPLY_SUCCESS",
            Self::ContentTooLarge => "CONTENT_TOO_LARGE",
            Self::NoRoute => "NO_ROUTE",
            Self::NoConsumers => "NO_CONSUMERS",
            Self::ConnectionForced => "CONNECTION_FORCED",
            Self::InvalidPath => "INVALID_PATH",
            Self::AccessRefused => "ACCESS_REFUSED",
            Self::NotFound => "NOT_FOUND",
            Self::ResourceLocked => "RESOURCE_LOCKED",
            Self::PreconditionFailed => "PRECONDITION_FAILED",
            Self::FrameError => "FRAME_ERROR",
            Self::SyntaxError => "SYNTAX_ERROR",
            Self::CommandInvalid => "COMMAND_INVALID",
            Self::ChannelError => "CHANNEL_ERROR",
            Self::UnexpectedFrame => "UNEXPECTED_FRAME",
            Self::ResourceError => "RESOURCE_ERROR",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::NotImplemented => "NOT_IMPLEMENTED",
            Self::InternalError => "INTERNAL_ERROR",
        }
    }

    /// Returns true for a hard error, which closes the connection. A soft error closes one channel.
    #[must_use]
    pub const fn closes_connection(self) -> bool {
        matches!(self, Self::ConnectionForced | Self::InvalidPath) || self.number() >= 500
    }
}

/// An error that closes a channel or a connection. It displays as its reply text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exception {
    /// The reply code.
    pub code: ReplyCode,
    /// The reply text without the name of the code.
    pub detail: String,
    /// The method that failed. Spring AMQP depends on it to recognize an error.
    pub method: MethodId,
}

impl Exception {
    /// Returns an exception that names no method.
    pub fn new(code: ReplyCode, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into(), method: MethodId::default() }
    }

    /// Names the method that failed.
    #[must_use]
    pub fn in_method(self, method: MethodId) -> Self {
        Self { method, ..self }
    }
}

impl fmt::Display for Exception {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} - {}", self.code.name(), self.detail)
    }
}

impl std::error::Error for Exception {}
