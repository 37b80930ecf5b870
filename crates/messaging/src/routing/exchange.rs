//! Exchanges and their settings.

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};

use super::{Arguments, RoutingError};
use crate::ids::{Millis, Name};

/// The exchanges that exist without a declaration, also after any prefix that ends with a dot.
pub const BUILT_IN_EXCHANGES: [(&str, ExchangeType); 5] = [
    ("amq.direct", ExchangeType::Direct),
    ("amq.fanout", ExchangeType::Fanout),
    ("amq.headers", ExchangeType::Headers),
    ("amq.match", ExchangeType::Headers),
    ("amq.topic", ExchangeType::Topic),
];

/// The matching rule of an exchange. The order of the variants is part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ExchangeType {
    Direct,
    Fanout,
    Topic,
    Headers,
}

impl ExchangeType {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
        }
    }
}

impl fmt::Display for ExchangeType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for ExchangeType {
    type Err = RoutingError;

    fn from_str(text: &str) -> Result<Self, RoutingError> {
        let all = [Self::Direct, Self::Fanout, Self::Topic, Self::Headers];
        all.into_iter().find(|kind| kind.as_str() == text).ok_or_else(|| {
            let shown: String = text.chars().take(40).collect();
            RoutingError::Invalid(format!(
                "unknown exchange type `{shown}`; use direct, fanout, topic or headers"
            ))
        })
    }
}

/// The settings of an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExchangeSpec {
    pub kind: ExchangeType,
    /// The declared flag. Every exchange survives a restart.
    pub durable: bool,
    /// Deletes the exchange when its last binding is removed.
    pub auto_delete: bool,
    /// Accepts messages only from other exchanges, dead-lettering and forwarding.
    pub internal: bool,
    /// Receives the messages that match no binding. It need not exist.
    pub alternate: Option<Name>,
    /// Stored for the user. They have no effect.
    pub arguments: Arguments,
}

impl ExchangeSpec {
    /// Returns the settings of a durable exchange without further options.
    #[must_use]
    pub const fn new(kind: ExchangeType) -> Self {
        Self {
            kind,
            durable: true,
            auto_delete: false,
            internal: false,
            alternate: None,
            arguments: Arguments::new(),
        }
    }

    /// Fails unless a declaration of `self` describes the existing exchange. As in RabbitMQ,
    /// arguments without an effect are not compared.
    pub(super) fn check_equivalent(&self, name: &Name, current: &Self) -> Result<(), RoutingError> {
        let differences = self.compared().into_iter().zip(current.compared());
        for ((setting, received), (_, current)) in differences {
            if received != current {
                let exchange = name.clone();
                return Err(RoutingError::Inequivalent { exchange, setting, received, current });
            }
        }
        Ok(())
    }

    fn compared(&self) -> [(&'static str, String); 5] {
        let alternate = self.alternate.as_ref().map(|name| format!("'{name}'"));
        [
            ("type", format!("'{}'", self.kind)),
            ("durable", format!("'{}'", self.durable)),
            ("auto_delete", format!("'{}'", self.auto_delete)),
            ("internal", format!("'{}'", self.internal)),
            ("alternate-exchange", alternate.unwrap_or_else(|| "none".to_owned())),
        ]
    }

    /// The size that counts toward [`MAX_ROUTING_BYTES`](super::MAX_ROUTING_BYTES).
    pub(super) fn size(&self, name: &Name) -> usize {
        let alternate = self.alternate.as_ref().map_or(0, |name| name.as_str().len());
        name.as_str().len() + alternate + self.arguments.size()
    }
}

/// An exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Exchange {
    pub spec: ExchangeSpec,
    /// The creation time, which a built-in exchange does not have.
    pub created_ms: Option<Millis>,
}

impl Exchange {
    /// Returns the built-in exchange with this name, if there is one.
    #[must_use]
    pub fn built_in(name: &str) -> Option<&'static Arc<Self>> {
        static ALL: LazyLock<[(&str, Arc<Exchange>); 5]> = LazyLock::new(|| {
            BUILT_IN_EXCHANGES.map(|(name, kind)| {
                (name, Arc::new(Exchange { spec: ExchangeSpec::new(kind), created_ms: None }))
            })
        });
        let is_namespace = |prefix: &str| prefix.is_empty() || prefix.ends_with('.');
        let found =
            ALL.iter().find(|(suffix, _)| name.strip_suffix(suffix).is_some_and(is_namespace));
        found.map(|(_, exchange)| exchange)
    }

    #[must_use]
    pub const fn is_built_in(&self) -> bool {
        self.created_ms.is_none()
    }
}
