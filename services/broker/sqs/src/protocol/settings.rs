//! Converts between SQS queue attributes and the queue's settings and metadata.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use messaging::config::{Overflow, QueueConfig};
use messaging::dispatch::LEVELS;
use messaging::ids::Name;
use serde::Deserialize;
use serde_json::{Value, json};

use super::error::{Code, Fault};
use super::metadata::QueueMetadata;
use super::names::{QueueNaming, new_name};

const CONTENT_BASED: &str = "ContentBasedDeduplication";
const DATA_KEY_REUSE: &str = "KmsDataKeyReusePeriodSeconds";
const DEDUP_SCOPE: &str = "DeduplicationScope";
const KMS_KEY: &str = "KmsMasterKeyId";
const MAX_SIZE: &str = "MaximumMessageSize";
const POLICY: &str = "Policy";
const REDRIVE_ALLOW: &str = "RedriveAllowPolicy";
const SSE: &str = "SqsManagedSseEnabled";
const THROUGHPUT_LIMIT: &str = "FifoThroughputLimit";
const WAIT: &str = "ReceiveMessageWaitTimeSeconds";

/// The attributes that `All` returns for every queue, for FIFO queues, and only if they are set.
const COMMON_ATTRIBUTES: [&str; 7] = [
    "VisibilityTimeout",
    MAX_SIZE,
    "MessageRetentionPeriod",
    "DelaySeconds",
    WAIT,
    SSE,
    "QueueArn",
];
const FIFO_ATTRIBUTES: [&str; 4] = ["FifoQueue", CONTENT_BASED, DEDUP_SCOPE, THROUGHPUT_LIMIT];
const OPTIONAL_ATTRIBUTES: [&str; 10] = [
    "RedrivePolicy",
    REDRIVE_ALLOW,
    POLICY,
    KMS_KEY,
    DATA_KEY_REUSE,
    "MaxPriority",
    "MaxMessages",
    "MaxBytes",
    "MaxInFlight",
    "OverflowPolicy",
];

/// The attributes that count messages.
pub(crate) const COUNTS: [&str; 3] = [
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesNotVisible",
    "ApproximateNumberOfMessagesDelayed",
];
/// The attributes that are timestamps.
pub(crate) const TIMES: [&str; 2] = ["CreatedTimestamp", "LastModifiedTimestamp"];

/// Default of `maxReceiveCount`.
const DEFAULT_RECEIVES: u32 = 10;
/// Maximum number of `sourceQueueArns`.
const MAX_SOURCES: usize = 10;
/// Default retention period in seconds: 4 days.
const DEFAULT_RETENTION_SECONDS: u64 = 345_600;
/// Maximum retention period in seconds. A queue without a TTL also reports this value.
const MAX_RETENTION_SECONDS: u64 = 1_209_600;

/// The reason for rejecting the attributes that request encryption.
const NO_ENCRYPTION: &str =
    "The broker does not encrypt its files. Omit the attribute, and encrypt the broker's disks.";
/// The reason for rejecting a `Policy` or a permission.
pub(crate) const NO_POLICIES: &str =
    "The broker does not enforce IAM policies. Use the roles and prefixes of its tokens.";

/// The settings of a queue in the SQS API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) config: QueueConfig,
    pub(crate) metadata: QueueMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RedrivePolicy {
    dead_letter_target_arn: Option<String>,
    max_receive_count: Option<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RedriveAllowPolicy {
    redrive_permission: Option<String>,
    #[serde(default)]
    source_queue_arns: Vec<String>,
}

impl Settings {
    /// Returns the settings of an existing queue. Releases before 0.5.0 have stored protections that are not
    /// enforced, and a client must not see those.
    pub(crate) fn of_queue(config: QueueConfig, mut metadata: QueueMetadata) -> Self {
        metadata.attributes.retain(|name, value| check_enforced(name, value).is_ok());
        Self { config, metadata }
    }

    /// Returns the name and the SQS default settings of a new queue.
    pub(crate) fn new(
        name: &str,
        attributes: &BTreeMap<String, String>,
    ) -> Result<(Name, Self), Fault> {
        let fifo = match attributes.get("FifoQueue") {
            Some(text) => boolean("FifoQueue", text)?,
            None => false,
        };
        let name = new_name(name, fifo)?;
        let ttl_ms = Some(DEFAULT_RETENTION_SECONDS * 1_000);
        let config = QueueConfig { fifo, ttl_ms, drop_expired: true, ..QueueConfig::default() };
        Ok((name, Self { config, metadata: QueueMetadata::default() }))
    }

    /// Sets attributes, then validates their combination.
    pub(crate) fn set_all(
        &mut self,
        attributes: &BTreeMap<String, String>,
        naming: &QueueNaming,
    ) -> Result<(), Fault> {
        for (name, value) in attributes {
            self.set(name, value, naming)?;
        }
        if self.config.check_deliverable(None, None).is_err() {
            let reason =
                "Must be less than MessageRetentionPeriod, or messages expire undelivered.";
            return Err(Fault::attribute("DelaySeconds", reason));
        }
        let per_group = self.stored(THROUGHPUT_LIMIT) == Some("perMessageGroupId");
        if per_group && self.stored(DEDUP_SCOPE) != Some("messageGroup") {
            let reason = "perMessageGroupId requires DeduplicationScope to be messageGroup.";
            return Err(Fault::attribute(THROUGHPUT_LIMIT, reason));
        }
        Ok(())
    }

    fn set(&mut self, name: &str, value: &str, naming: &QueueNaming) -> Result<(), Fault> {
        let config = &mut self.config;
        // Policies are JSON documents, often read from a file with a byte order mark.
        let is_json = matches!(name, "RedrivePolicy" | REDRIVE_ALLOW | POLICY);
        let value = if is_json { value.trim_start_matches('\u{feff}') } else { value };
        check_enforced(name, value)?;
        match name {
            "VisibilityTimeout" => {
                config.policy.ack_timeout_ms = number(name, value, 0..=43_200)? * 1_000;
            }
            "MessageRetentionPeriod" => {
                config.ttl_ms = Some(number(name, value, 60..=MAX_RETENTION_SECONDS)? * 1_000);
            }
            "DelaySeconds" => config.delay_ms = number(name, value, 0..=900)? * 1_000,
            MAX_SIZE => self.store_number(name, value, 1_024..=1_048_576, 1_048_576)?,
            WAIT => self.store_number(name, value, 0..=20, 0)?,
            DATA_KEY_REUSE => self.store_number(name, value, 60..=86_400, 300)?,
            "RedrivePolicy" => self.set_redrive_policy(value, naming)?,
            REDRIVE_ALLOW => {
                check_redrive_allow_policy(value)?;
                self.store(name, value, "");
            }
            POLICY => self.store(name, value, ""),
            KMS_KEY | SSE => (),
            "FifoQueue" if boolean(name, value)? == config.fifo => (),
            "FifoQueue" if config.fifo => {
                let reason = "Modifying queue type is not supported. Create a new queue instead.";
                return Err(Fault::attribute(name, reason));
            }
            CONTENT_BASED if config.fifo => self.store_choice(name, value, ["false", "true"])?,
            DEDUP_SCOPE if config.fifo => {
                self.store_choice(name, value, ["queue", "messageGroup"])?
            }
            THROUGHPUT_LIMIT if config.fifo => {
                self.store_choice(name, value, ["perQueue", "perMessageGroupId"])?;
            }
            "MaxPriority" => {
                let max = number(name, value, 0..=LEVELS as u64 - 1)?;
                config.max_priority = u8::try_from(max).expect("the priority is below 32");
            }
            "MaxMessages" => config.max_messages = number(name, value, 1..=u64::MAX)?,
            "MaxBytes" => config.max_bytes = number(name, value, 1..=u64::MAX)?,
            "MaxInFlight" => {
                let max = number(name, value, 0..=u64::MAX)?;
                config.max_in_flight = (max > 0).then_some(max);
            }
            "OverflowPolicy" => {
                config.overflow = match value {
                    "reject" => Overflow::Reject,
                    "drop-oldest" => Overflow::DropOldest,
                    _ => return Err(Fault::attribute(name, "Must be reject or drop-oldest.")),
                };
            }
            _ => return Err(unknown_attribute(name)),
        }
        Ok(())
    }

    fn set_redrive_policy(&mut self, value: &str, naming: &QueueNaming) -> Result<(), Fault> {
        if value.is_empty() || value == "{}" {
            self.config.dead_letter = None;
            self.config.policy.max_deliveries = None;
            return Ok(());
        }
        let invalid = |reason: &str| Fault::attribute("RedrivePolicy", reason);
        let policy: RedrivePolicy = serde_json::from_str(value)
            .map_err(|_| invalid("Redrive policy is not a valid JSON map."))?;
        let arn = policy.dead_letter_target_arn;
        let arn =
            arn.ok_or_else(|| invalid("Redrive policy does not contain deadLetterTargetArn."))?;
        let target = naming.queue_of_arn(&arn);
        let target = target.ok_or_else(|| {
            invalid("Dead letter target is not the ARN of a queue on this broker.")
        })?;
        let max = match policy.max_receive_count {
            None => Some(u64::from(DEFAULT_RECEIVES)),
            Some(Value::String(text)) => text.parse().ok(),
            Some(other) => other.as_u64(),
        };
        let max = max.filter(|max| (1..=1_000).contains(max));
        let max = max.ok_or_else(|| {
            invalid("Invalid value for maxReceiveCount, valid values are from 1 to 1000 both inclusive.")
        })?;
        self.config.dead_letter = Some(target);
        self.config.policy.max_deliveries = u32::try_from(max).ok();
        Ok(())
    }

    /// Returns true if both have the same queue attributes. Tags and timestamps are not attributes.
    pub(crate) fn has_same_attributes(&self, other: &Self) -> bool {
        self.config == other.config && self.metadata.attributes == other.metadata.attributes
    }

    /// Returns true if the `RedriveAllowPolicy` lets this source use the queue for dead letters.
    pub(crate) fn allows(&self, source_arn: &str) -> bool {
        let policy = self.stored(REDRIVE_ALLOW).unwrap_or_default();
        let Ok(policy) = serde_json::from_str::<RedriveAllowPolicy>(policy) else { return true };
        match policy.redrive_permission.as_deref() {
            Some("denyAll") => false,
            Some("byQueue") => policy.source_queue_arns.iter().any(|arn| arn == source_arn),
            _ => true,
        }
    }

    /// Returns the default long-poll duration.
    pub(crate) fn wait_seconds(&self) -> u64 {
        self.stored_number(WAIT, 0)
    }

    /// Returns the maximum size of a message, including its attributes.
    pub(crate) fn max_message_bytes(&self) -> u64 {
        self.stored_number(MAX_SIZE, 1_048_576)
    }

    /// Returns true if a message without a deduplication id gets one from its body.
    pub(crate) fn deduplicates_content(&self) -> bool {
        self.stored(CONTENT_BASED) == Some("true")
    }

    /// Returns true if deduplication ids are scoped to the message group.
    pub(crate) fn deduplicates_by_group(&self) -> bool {
        self.stored(DEDUP_SCOPE) == Some("messageGroup")
    }

    /// Returns the requested attributes, except [`COUNTS`] and [`TIMES`].
    pub(crate) fn show(
        &self,
        requested: &[String],
        queue: &Name,
        naming: &QueueNaming,
    ) -> Result<BTreeMap<String, String>, Fault> {
        let get = |settings: &Self, name: &str| settings.get(name, queue, naming);
        let entry = |name: &str| Some((name.to_owned(), get(self, name)?));
        let is_set = |name: &&str| get(self, name) != get(&Self::default(), name);
        let mut shown = BTreeMap::new();
        for name in requested {
            if name == "All" {
                let names = COMMON_ATTRIBUTES.into_iter().chain(FIFO_ATTRIBUTES);
                let optional = OPTIONAL_ATTRIBUTES.into_iter().filter(is_set);
                shown.extend(names.chain(optional).filter_map(entry));
            } else if is_queue_attribute(name) {
                if let Some(value) = get(self, name) {
                    shown.insert(name.clone(), value);
                }
            } else {
                return Err(unknown_attribute(name));
            }
        }
        Ok(shown)
    }

    /// Returns the value of an attribute, or `None` if the queue does not have it.
    fn get(&self, name: &str, queue: &Name, naming: &QueueNaming) -> Option<String> {
        let config = &self.config;
        let stored_or = |default: &str| Some(self.stored(name).unwrap_or(default).to_owned());
        match name {
            "VisibilityTimeout" => Some((config.policy.ack_timeout_ms / 1_000).to_string()),
            "MessageRetentionPeriod" => {
                Some(config.ttl_ms.map_or(MAX_RETENTION_SECONDS, |ms| ms / 1_000).to_string())
            }
            "DelaySeconds" => Some((config.delay_ms / 1_000).to_string()),
            WAIT => stored_or("0"),
            MAX_SIZE => stored_or("1048576"),
            SSE => Some("false".to_owned()),
            DATA_KEY_REUSE | REDRIVE_ALLOW | POLICY => self.stored(name).map(str::to_owned),
            "QueueArn" => Some(naming.arn(queue)),
            "FifoQueue" if config.fifo => Some("true".to_owned()),
            CONTENT_BASED if config.fifo => stored_or("false"),
            DEDUP_SCOPE if config.fifo => stored_or("queue"),
            THROUGHPUT_LIMIT if config.fifo => stored_or("perQueue"),
            "RedrivePolicy" => {
                let target = config.dead_letter.as_ref()?;
                let max = config.policy.max_deliveries?;
                let policy =
                    json!({ "deadLetterTargetArn": naming.arn(target), "maxReceiveCount": max });
                Some(policy.to_string())
            }
            "MaxPriority" => Some(config.max_priority.to_string()),
            "MaxMessages" => Some(config.max_messages.to_string()),
            "MaxBytes" => Some(config.max_bytes.to_string()),
            "MaxInFlight" => Some(config.max_in_flight.unwrap_or(0).to_string()),
            "OverflowPolicy" => Some(match config.overflow {
                Overflow::Reject => "reject".to_owned(),
                Overflow::DropOldest => "drop-oldest".to_owned(),
            }),
            _ => None,
        }
    }

    fn stored(&self, name: &str) -> Option<&str> {
        self.metadata.attributes.get(name).map(String::as_str)
    }

    fn stored_number(&self, name: &str, default: u64) -> u64 {
        self.stored(name).and_then(|value| value.parse().ok()).unwrap_or(default)
    }

    /// Stores an attribute in the metadata, which omits default values.
    fn store(&mut self, name: &str, value: &str, default: &str) {
        if value == default {
            self.metadata.attributes.remove(name);
        } else {
            self.metadata.attributes.insert(name.to_owned(), value.to_owned());
        }
    }

    fn store_number(
        &mut self,
        name: &str,
        value: &str,
        bounds: RangeInclusive<u64>,
        default: u64,
    ) -> Result<(), Fault> {
        let value = number(name, value, bounds)?;
        self.store(name, &value.to_string(), &default.to_string());
        Ok(())
    }

    /// Stores one of two values, of which the first is the default.
    fn store_choice(&mut self, name: &str, value: &str, choices: [&str; 2]) -> Result<(), Fault> {
        let [default, alternative] = choices;
        let Some(chosen) = choices.iter().find(|choice| choice.eq_ignore_ascii_case(value)) else {
            return Err(Fault::attribute(name, &format!("Must be {default} or {alternative}.")));
        };
        self.store(name, chosen, default);
        Ok(())
    }
}

/// Returns true if `GetQueueAttributes` knows the attribute.
pub(super) fn is_queue_attribute(name: &str) -> bool {
    let lists: [&[&str]; 5] =
        [&COMMON_ATTRIBUTES, &FIFO_ATTRIBUTES, &OPTIONAL_ATTRIBUTES, &COUNTS, &TIMES];
    lists.iter().any(|names| names.contains(&name))
}

fn check_redrive_allow_policy(value: &str) -> Result<(), Fault> {
    let invalid = |reason: &str| Err(Fault::attribute(REDRIVE_ALLOW, reason));
    if value.is_empty() {
        return Ok(());
    }
    let Ok(policy) = serde_json::from_str::<RedriveAllowPolicy>(value) else {
        return invalid("Redrive allow policy is not a valid JSON map.");
    };
    let sources = policy.source_queue_arns.len();
    match policy.redrive_permission.as_deref() {
        Some("allowAll" | "denyAll") if sources == 0 => Ok(()),
        Some("byQueue") if (1..=MAX_SOURCES).contains(&sources) => Ok(()),
        Some("byQueue") => invalid("byQueue requires 1 to 10 sourceQueueArns."),
        Some("allowAll" | "denyAll") => invalid("sourceQueueArns is only valid with byQueue."),
        _ => invalid("redrivePermission must be allowAll, denyAll or byQueue."),
    }
}

/// Rejects a value that requests encryption or access control, because the broker would not provide it.
fn check_enforced(name: &str, value: &str) -> Result<(), Fault> {
    match name {
        SSE if boolean(name, value)? => Err(Fault::attribute(name, NO_ENCRYPTION)),
        KMS_KEY if !value.is_empty() => Err(Fault::attribute(name, NO_ENCRYPTION)),
        POLICY if !value.is_empty() => check_policy(value),
        _ => Ok(()),
    }
}

/// Accepts only a policy without statements.
fn check_policy(text: &str) -> Result<(), Fault> {
    let Ok(Value::Object(policy)) = serde_json::from_str(text) else {
        return Err(Fault::attribute(POLICY, "Must be a JSON object."));
    };
    let is_inert = |(field, value): (&String, &Value)| {
        matches!(field.as_str(), "Version" | "Id") || value.as_array().is_some_and(Vec::is_empty)
    };
    if policy.iter().all(is_inert) { Ok(()) } else { Err(Fault::attribute(POLICY, NO_POLICIES)) }
}

fn number(name: &str, value: &str, bounds: RangeInclusive<u64>) -> Result<u64, Fault> {
    let min = bounds.start();
    let max = bounds.end();
    let number = value.parse().ok().filter(|number| bounds.contains(number));
    number
        .ok_or_else(|| Fault::attribute(name, &format!("Must be an integer from {min} to {max}.")))
}

fn boolean(name: &str, value: &str) -> Result<bool, Fault> {
    let value = value.to_ascii_lowercase().parse();
    value.map_err(|_| Fault::attribute(name, "Must be true or false."))
}

pub(super) fn unknown_attribute(name: &str) -> Fault {
    let name: String = name.chars().take(100).collect();
    Fault::new(Code::InvalidAttributeName, format!("Unknown Attribute {name}."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn naming() -> QueueNaming {
        let text = str::to_owned;
        QueueNaming { base: text("http://h"), account: text("000000000000"), region: text("r") }
    }

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    fn queue(attributes: &[(&str, &str)]) -> Result<(Name, Settings), Fault> {
        let attributes = map(attributes);
        let name = if attributes.contains_key("FifoQueue") { "q.fifo" } else { "q" };
        let (name, mut settings) = Settings::new(name, &attributes)?;
        settings.set_all(&attributes, &naming())?;
        Ok((name, settings))
    }

    fn shown(attributes: &[(&str, &str)], requested: &[&str]) -> BTreeMap<String, String> {
        let (name, settings) = queue(attributes).unwrap();
        let requested: Vec<_> = requested.iter().map(|name| (*name).to_owned()).collect();
        settings.show(&requested, &name, &naming()).unwrap()
    }

    #[test]
    fn attributes_round_trip() {
        let dead =
            "{\"deadLetterTargetArn\":\"arn:aws:sqs:r:000000000000:d\",\"maxReceiveCount\":3}";
        let allow = "{\"redrivePermission\":\"denyAll\"}";
        for (name, value) in [
            ("VisibilityTimeout", "0"),
            ("VisibilityTimeout", "43200"),
            ("DelaySeconds", "900"),
            ("MessageRetentionPeriod", "60"),
            ("MaximumMessageSize", "1024"),
            ("ReceiveMessageWaitTimeSeconds", "20"),
            ("RedrivePolicy", dead),
            ("RedriveAllowPolicy", allow),
            ("Policy", "{\"Statement\":[]}"),
            ("KmsDataKeyReusePeriodSeconds", "60"),
            ("SqsManagedSseEnabled", "false"),
            ("MaxPriority", "31"),
            ("MaxMessages", "7"),
            ("MaxBytes", "7000"),
            ("MaxInFlight", "12"),
            ("OverflowPolicy", "drop-oldest"),
        ] {
            let expected = map(&[(name, value)]);
            assert_eq!(shown(&[(name, value)], &[name]), expected, "{name}");
            assert_eq!(shown(&[(name, value)], &["All"]).get(name), expected.get(name), "{name}");
        }
    }

    #[test]
    fn unenforced_protection_is_rejected_and_hidden_if_stored() {
        let deny = r#"{"Statement":[{"Effect":"Deny","Principal":"*","Action":"sqs:*"}]}"#;
        let allow = r#"{"Statement":{"Effect":"Allow","Principal":{"AWS":"1"},"Action":"sqs:*"}}"#;
        for attribute in
            [(SSE, "True"), (KMS_KEY, "alias/aws/sqs"), (POLICY, deny), (POLICY, allow)]
        {
            assert_eq!(queue(&[attribute]).unwrap_err().code, Code::InvalidAttributeValue);
            let (_, plain) = queue(&[(WAIT, "1")]).unwrap();
            let mut metadata = plain.metadata.clone();
            metadata.attributes.extend(map(&[attribute]));
            assert_eq!(Settings::of_queue(plain.config.clone(), metadata), plain);
        }
        assert_eq!(shown(&[(KMS_KEY, ""), (POLICY, "")], &["All"]), shown(&[], &["All"]));
    }

    #[test]
    fn new_queue_has_sqs_defaults() {
        let attributes = shown(&[], &["All"]);
        let expected = map(&[
            ("DelaySeconds", "0"),
            ("MaximumMessageSize", "1048576"),
            ("MessageRetentionPeriod", "345600"),
            ("QueueArn", "arn:aws:sqs:r:000000000000:q"),
            ("ReceiveMessageWaitTimeSeconds", "0"),
            ("SqsManagedSseEnabled", "false"),
            ("VisibilityTimeout", "30"),
        ]);
        assert_eq!(attributes, expected);
        let attributes = shown(&[("FifoQueue", "true")], &["All"]);
        assert_eq!(attributes["FifoQueue"], "true");
        assert_eq!(attributes["ContentBasedDeduplication"], "false");
        assert_eq!(attributes["DeduplicationScope"], "queue");
        assert_eq!(attributes["FifoThroughputLimit"], "perQueue");
        assert_eq!(shown(&[], &[]), BTreeMap::new());
    }

    #[test]
    fn invalid_attribute_is_rejected() {
        for (name, value) in [
            ("VisibilityTimeout", "-1"),
            ("VisibilityTimeout", "43201"),
            ("DelaySeconds", "901"),
            ("DelaySeconds", "soon"),
            ("MessageRetentionPeriod", "59"),
            ("MaximumMessageSize", "1048577"),
            ("ReceiveMessageWaitTimeSeconds", "21"),
            ("RedrivePolicy", "x"),
            ("RedrivePolicy", "{\"maxReceiveCount\":3}"),
            ("RedrivePolicy", "{\"deadLetterTargetArn\":\"d\",\"maxReceiveCount\":3}"),
            (
                "RedrivePolicy",
                "{\"deadLetterTargetArn\":\"arn:aws:sqs:r:000000000000:d\",\"maxReceiveCount\":0}",
            ),
            ("RedriveAllowPolicy", "{\"redrivePermission\":\"byQueue\"}"),
            ("RedriveAllowPolicy", "{\"redrivePermission\":\"some\"}"),
            ("Policy", "x"),
            ("SqsManagedSseEnabled", "maybe"),
            ("MaxPriority", "32"),
            ("MaxMessages", "0"),
            ("OverflowPolicy", "explode"),
        ] {
            assert_eq!(
                queue(&[(name, value)]).unwrap_err().code,
                Code::InvalidAttributeValue,
                "{name} {value}"
            );
        }
        for name in ["Colour", "QueueArn", "ApproximateNumberOfMessages", "DeduplicationScope"] {
            assert_eq!(
                queue(&[(name, "1")]).unwrap_err().code,
                Code::InvalidAttributeName,
                "{name}"
            );
        }
        let limit = [("FifoQueue", "true"), ("FifoThroughputLimit", "perMessageGroupId")];
        assert_eq!(queue(&limit).unwrap_err().code, Code::InvalidAttributeValue);
    }

    #[test]
    fn redrive_policy_accepts_string_count_and_can_be_removed() {
        let arn = "arn:aws:sqs:elsewhere:000000000000:d";
        let policy = format!("{{\"deadLetterTargetArn\":\"{arn}\",\"maxReceiveCount\":\"4\"}}");
        let (_, mut settings) = queue(&[("RedrivePolicy", &policy)]).unwrap();
        assert_eq!(settings.config.policy.max_deliveries, Some(4));
        assert_eq!(settings.config.dead_letter.as_ref().map(Name::as_str), Some("d"));
        settings.set_all(&map(&[("RedrivePolicy", "")]), &naming()).unwrap();
        assert_eq!(
            (settings.config.policy.max_deliveries, settings.config.dead_letter),
            (None, None)
        );
    }

    #[test]
    fn redrive_allow_policy_restricts_sources() {
        let (_, mut allow) = queue(&[]).unwrap();
        assert!(allow.allows("a"));
        for (policy, a, b) in [
            ("{\"redrivePermission\":\"allowAll\"}", true, true),
            ("{\"redrivePermission\":\"denyAll\"}", false, false),
            ("{\"redrivePermission\":\"byQueue\",\"sourceQueueArns\":[\"a\"]}", true, false),
        ] {
            allow.set_all(&map(&[("RedriveAllowPolicy", policy)]), &naming()).unwrap();
            assert_eq!((allow.allows("a"), allow.allows("b")), (a, b), "{policy}");
        }
    }
}
