//! Applies RabbitMQ's policies once, to the queues of the file.
//!
//! As in RabbitMQ, a queue has at most one policy and one operator policy: the matching one with
//! the highest priority. Of several limits, the lowest counts. For any other setting, the queue's
//! own argument takes precedence (<https://www.rabbitmq.com/docs/policies>).

use std::cmp::Reverse;

use erased::SortErased as _;
use fancy_regex::Regex;
use serde::Deserialize as _;
use serde_json::{Map, Value};

use super::format::{Entry, Export, PolicyEntry, QueueEntry};
use super::{Omissions, namespace};
use crate::commands::definitions::file::FileError;
use crate::output::count;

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

/// The policies of a file, ordered by descending priority.
pub(super) struct Policies<'a>(Vec<Policy<'a>>);

struct Policy<'a> {
    entry: PolicyEntry,
    virtual_host: &'a str,
    line: usize,
    is_operator_policy: bool,
    pattern: Regex,
    /// The number of imported queues to which the policy applies.
    queues: u64,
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
        Ok(Self(policies))
    }

    /// Returns the arguments that the policies add to those of a queue, or replace.
    pub(super) fn queue_arguments(
        &mut self,
        queue: &Entry<QueueEntry>,
        queue_type: &str,
    ) -> Result<Map<String, Value>, FileError> {
        let mut overrides = Map::new();
        for is_operator_policy in [false, true] {
            let Some(policy) = self.find(queue, queue_type, is_operator_policy)? else { continue };
            policy.queues += 1;
            for (key, value) in &policy.entry.definition {
                let argument = format!("x-{key}");
                let declared = queue.fields.arguments.get(&argument);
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
        Ok(overrides)
    }

    fn find(
        &mut self,
        queue: &Entry<QueueEntry>,
        queue_type: &str,
        is_operator_policy: bool,
    ) -> Result<Option<&mut Policy<'a>>, FileError> {
        for policy in &mut self.0 {
            if policy.is_operator_policy == is_operator_policy
                && policy.matches(queue, queue_type)?
            {
                return Ok(Some(policy));
            }
        }
        Ok(None)
    }

    /// Names the part of each policy that is not imported.
    pub(super) fn report(self, omissions: &mut Omissions) {
        for policy in self.0 {
            let kind = if policy.is_operator_policy { "operator policy" } else { "policy" };
            let name = namespace(policy.virtual_host) + &policy.entry.name;
            let keys = policy.entry.definition.keys().map(String::as_str);
            let (translated, others): (Vec<&str>, Vec<&str>) =
                keys.partition(|key| LIMITS.contains(key) || SETTINGS.contains(key));
            let mut reasons = Vec::new();
            if !translated.is_empty() {
                let queues = count(policy.queues, "queue");
                reasons.push(format!("applied to {queues} of the file, but not to later queues"));
            }
            if !others.is_empty() {
                reasons.push(format!("cannot translate {}", others.join(", ")));
            }
            if !reasons.is_empty() {
                omissions.add(kind, name, &reasons.join("; "));
            }
        }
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
            queues: 0,
        })
    }

    fn matches(&self, queue: &Entry<QueueEntry>, queue_type: &str) -> Result<bool, FileError> {
        let has_type = match self.entry.apply_to.as_deref() {
            None | Some("all" | "queues") => true,
            Some(types) => types.strip_suffix("_queues") == Some(queue_type),
        };
        if !has_type || self.virtual_host != queue.virtual_host {
            return Ok(false);
        }
        let is_match = self.pattern.is_match(&queue.fields.name);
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
