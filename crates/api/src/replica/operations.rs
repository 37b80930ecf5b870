//! Increments, TTL changes and multi-key reads.

use std::fmt;

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::{Item, MAX_BATCH_OPERATIONS, Written};

/// Atomically adds to the integer in a key.
pub const INCREMENT: &str = "/v1/increment/{*key}";
/// Sets or removes the TTL of a key.
pub const TTL: &str = "/v1/ttl/{*key}";
/// Reads several keys from one consistent view.
pub const BATCH_GET: &str = "/v1/batch/get";
/// Response header of a read: the key's remaining TTL in seconds, rounded up.
pub const TTL_HEADER: &str = "x-ttl-seconds";

/// Request to add to the integer in a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct IncrementRequest {
    /// Amount to add, which may be negative. Default: 1.
    pub by: i64,
    /// Time to live in seconds, 1 to 316,224,000, if the increment creates the key. An existing key
    /// keeps its TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
}

impl IncrementRequest {
    /// Creates a request.
    #[must_use]
    pub const fn new(by: i64, ttl_seconds: Option<u64>) -> Self {
        Self { by, ttl_seconds }
    }
}

impl Default for IncrementRequest {
    fn default() -> Self {
        Self::new(1, None)
    }
}

/// Result of an increment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct IncrementResponse {
    /// The value after the increment.
    pub value: i64,
    /// The new version and its durability.
    #[serde(flatten)]
    pub written: Written,
}

impl IncrementResponse {
    /// Creates a response.
    #[must_use]
    pub const fn new(value: i64, written: Written) -> Self {
        Self { value, written }
    }
}

/// Request to set the TTL of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TtlRequest {
    /// Time to live in seconds from now, 1 to 316,224,000.
    pub ttl_seconds: u64,
}

impl TtlRequest {
    /// Creates a request.
    #[must_use]
    pub const fn new(ttl_seconds: u64) -> Self {
        Self { ttl_seconds }
    }
}

/// Request to read several keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BatchGetRequest {
    /// 1 to 1,024 keys, percent-encoded as in a URL.
    #[serde(deserialize_with = "bounded_keys")]
    pub keys: Vec<String>,
}

impl BatchGetRequest {
    /// Creates a request for keys that are already percent-encoded.
    #[must_use]
    pub const fn new(keys: Vec<String>) -> Self {
        Self { keys }
    }
}

/// Stops at the first excess key. A body of tiny keys would otherwise take 10 times its size.
fn bounded_keys<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    struct KeysVisitor;

    impl<'de> Visitor<'de> for KeysVisitor {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an array of keys")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Self::Value, A::Error> {
            let mut keys = Vec::new();
            while let Some(key) = array.next_element()? {
                if keys.len() == MAX_BATCH_OPERATIONS {
                    let limit = format!("the limit is {MAX_BATCH_OPERATIONS} keys per request");
                    return Err(A::Error::custom(limit));
                }
                keys.push(key);
            }
            Ok(keys)
        }
    }

    deserializer.deserialize_seq(KeysVisitor)
}

/// Result of a multi-key read. Each requested key appears once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BatchGetResponse {
    /// The keys that exist, with their values, in the order of the request.
    pub items: Vec<Item>,
    /// The keys that do not exist, percent-encoded, in the order of the request.
    pub missing: Vec<String>,
}

impl BatchGetResponse {
    /// Creates a response.
    #[must_use]
    pub const fn new(items: Vec<Item>, missing: Vec<String>) -> Self {
        Self { items, missing }
    }
}
