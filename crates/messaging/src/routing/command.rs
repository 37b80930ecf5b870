//! The catalog commands that change the routing table, and their errors.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ArgumentsError, Binding, ExchangeSpec, PLUGIN_VERSION, VERSION};
use crate::entry_tag::EntryTag;
use crate::ids::{Millis, Name};

/// Identifies a [`RoutingCommand`] in the catalog's log.
pub(crate) const TAG: EntryTag = EntryTag { tag: 115, version: VERSION };

/// A change of the routing table. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RoutingCommand {
    /// Creates an exchange, or checks that the existing one is equivalent.
    Declare {
        name: Name,
        spec: ExchangeSpec,
    },
    /// Creates an exchange, or replaces any of its settings other than the type.
    Put {
        name: Name,
        spec: ExchangeSpec,
    },
    /// Deletes an exchange and all bindings from and to it. A missing exchange is no error.
    Delete {
        name: Name,
        deletion: Deletion,
    },
    Bind(Binding),
    /// Removes a binding. A missing binding is no error.
    Unbind(Binding),
    /// Starts, changes or stops the forwarding of a subscription.
    SetForward {
        topic: Name,
        subscription: Name,
        forward: Option<Forward>,
    },
}

impl RoutingCommand {
    /// Encodes the log entry.
    #[must_use]
    pub fn payload(&self, stamp: Millis) -> Bytes {
        let version = if self.has_plugin_type() { PLUGIN_VERSION } else { VERSION };
        EntryTag { version, ..TAG }.encode(stamp, self, &[])
    }

    /// Returns true if the command defines an exchange that needs [`PLUGIN_VERSION`].
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_plugin_type(&self) -> bool {
        match self {
            Self::Declare { spec, .. } | Self::Put { spec, .. } => spec.kind.is_plugin(),
            _ => false,
        }
    }

    /// Returns `None` for any other entry.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        TAG.decode(payload).map(|decoded| decoded.command)
    }
}

/// The condition for the deletion of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Deletion {
    Always,
    /// The exchange must not be the source of a binding.
    IfUnused,
}

/// The exchange to which a subscription publishes its messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Forward {
    pub exchange: Name,
    /// `None` uses the key of each message.
    pub routing_key: Option<String>,
}

impl Forward {
    #[must_use]
    pub const fn new(exchange: Name, routing_key: Option<String>) -> Self {
        Self { exchange, routing_key }
    }
}

/// The reason that a [`RoutingCommand`] is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RoutingError {
    #[error("exchange `{0}` does not exist; create it with PUT /v1/exchanges/{0}")]
    NoExchange(Name),
    #[error("queue `{0}` does not exist; create it with PUT /v1/queues/{0}")]
    NoQueue(Name),
    #[error("topic `{0}` does not exist; create it with PUT /v1/topics/{0}")]
    NoTopic(Name),
    #[error("subscription `{name}` of topic `{topic}` does not exist")]
    NoSubscription { topic: Name, name: Name },
    /// The values are in single quotes, or `none`.
    #[error(
        "exchange `{exchange}` exists with {setting} {current}, but the request has {received}; \
         delete the exchange first, or use another name"
    )]
    Inequivalent { exchange: Name, setting: &'static str, received: String, current: String },
    #[error("exchange `{0}` is in use: it has bindings")]
    InUse(Name),
    #[error("exchange `{0}` is built in, and cannot be changed or deleted")]
    BuiltIn(Name),
    #[error("{0}")]
    Invalid(String),
    #[error("the limit of {max} {what} is reached; delete some first")]
    Limit { what: &'static str, max: usize },
}

impl From<ArgumentsError> for RoutingError {
    fn from(error: ArgumentsError) -> Self {
        Self::Invalid(error.to_string())
    }
}
