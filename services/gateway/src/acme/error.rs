//! Failures of an attempt to obtain a certificate.

use chassis::problem::chain;

/// Limit on a message, which can quote the CA.
const MAX_MESSAGE_CHARS: usize = 600;

#[derive(Debug, thiserror::Error)]
pub(super) enum AcmeError {
    #[error("request to the CA failed: {0}")]
    Request(#[from] instant_acme::Error),
    #[error("{0}")]
    Order(String),
    /// A fault of this gateway or of the coordinator. It must not make other gateways back off.
    #[error("{0}")]
    Local(String),
}

impl AcmeError {
    /// Returns true for the error type `name` of RFC 8555, section 6.7.
    pub(super) fn has_type(&self, name: &str) -> bool {
        let Self::Request(instant_acme::Error::Api(problem)) = self else { return false };
        let urn = problem.r#type.as_deref().unwrap_or_default();
        urn.strip_prefix("urn:ietf:params:acme:error:") == Some(name)
    }

    /// Returns true if the CA may no longer know the account or the order.
    pub(super) fn is_unknown_object(&self) -> bool {
        ["accountDoesNotExist", "unauthorized", "malformed"].iter().any(|name| self.has_type(name))
    }

    /// Returns one line of limited length.
    pub(super) fn message(&self) -> String {
        self.to_string().replace(char::is_control, " ").chars().take(MAX_MESSAGE_CHARS).collect()
    }
}

impl From<client::Error> for AcmeError {
    fn from(error: client::Error) -> Self {
        Self::Local(format!("request to the coordinator failed: {}", chain(&error)))
    }
}

impl From<rcgen::Error> for AcmeError {
    fn from(error: rcgen::Error) -> Self {
        Self::Order(format!("cannot create a key or a signing request: {error}"))
    }
}
