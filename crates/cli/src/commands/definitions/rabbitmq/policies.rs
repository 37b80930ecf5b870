//! Applies RabbitMQ's policies once, to the queues and exchanges of the file.
//!
//! As in RabbitMQ, a resource has at most one policy and one operator policy: the matching one with
//! the highest priority. Of several limits, the lowest counts. For any other setting, the resource's
//! own argument takes precedence (<https://www.rabbitmq.com/docs/policies>).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use erased::SortErased as _;
use fancy_regex::Regex;
use serde::Deserialize as _;
use serde_json::{Map, Value};

use super::format::{Entry, ExchangeEntry, Export, PolicyEntry, QueueEntry};
use super::policy_pattern::exact_names;
use super::{BUILT_IN_EXCHANGES, Omissions, Resource, namespace};
use crate::commands::definitions::Kind;
use crate::commands::definitions::file::FileError;

/// The component of the parameters that hold operator policies.
pub(super) const OPERATOR_POLICY: &str = "operator_policy";

/// The keys that are limits. With the prefix `x-`, each is the argument of a queue.
const LIMITS: [&str; 6] = [
    "message-ttl",
    "expires",
    "max-length",
    "max-length-bytes",
    "delivery-limit",
    "consumer-timeout",
];
/// The other keys that are arguments.
const SETTINGS: [&str; 4] =
    ["overflow", "dead-letter-exchange", "dead-letter-routing-key", "dead-letter-strategy"];
/// The only key for exchanges that the broker can honor.
pub(super) const ALTERNATE_EXCHANGE: &str = "alternate-exchange";
/// The keys that only tune how RabbitMQ places, stores and synchronizes a queue.
const TUNING: [&str; 10] = [
    "queue-leader-locator",
    "queue-master-locator",
    "queue-mode",
    "queue-version",
    "max-in-memory-length",
    "max-in-memory-bytes",
    "ha-sync-mode",
    "ha-sync-batch-size",
    "ha-promote-on-failure",
    "ha-promote-on-shutdown",
];
const GROUP_SIZE_ARGUMENT: &str = "x-quorum-initial-group-size";
/// The number of replicas of a queue that declares none, in RabbitMQ and by default in the broker.
const DEFAULT_GROUP_SIZE: u64 = 3;

/// The policies of a file.
pub(super) struct Policies<'a> {
    /// Ordered by descending priority.
    policies: Vec<Policy<'a>>,
    /// The imported resources that never delete themselves, so that no client creates them again.
    permanent: BTreeSet<Resource>,
}

/// A resource to which a policy may apply.
#[derive(Clone, Copy)]
struct Subject<'a> {
    virtual_host: &'a str,
    name: &'a str,
    /// `None` for an exchange.
    queue_type: Option<&'a str>,
}

struct Policy<'a> {
    entry: PolicyEntry,
    virtual_host: &'a str,
    line: usize,
    is_operator_policy: bool,
    pattern: Regex,
}

impl<'a> Policies<'a> {
    pub(super) fn new(export: &'a Export) -> Result<Self, FileError> {
        let mut policies = Vec::new();
        for entry in &export.policies {
            policies.push(Policy::new(entry, entry.fields.clone())?);
        }
        for parameter in &export.parameters {
            let name = &parameter.fields.name;
            if parameter.fields.component != OPERATOR_POLICY {
                continue;
            }
            let invalid = |error| FileError {
                line: parameter.line,
                message: format!("operator policy {name}: {error}"),
            };
            let entry = PolicyEntry::deserialize(&parameter.fields.value).map_err(invalid)?;
            let policy = Policy::new(parameter, PolicyEntry { name: name.clone(), ..entry })?;
            policies.push(Policy { is_operator_policy: true, ..policy });
        }
        policies.sort_erased_by_key(|policy| Reverse(policy.entry.priority.unwrap_or_default()));
        Ok(Self { policies, permanent: BTreeSet::new() })
    }

    /// Returns the arguments that the policies add to those of a queue, or replace.
    pub(super) fn queue_arguments(
        &mut self,
        queue: &Entry<QueueEntry>,
        queue_type: &str,
    ) -> Result<Map<String, Value>, FileError> {
        let mut overrides = Map::new();
        let QueueEntry { name, arguments, auto_delete, .. } = &queue.fields;
        let virtual_host = &queue.virtual_host;
        let subject = Subject { virtual_host, name, queue_type: Some(queue_type) };
        for is_operator_policy in [false, true] {
            let Some(policy) = self.find(subject, is_operator_policy)? else { continue };
            // A policy only adds replicas.
            let size = overrides.get(GROUP_SIZE_ARGUMENT).or(arguments.get(GROUP_SIZE_ARGUMENT));
            let size = size.and_then(Value::as_u64).unwrap_or(DEFAULT_GROUP_SIZE);
            if let Some(replicas) = policy.replicas(queue_type).filter(|replicas| *replicas > size)
            {
                overrides.insert(GROUP_SIZE_ARGUMENT.to_owned(), replicas.into());
            }
            for (key, value) in &policy.entry.definition {
                let argument = format!("x-{key}");
                let declared = arguments.get(&argument);
                let applies = if LIMITS.contains(&key.as_str()) {
                    // RabbitMQ limits the deliveries only of quorum queues.
                    let is_supported = key != "delivery-limit" || queue_type == "quorum";
                    is_supported && is_lower(value, overrides.get(&argument).or(declared))
                } else {
                    SETTINGS.contains(&key.as_str()) && declared.is_none()
                };
                if applies {
                    overrides.insert(argument, value.clone());
                }
            }
        }
        let expires = overrides.contains_key("x-expires") || arguments.contains_key("x-expires");
        if !auto_delete && !expires {
            self.permanent.insert(Resource::new(&Kind::QUEUE, virtual_host, name));
        }
        Ok(overrides)
    }

    /// Returns the alternate exchange that a policy gives to an exchange.
    pub(super) fn alternate_exchange(
        &mut self,
        exchange: &Entry<ExchangeEntry>,
    ) -> Result<Option<Value>, FileError> {
        let virtual_host = &exchange.virtual_host;
        let name = &exchange.fields.name;
        if !exchange.fields.auto_delete {
            self.permanent.insert(Resource::new(&Kind::EXCHANGE, virtual_host, name));
        }
        let policy = self.find(Subject { virtual_host, name, queue_type: None }, false)?;
        Ok(policy.and_then(|policy| policy.entry.definition.get(ALTERNATE_EXCHANGE)).cloned())
    }

    fn find(
        &self,
        subject: Subject<'_>,
        is_operator_policy: bool,
    ) -> Result<Option<&Policy<'a>>, FileError> {
        for policy in &self.policies {
            if policy.is_operator_policy == is_operator_policy && policy.matches(subject)? {
                return Ok(Some(policy));
            }
        }
        Ok(None)
    }

    /// Names the part of each policy that is not imported.
    pub(super) fn report(&self, omissions: &mut Omissions) -> Result<(), FileError> {
        for policy in &self.policies {
            let mut reasons = Vec::new();
            let definition = &policy.entry.definition;
            let keys = || definition.keys().map(String::as_str);
            if policy.applies_to_queues()
                && keys().any(|key| policy.is_queue_key(key))
                && self.may_match_later(policy, &Kind::QUEUE)
            {
                reasons.push("it does not reach queues that clients declare later".to_owned());
            }
            if policy.applies_to_exchanges() && definition.contains_key(ALTERNATE_EXCHANGE) {
                if policy.matches_built_in_exchange()? {
                    reasons.push("the built-in exchanges cannot have an alternate".to_owned());
                }
                if self.may_match_later(policy, &Kind::EXCHANGE) {
                    reasons
                        .push("it does not reach exchanges that clients declare later".to_owned());
                }
            }
            let is_known = |key: &str| {
                policy.is_queue_key(key) || key == ALTERNATE_EXCHANGE || TUNING.contains(&key)
            };
            let others: Vec<&str> = keys().filter(|key| !is_known(key)).collect();
            if !others.is_empty() {
                reasons.push(format!("cannot translate {}", others.join(", ")));
            }
            if !reasons.is_empty() {
                let kind = if policy.is_operator_policy { "operator policy" } else { "policy" };
                let name = namespace(policy.virtual_host) + &policy.entry.name;
                omissions.add(kind, name, &reasons.join("; "));
            }
        }
        Ok(())
    }

    /// Returns false if the policy matches only resources that exist permanently after the import.
    fn may_match_later(&self, policy: &Policy<'_>, kind: &Kind) -> bool {
        let Some(names) = exact_names(&policy.entry.pattern) else { return true };
        let resource = |name: &String| Resource::new(kind, policy.virtual_host, name);
        names.iter().any(|name| !self.permanent.contains(&resource(name)))
    }
}

impl<'a> Policy<'a> {
    fn new<T>(source: &'a Entry<T>, entry: PolicyEntry) -> Result<Self, FileError> {
        let pattern = Regex::new(&entry.pattern)
            .map_err(|error| pattern_error(&entry, source.line, &error))?;
        Ok(Self {
            entry,
            virtual_host: &source.virtual_host,
            line: source.line,
            is_operator_policy: false,
            pattern,
        })
    }

    fn apply_to(&self) -> &str {
        self.entry.apply_to.as_deref().unwrap_or("all")
    }

    fn applies_to_queues(&self) -> bool {
        self.apply_to() == "all" || self.apply_to().ends_with("queues")
    }

    fn applies_to_exchanges(&self) -> bool {
        matches!(self.apply_to(), "all" | "exchanges")
    }

    /// Returns true if the key becomes a setting of a queue.
    fn is_queue_key(&self, key: &str) -> bool {
        match key {
            "ha-mode" | "ha-params" => self.replicas("classic").is_some(),
            "target-group-size" => self.replicas("quorum").is_some(),
            _ => LIMITS.contains(&key) || SETTINGS.contains(&key),
        }
    }

    /// Returns the number of replicas that the policy wants for a queue of this type.
    fn replicas(&self, queue_type: &str) -> Option<u64> {
        let definition = &self.entry.definition;
        if queue_type == "quorum" {
            return definition.get("target-group-size")?.as_u64();
        }
        definition.get("ha-mode").filter(|mode| *mode == "exactly")?;
        definition.get("ha-params")?.as_u64()
    }

    /// The default exchange has no alternate in RabbitMQ either.
    fn matches_built_in_exchange(&self) -> Result<bool, FileError> {
        for name in BUILT_IN_EXCHANGES.into_iter().filter(|name| !name.is_empty()) {
            if self.matches(Subject { virtual_host: self.virtual_host, name, queue_type: None })? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn matches(&self, subject: Subject<'_>) -> Result<bool, FileError> {
        let has_type = match (subject.queue_type, self.apply_to()) {
            (None, _) => self.applies_to_exchanges(),
            (Some(_), "all" | "queues") => true,
            (queue_type, types) => types.strip_suffix("_queues") == queue_type,
        };
        if !has_type || self.virtual_host != subject.virtual_host {
            return Ok(false);
        }
        let is_match = self.pattern.is_match(subject.name);
        is_match.map_err(|error| pattern_error(&self.entry, self.line, &error))
    }
}

/// Skipping such a policy could give its queues the settings of another one.
fn pattern_error(entry: &PolicyEntry, line: usize, error: &fancy_regex::Error) -> FileError {
    let PolicyEntry { name, pattern, .. } = entry;
    let message = format!("policy {name}: cannot match `{pattern}`: {error}; simplify the pattern");
    FileError { line, message }
}

/// Compares two limits. A negative one is unlimited.
fn is_lower(limit: &Value, current: Option<&Value>) -> bool {
    let Some(current) = current else { return true };
    limit.as_u64().unwrap_or(u64::MAX) < current.as_u64().unwrap_or(u64::MAX)
}
