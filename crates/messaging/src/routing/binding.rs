//! Bindings and their destinations.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::exchange::Matching;
use super::selector::{self, Selector};
use super::{Arguments, RoutingError, Value};
use crate::ids::Name;

/// Maximum length of a binding key or routing key, in bytes.
pub const MAX_ROUTING_KEY_BYTES: usize = 255;

/// The approximate memory of one word or argument in the index.
const INDEX_EDGE_BYTES: usize = 64;

/// The end of a binding. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Destination {
    Queue(Name),
    Exchange(Name),
    Topic(Name),
}

impl Destination {
    #[must_use]
    pub const fn name(&self) -> &Name {
        match self {
            Self::Queue(name) | Self::Exchange(name) | Self::Topic(name) => name,
        }
    }

    /// Returns `queue`, `exchange` or `topic`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Queue(_) => "queue",
            Self::Exchange(_) => "exchange",
            Self::Topic(_) => "topic",
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind(), self.name())
    }
}

/// A rule that sends the matching messages of an exchange to a destination. All fields together
/// identify it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Binding {
    pub source: Name,
    pub destination: Destination,
    /// The key of a direct exchange, or the pattern of a topic exchange.
    pub key: String,
    /// The conditions of a headers exchange, or the selector of an `x-jms-topic` exchange.
    pub arguments: Arguments,
}

/// The meaning of the argument `x-match` in a binding of a headers exchange.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeaderMatch {
    pub(super) needs_all: bool,
    /// True if arguments that start with `x-` are conditions too.
    with_x: bool,
}

impl Binding {
    #[must_use]
    pub const fn new(
        source: Name,
        destination: Destination,
        key: String,
        arguments: Arguments,
    ) -> Self {
        Self { source, destination, key, arguments }
    }

    /// Returns a hash of all fields, as 32 hexadecimal digits.
    #[must_use]
    pub fn id(&self) -> String {
        let encoded =
            postcard::to_extend(self, Vec::new()).expect("encoding into a Vec cannot fail");
        format!("{:032x}", xxhash_rust::xxh3::xxh3_128(&encoded))
    }

    /// Fails unless the binding is valid in an exchange that matches in this way.
    pub(super) fn check(&self, matching: Matching) -> Result<(), RoutingError> {
        check_key(&self.key)?;
        if matching == Matching::Selector {
            Selector::of(&self.arguments)?;
            // A selector has a limit of its own.
            let mut others = self.arguments.clone();
            others.remove(selector::ARGUMENT);
            return Ok(others.check()?);
        }
        self.arguments.check()?;
        if matching == Matching::Headers {
            self.header_match()?;
        }
        Ok(())
    }

    pub(super) fn header_match(&self) -> Result<HeaderMatch, RoutingError> {
        match self.arguments.get("x-match").map(Value::as_text) {
            None | Some(Some("all")) => Ok(HeaderMatch { needs_all: true, with_x: false }),
            Some(Some("any")) => Ok(HeaderMatch { needs_all: false, with_x: false }),
            Some(Some("all-with-x")) => Ok(HeaderMatch { needs_all: true, with_x: true }),
            Some(Some("any-with-x")) => Ok(HeaderMatch { needs_all: false, with_x: true }),
            Some(_) => Err(RoutingError::Invalid(
                "invalid x-match in a binding; use all, any, all-with-x or any-with-x".to_owned(),
            )),
        }
    }

    /// Returns the arguments that a headers exchange compares, ordered by name.
    pub(super) fn conditions(&self, mode: HeaderMatch) -> impl Iterator<Item = (&str, &Value)> {
        let is_condition =
            move |name: &str| name != "x-match" && (mode.with_x || !name.starts_with("x-"));
        self.arguments.iter().filter(move |(name, _)| is_condition(name))
    }

    /// The size that counts toward [`MAX_ROUTING_BYTES`](super::MAX_ROUTING_BYTES).
    pub(super) fn size(&self, matching: Matching) -> usize {
        let names = self.source.as_str().len() + self.destination.name().as_str().len();
        let edges = self.key.split('.').count() + self.arguments.iter().count();
        let parsed =
            if matching == Matching::Selector { Selector::size_of(&self.arguments) } else { 0 };
        names + self.key.len() + self.arguments.size() + edges * INDEX_EDGE_BYTES + parsed
    }
}

/// Fails if a binding key or routing key is too long.
pub(super) fn check_key(key: &str) -> Result<(), RoutingError> {
    if key.len() > MAX_ROUTING_KEY_BYTES {
        return Err(RoutingError::Invalid(format!(
            "the routing key has {} bytes, but the limit is {MAX_ROUTING_KEY_BYTES}",
            key.len()
        )));
    }
    Ok(())
}
