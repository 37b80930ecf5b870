//! The request and the list of topics that include the settings in Kafka's terms.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{KeyHash, Retention, TopicResponse};

/// Topic settings. With `PUT`, omitted fields take their defaults. With `PATCH`, omitted fields
/// keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = TopicSpec, example = json!({"partitions": 3, "retention": {"seconds": 604800}}))]
#[non_exhaustive]
pub struct TopicPutRequest {
    /// Number of partitions, 1 to 1,024. Default: 1 for a new topic, unchanged for an existing one.
    /// The number can only grow, and consumers read added partitions from their start. Adding
    /// partitions remaps keys, idempotency keys and producer ids: a retry of an earlier publish may
    /// be stored twice, and an idempotent producer must start a new epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// Target number of replicas per partition, 1 to 7. Default: `broker.default_replicas` for a
    /// new topic, unchanged for an existing one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// Retention limits; `{}` keeps messages forever. That is also the default, unless
    /// `broker.default_retention` is set. A new topic then gets that retention if it is not
    /// compacted, and an existing topic keeps its own.
    #[serde(skip_serializing_if = "Retention::is_unlimited")]
    pub retention: Retention,
    /// If true, the topic keeps the latest message of each key and removes older ones. Every message
    /// then needs a key, a message without a body deletes its key, and `partitions` cannot grow. To
    /// switch an existing topic, set `cleanup.policy` in `settings`. Default: false for a new topic,
    /// unchanged for an existing one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compact_by_key: Option<bool>,
    /// The hash function that selects the partition of a key. It is fixed at creation. Default:
    /// `murmur2` for a new topic, unchanged for an existing one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_hash: Option<KeyHash>,
    /// Further settings under the names of Kafka's topic settings, such as `compression.type` and
    /// `min.compaction.lag.ms`. `{}` resets all of them. Default: none for a new topic, unchanged for
    /// an existing one.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "setting_texts")]
    pub settings: Option<BTreeMap<String, String>>,
}

/// All topics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = TopicList)]
#[non_exhaustive]
pub struct TopicListResponse {
    /// The topics, ordered by name.
    pub topics: Vec<TopicResponse>,
}

/// Deserializes settings whose values may be numbers and booleans as well as strings.
fn setting_texts<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<BTreeMap<String, String>>, D::Error> {
    let Some(values) = Option::<BTreeMap<String, Value>>::deserialize(deserializer)? else {
        return Ok(None);
    };
    let mut texts = BTreeMap::new();
    for (name, value) in values {
        let text = match value {
            Value::Null => continue,
            Value::String(text) => text,
            Value::Bool(_) | Value::Number(_) => value.to_string(),
            Value::Array(_) | Value::Object(_) => {
                return Err(D::Error::custom("a setting must be a string, a number or a boolean"));
            }
        };
        texts.insert(name, text);
    }
    Ok(Some(texts))
}
