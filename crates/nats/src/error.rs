//! The errors that the server sends as `-ERR`.
//!
//! Clients compare the texts with those of nats-server. They keep the connection after a permissions
//! violation, and reconnect after a stale connection. After a text that they do not know, most close
//! the connection permanently.

use std::fmt::{self, Write as _};

/// An error for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServerError {
    /// The input does not start with an operation, or a payload does not have its declared size.
    UnknownOperation,
    /// The arguments of an operation are malformed.
    Parser,
    /// A control line exceeds [`MAX_CONTROL_LINE_BYTES`](crate::MAX_CONTROL_LINE_BYTES).
    MaxControlLine,
    /// A message exceeds `max_payload`.
    MaxPayload,
    /// The client has sent `HPUB` without the option `headers`.
    HeadersNotSupported,
    /// The option `protocol` has an unknown value.
    InvalidClientProtocol,
    /// The client has set the option `no_responders` without `headers`.
    NoRespondersRequiresHeaders,
    /// The token is invalid, or the client has sent an operation before it.
    AuthorizationViolation,
    /// The client has not sent `CONNECT` in time.
    AuthenticationTimeout,
    /// The token is no longer valid.
    AuthenticationRevoked,
    /// The client does not respond to `PING`.
    StaleConnection,
    /// The server accepts no further connection from this client.
    MaxConnections,
    /// The server accepts no further subscription.
    MaxSubscriptions,
    /// The pattern or the queue group of a subscription is invalid.
    InvalidSubject,
    /// The subject of a message is invalid.
    InvalidPublishSubject,
    /// The client may not publish to this subject.
    PublishDenied(Box<[u8]>),
    /// The client may not use this reply subject.
    ReplyDenied(Box<[u8]>),
    /// The client may not subscribe to this pattern.
    SubscriptionDenied {
        /// The pattern of the `SUB`.
        pattern: Box<[u8]>,
        /// Its queue group.
        group: Option<Box<[u8]>>,
    },
}

impl ServerError {
    /// Returns the `-ERR` line.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        format!("-ERR '{self}'\r\n").into_bytes()
    }

    /// Returns the kind of the error, for metrics and spans.
    #[must_use]
    pub const fn label(&self) -> &'static str {
        match self {
            Self::UnknownOperation | Self::Parser | Self::HeadersNotSupported => "parser",
            Self::MaxControlLine => "max_control_line",
            Self::MaxPayload => "max_payload",
            Self::InvalidClientProtocol | Self::NoRespondersRequiresHeaders => "connect_options",
            Self::AuthorizationViolation
            | Self::AuthenticationTimeout
            | Self::AuthenticationRevoked => "authorization",
            Self::StaleConnection => "stale_connection",
            Self::MaxConnections => "max_connections",
            Self::MaxSubscriptions => "max_subscriptions",
            Self::InvalidSubject | Self::InvalidPublishSubject => "invalid_subject",
            Self::PublishDenied(_) | Self::ReplyDenied(_) | Self::SubscriptionDenied { .. } => {
                "permissions"
            }
        }
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownOperation => "Unknown Protocol Operation",
            Self::Parser => "Parser Error",
            Self::MaxControlLine => "maximum control line exceeded",
            Self::MaxPayload => "Maximum Payload Violation",
            Self::HeadersNotSupported => "message headers not supported",
            Self::InvalidClientProtocol => "invalid client protocol",
            Self::NoRespondersRequiresHeaders => "no responders requires headers support",
            Self::AuthorizationViolation => "Authorization Violation",
            Self::AuthenticationTimeout => "Authentication Timeout",
            Self::AuthenticationRevoked => "User Authentication Revoked",
            Self::StaleConnection => "Stale Connection",
            Self::MaxConnections => "maximum connections exceeded",
            Self::MaxSubscriptions => "maximum subscriptions exceeded",
            Self::InvalidSubject => "Invalid Subject",
            Self::InvalidPublishSubject => "Invalid Publish Subject",
            Self::PublishDenied(subject) => {
                return write!(f, "Permissions Violation for Publish to {}", Quoted(subject));
            }
            Self::ReplyDenied(reply) => {
                let reply = Quoted(reply);
                return write!(f, "Permissions Violation for Publish with Reply of {reply}");
            }
            Self::SubscriptionDenied { pattern, group } => {
                write!(f, "Permissions Violation for Subscription to {}", Quoted(pattern))?;
                if let Some(group) = group {
                    write!(f, " using queue {}", Quoted(group))?;
                }
                return Ok(());
            }
        })
    }
}

impl std::error::Error for ServerError {}

/// A client's bytes as a string literal of Go, which cannot end the line.
struct Quoted<'a>(&'a [u8]);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for chunk in self.0.utf8_chunks() {
            for character in chunk.valid().chars() {
                let code = u32::from(character);
                match character {
                    '"' | '\\' => write!(f, "\\{character}")?,
                    _ if character.is_ascii_control() => write!(f, "\\x{code:02x}")?,
                    _ if character.is_control() => write!(f, "\\u{code:04x}")?,
                    _ => f.write_char(character)?,
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        f.write_char('"')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_violation_names_pattern_and_group() {
        let error = ServerError::SubscriptionDenied {
            pattern: "ü.>".as_bytes().into(),
            group: Some(b"workers"[..].into()),
        };
        let expected =
            "-ERR 'Permissions Violation for Subscription to \"ü.>\" using queue \"workers\"'\r\n";
        assert_eq!(error.encode(), expected.as_bytes());
    }

    #[test]
    fn subject_of_client_cannot_end_quotation_or_line() {
        let error = ServerError::PublishDenied(b"a\"\\\r\x1b\xff"[..].into());
        assert_eq!(
            error.to_string(),
            r#"Permissions Violation for Publish to "a\"\\\x0d\x1b\xff""#
        );
    }
}
