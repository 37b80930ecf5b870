//! The permissions of a connection's token.

use api::auth::Role;
use chassis::problem::Problem;
use kafka::{Error, ErrorCode};

use crate::client::Client;

/// Maximum length of a name in the audit log. The client chooses it, and it may be invalid.
const MAX_AUDITED_NAME_BYTES: usize = 255;

pub(crate) fn denied(code: ErrorCode) -> impl Fn(Problem) -> Error {
    move |problem| code.with(&problem.details().detail)
}

impl Client {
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

    /// The prefixes of a token also apply to transactional IDs.
    pub(crate) fn may_use_transactional_id(&self, id: &str) -> Result<(), Error> {
        let allowed = self.caller.may(Role::Write, id);
        allowed.map_err(denied(ErrorCode::TransactionalIdAuthorizationFailed))
    }

    pub(crate) fn may_describe_transactional_id(&self, id: &str) -> Result<(), Error> {
        self.caller.may(Role::Read, id).or_else(|_| self.may_use_transactional_id(id))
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
