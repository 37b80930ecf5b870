//! Exchanges and their settings.

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};

use super::{Arguments, RoutingError, Value};
use crate::ids::{Millis, Name};

/// The exchanges that exist without a declaration, also after any prefix that ends with a dot.
pub const BUILT_IN_EXCHANGES: [(&str, ExchangeType); 5] = [
    ("amq.direct", ExchangeType::Direct),
    ("amq.fanout", ExchangeType::Fanout),
    ("amq.headers", ExchangeType::Headers),
    ("amq.match", ExchangeType::Headers),
    ("amq.topic", ExchangeType::Topic),
];

/// The argument that names the matching rule of an `x-delayed-message` exchange.
const DELAYED_TYPE: &str = "x-delayed-type";

/// The matching rule of an exchange. The order of the variants is part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ExchangeType {
    Direct,
    Fanout,
    Topic,
    Headers,
    /// `x-jms-topic`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    JmsTopic,
    /// `x-delayed-message`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    Delayed,
}

/// The way in which the bindings of an exchange are indexed and matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Matching {
    Direct,
    Fanout,
    Topic,
    Headers,
    Selector,
}

impl ExchangeType {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
            Self::JmsTopic => "x-jms-topic",
            Self::Delayed => "x-delayed-message",
        }
    }

    /// Returns true for a type that RabbitMQ implements as a plugin.
    pub(super) const fn is_plugin(self) -> bool {
        matches!(self, Self::JmsTopic | Self::Delayed)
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
        let all =
            [Self::Direct, Self::Fanout, Self::Topic, Self::Headers, Self::JmsTopic, Self::Delayed];
        all.into_iter().find(|kind| kind.as_str() == text).ok_or_else(|| {
            let shown: String = text.chars().take(40).collect();
            RoutingError::Invalid(format!(
                "unknown exchange type `{shown}`; use direct, fanout, topic, headers, x-jms-topic or \
                 x-delayed-message"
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
    /// Stored for the user. Only `x-delayed-type` and `rjms_version` have an effect.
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

    /// Fails for an `x-delayed-message` exchange without a valid `x-delayed-type`.
    pub(super) fn matching(&self) -> Result<Matching, RoutingError> {
        let kind = match self.kind {
            ExchangeType::Delayed => self.delayed_type().parse().ok(),
            kind => Some(kind),
        };
        match kind {
            Some(ExchangeType::Direct) => Ok(Matching::Direct),
            Some(ExchangeType::Fanout) => Ok(Matching::Fanout),
            Some(ExchangeType::Topic) => Ok(Matching::Topic),
            Some(ExchangeType::Headers) => Ok(Matching::Headers),
            Some(ExchangeType::JmsTopic) => Ok(Matching::Selector),
            Some(ExchangeType::Delayed) | None => Err(RoutingError::Invalid(format!(
                "an x-delayed-message exchange needs the argument `{DELAYED_TYPE}`; set it to \
                 direct, fanout, topic, headers or x-jms-topic"
            ))),
        }
    }

    fn delayed_type(&self) -> &str {
        self.arguments.get(DELAYED_TYPE).and_then(Value::as_text).unwrap_or_default()
    }

    /// Fails unless `self` may replace `current`, whose type determines how its bindings are indexed.
    pub(super) fn check_same_type(&self, name: &Name, current: &Self) -> Result<(), RoutingError> {
        Self { kind: self.kind, ..current.clone() }.check_equivalent(name, current)?;
        if self.matching()? == current.matching()? {
            return Ok(());
        }
        Err(RoutingError::Inequivalent {
            exchange: name.clone(),
            setting: DELAYED_TYPE,
            received: format!("'{}'", self.delayed_type()),
            current: format!("'{}'", current.delayed_type()),
        })
    }

    /// Fails unless a declaration of `self` describes the existing exchange. As in RabbitMQ, the
    /// other arguments are not compared.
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
