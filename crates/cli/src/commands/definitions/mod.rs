//! `quartet export` and `quartet apply`: the resources of the broker and the gateway as a file.
//!
//! **Invariant:** `apply` writes nothing until the broker and the gateway have accepted the plan of
//! the whole file, so the CLI duplicates none of their validation.
//!
//! **Invariant:** neither command leaves anything out unless the user has accepted that.

pub(crate) mod apply;
pub(crate) mod export;

mod diff;
mod file;
mod omissions;
mod order;
mod rabbitmq;

use std::collections::BTreeMap;
use std::fmt;

use api::{broker, gateway};
use serde_json::Value;

use crate::cluster::Service;

/// A kind of resource.
#[derive(Debug, PartialEq, Eq)]
struct Kind {
    name: &'static str,
    /// The top-level table of the file.
    section: &'static str,
    service: Service,
    /// The route to which one resource is written.
    route: &'static str,
}

impl Kind {
    const QUEUE: Self = Self::new("queue", "queues", Service::Broker, broker::QUEUE);
    const TOPIC: Self = Self::new("topic", "topics", Service::Broker, broker::TOPIC);
    const EXCHANGE: Self =
        Self::new("exchange", "exchanges", Service::Broker, "/v1/exchanges/{exchange}");
    const BINDING: Self =
        Self::new("binding", "bindings", Service::Broker, "/v1/exchanges/{exchange}/bindings");
    const SUBSCRIPTION: Self =
        Self::new("subscription", "subscriptions", Service::Broker, broker::SUBSCRIPTION);
    const TOPIC_CAPTURE: Self =
        Self::new("topic-capture", "topic_captures", Service::Broker, "/v1/topics/{topic}/capture");
    const QUEUE_CAPTURE: Self =
        Self::new("queue-capture", "queue_captures", Service::Broker, "/v1/queues/{queue}/capture");
    const STORAGE_LIMIT: Self =
        Self::new("storage-limit", "storage_limits", Service::Broker, broker::STORAGE_LIMIT);
    const SITE: Self = Self::new("site", "sites", Service::Gateway, gateway::SITE);
    const ROUTE: Self = Self::new("route", "routes", Service::Gateway, gateway::ROUTE);
    const METHOD: Self = Self::new("method", "methods", Service::Gateway, gateway::METHOD);

    /// All kinds. A resource refers only to its own kind and to earlier ones.
    const ALL: [&'static Self; 11] = [
        &Self::QUEUE,
        &Self::TOPIC,
        &Self::EXCHANGE,
        &Self::BINDING,
        &Self::SUBSCRIPTION,
        &Self::TOPIC_CAPTURE,
        &Self::QUEUE_CAPTURE,
        &Self::STORAGE_LIMIT,
        &Self::SITE,
        &Self::ROUTE,
        &Self::METHOD,
    ];

    const fn new(
        name: &'static str,
        section: &'static str,
        service: Service,
        route: &'static str,
    ) -> Self {
        Self { name, section, service, route }
    }
}

/// The settings that may be given as a JSON text, because TOML has no `null`.
const JSON_SETTINGS: [&str; 3] = ["data_schema", "arguments", "declare"];

/// One resource of a file.
#[derive(Clone, Debug)]
struct Definition {
    kind: &'static Kind,
    /// For a subscription, `TOPIC/NAME`. For a binding, the name of its source exchange.
    name: String,
    settings: Value,
    line: usize,
    /// The line of each setting, by its dotted path.
    lines: BTreeMap<String, usize>,
}

impl Definition {
    const fn new(kind: &'static Kind, name: String, settings: Value, line: usize) -> Self {
        Self { kind, name, settings, line, lines: BTreeMap::new() }
    }

    /// Returns the kind and the name of a binding's destination.
    fn destination(&self) -> Option<(&str, &str)> {
        let name = self.settings["destination"].as_str().filter(|_| *self.kind == Kind::BINDING)?;
        Some((self.settings["destination_type"].as_str().unwrap_or(Kind::QUEUE.name), name))
    }

    fn dead_letter_queue(&self) -> Option<&str> {
        let name = self.settings["dead_letter"].as_str()?;
        Some(name.strip_prefix("queue/").unwrap_or(name))
    }

    fn refers_to(&self, other: &Self) -> bool {
        let is_exchange = |name: &str| *other.kind == Kind::EXCHANGE && other.name == name;
        if *self.kind == Kind::BINDING {
            return is_exchange(&self.name)
                || self.destination() == Some((other.kind.name, &other.name));
        }
        if *self.kind == Kind::TOPIC_CAPTURE {
            return *other.kind == Kind::TOPIC && other.name == self.name;
        }
        if *self.kind == Kind::QUEUE_CAPTURE {
            return *other.kind == Kind::QUEUE && other.name == self.name;
        }
        let topic = self.name.split_once('/').map(|(topic, _)| topic);
        *other.kind == Kind::QUEUE && self.dead_letter_queue() == Some(&*other.name)
            || *other.kind == Kind::TOPIC && topic == Some(&*other.name)
            || self.settings["forward"]["exchange"].as_str().is_some_and(is_exchange)
    }

    /// Returns the line of the first setting that an error message names, or else of the resource.
    fn line_of(&self, message: &str) -> usize {
        let is_word = |c: char| c.is_alphanumeric() || "_-.".contains(c);
        let words = message.split(|c| !is_word(c)).map(|word| word.trim_end_matches('.'));
        let line = |word: &str| self.lines.get(word).or(self.lines.get(&word.replace('-', "_")));
        // The list of valid fields after "expected" says nothing about the error's location.
        words.take_while(|word| *word != "expected").find_map(line).map_or(self.line, |line| *line)
    }
}

impl fmt::Display for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.name, self.name)?;
        match self.destination() {
            Some((kind, name)) => write!(f, " -> {kind} {name}"),
            None => Ok(()),
        }
    }
}
