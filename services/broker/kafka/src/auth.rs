//! SASL PLAIN with a token as the password, and the permissions of that token.

use api::auth::Role;
use chassis::problem::Problem;
use kafka::messages::plain_password;
use kafka::{Error, ErrorCode};

use crate::client::Client;

/// The only supported SASL mechanism.
pub(crate) const MECHANISM: &str = "PLAIN";
/// Maximum length of a name in the audit log. The client chooses it, and it may be invalid.
const MAX_AUDITED_NAME_BYTES: usize = 255;

/// The progress of a connection's authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sasl {
    NotStarted,
    /// The next request must be `SaslAuthenticate`.
    AwaitsRequest,
    /// After version 0 of the handshake, the next frame is the bare message.
    AwaitsFrame,
    Complete,
}

impl Sasl {
    pub(crate) fn handshake(&mut self, mechanism: &str, version: i16) -> Result<(), Error> {
        if *self != Self::NotStarted {
            return Err(ErrorCode::IllegalSaslState.into());
        }
        if mechanism != MECHANISM {
            return Err(ErrorCode::UnsupportedSaslMechanism.into());
        }
        *self = if version == 0 { Self::AwaitsFrame } else { Self::AwaitsRequest };
        Ok(())
    }
}

fn denied(code: ErrorCode) -> impl Fn(Problem) -> Error {
    move |problem| code.with(&problem.details().detail)
}

impl Client {
    /// As over HTTP, a broker without authentication ignores the token.
    pub(crate) fn authenticate(&mut self, sasl: &mut Sasl, message: &[u8]) -> Result<(), Error> {
        if !matches!(sasl, Sasl::AwaitsRequest | Sasl::AwaitsFrame) {
            return Err(ErrorCode::IllegalSaslState.into());
        }
        if let Some(tokens) = &self.server.tokens {
            let token = plain_password(message).unwrap_or_default().trim();
            let verified = tokens.verify(token, Some(self.address.ip()));
            self.caller = verified.map_err(denied(ErrorCode::SaslAuthenticationFailed))?;
        }
        *sasl = Sasl::Complete;
        Ok(())
    }

    pub(crate) fn may(&self, role: Role, topic: &str) -> Result<(), Error> {
        self.caller.may(role, topic).map_err(denied(ErrorCode::TopicAuthorizationFailed))
    }

    /// A consumer needs only the role `consume`, as it does for a subscription.
    pub(crate) fn may_read(&self, topic: &str) -> Result<(), Error> {
        self.may(Role::Read, topic).or_else(|_| self.may(Role::Consume, topic))
    }

    /// Any role allows a client to see the partitions, offsets and settings of a topic.
    pub(crate) fn may_describe(&self, topic: &str) -> Result<(), Error> {
        if self.caller.knows(topic) { Ok(()) } else { self.may(Role::Read, topic) }
    }

    /// The prefixes of a token also apply to group IDs.
    pub(crate) fn may_use_group(&self, group: &str) -> Result<(), Error> {
        self.caller.may(Role::Consume, group).map_err(denied(ErrorCode::GroupAuthorizationFailed))
    }

    pub(crate) fn may_describe_group(&self, group: &str) -> Result<(), Error> {
        self.caller.may(Role::Read, group).or_else(|_| self.may_use_group(group))
    }

    /// Writes an administrative change to the audit log, as the middleware does for HTTP.
    pub(crate) fn audit<T>(&self, action: &str, name: &str, result: &Result<T, Error>) {
        if let Some(principal) = self.caller.name() {
            let name = &name[..name.floor_char_boundary(MAX_AUDITED_NAME_BYTES)];
            let error = result.as_ref().err().map(|error| error.code);
            tracing::info!(target: "audit", principal, action, name, ?error, "Kafka request");
        }
    }
}
