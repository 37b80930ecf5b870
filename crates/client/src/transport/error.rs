//! The failure of one HTTP exchange, and its classification.

use std::error::Error;
use std::io;

/// The reason why a request received no response, or an incomplete one.
#[derive(Debug)]
pub(crate) struct TransportError {
    kind: Kind,
    cause: Box<dyn Error + Send + Sync>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The URL is invalid, so the request was not sent.
    InvalidUrl,
    /// No connection was opened, so the request was not sent.
    NotConnected,
    /// The connection failed, and the server may have received the request.
    Lost,
}

impl TransportError {
    pub(super) fn new(kind: Kind, cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { kind, cause: cause.into() }
    }

    pub(crate) fn is_invalid_url(&self) -> bool {
        self.kind == Kind::InvalidUrl
    }

    /// Returns true if name resolution, the TCP handshake or the TLS handshake failed.
    pub(crate) fn is_connect(&self) -> bool {
        self.kind == Kind::NotConnected
    }

    pub(crate) fn cause(&self) -> &(dyn Error + 'static) {
        self.cause.as_ref()
    }

    /// Returns the source for a public error. Outside a simulation, it is a [`reqwest::Error`].
    pub(crate) fn into_cause(self) -> Box<dyn Error + Send + Sync> {
        self.cause
    }
}

impl From<reqwest::Error> for TransportError {
    fn from(error: reqwest::Error) -> Self {
        let kind = if error.is_builder() {
            Kind::InvalidUrl
        } else if error.is_connect() {
            Kind::NotConnected
        } else {
            Kind::Lost
        };
        Self::new(kind, error)
    }
}

/// Iterates over an error and its causes, outermost first.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        // `io::Error::source` skips the error that it wraps.
        match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(wrapped) => Some(wrapped as &(dyn Error + 'static)),
            None => error.source(),
        }
    })
}

/// Returns the outermost cause of type `E`.
pub(crate) fn find_cause<E: Error + 'static>(error: &TransportError) -> Option<&E> {
    causes(error.cause()).find_map(|cause| cause.downcast_ref())
}

/// Returns true if the server's certificate was rejected, which no retry changes.
pub(crate) fn is_certificate_error(error: &(dyn Error + 'static)) -> bool {
    causes(error)
        .any(|cause| matches!(cause.downcast_ref(), Some(rustls::Error::InvalidCertificate(_))))
}

/// Returns the message of the innermost cause, such as `Connection refused`.
pub(crate) fn root_cause(error: &TransportError) -> String {
    causes(error.cause()).last().map(ToString::to_string).unwrap_or_default()
}

/// Returns the `error.type` of a request that received no response.
pub(crate) fn error_type(error: &TransportError) -> &'static str {
    if error.is_connect() { "connect_failed" } else { "connection_lost" }
}
