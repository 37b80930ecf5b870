//! Names, offsets and ids.

use std::fmt;

use consensus::NodeId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

/// Milliseconds since the Unix epoch. Always supplied by the caller; this crate reads no clock.
pub type Millis = u64;

/// Identifies one step of a client's request, which a group applies at most once. See
/// [`request_results`](crate::request_results).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId {
    digest: [u8; 16],
    step: u32,
}

impl RequestId {
    /// The entry version that introduced request IDs.
    pub const VERSION: u8 = 10;

    /// Returns step 0 of the request with this digest.
    #[must_use]
    pub const fn new(digest: [u8; 16]) -> Self {
        Self { digest, step: 0 }
    }

    /// Returns another step of the same request.
    #[must_use]
    pub const fn step(self, step: u32) -> Self {
        Self { step, ..self }
    }
}

/// A validated topic, subscription or queue name: 1 to 249 characters of `A-Z a-z 0-9 . _ -`, other
/// than `.` and `..`. Names are case-sensitive, as in SQS.
///
/// Queues and exchanges can also have an [extended](Self::extended) name. Parsing and text formats
/// reject those, so that only a caller that expects one gets one. Binary formats accept them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(into = "String")]
pub struct Name(String);

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let is_text_format = deserializer.is_human_readable();
        let name = String::deserialize(deserializer)?;
        if is_text_format {
            Self::try_from(name).map_err(D::Error::custom)
        } else {
            Self::extended(name).map_err(D::Error::custom)
        }
    }
}

/// An extended name is empty, too long or a dot segment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid name `{shown}`: use 1 to 255 bytes of UTF-8, other than `.` and `..`")]
pub struct InvalidExtendedName {
    shown: String,
}

/// A name has an invalid character or length.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid name `{shown}`: use 1 to 249 characters from A-Z, a-z, 0-9, `.`, `_` and `-`")]
pub struct InvalidName {
    shown: String,
}

impl Name {
    /// Longest name of a queue, in bytes.
    pub const MAX_BYTES: usize = 80;
    /// Longest name of a topic, in bytes, as in Kafka.
    pub const MAX_TOPIC_BYTES: usize = 249;
    /// Longest extended name, in bytes, as in AMQP.
    pub const MAX_EXTENDED_BYTES: usize = 255;

    /// Validates the name of a queue or exchange that may contain any character.
    ///
    /// # Errors
    ///
    /// Fails unless the name has 1 to 255 bytes, and for `.` and `..`, which no URL can address.
    pub fn extended(name: impl Into<String>) -> Result<Self, InvalidExtendedName> {
        let name = name.into();
        if (1..=Self::MAX_EXTENDED_BYTES).contains(&name.len()) && name != "." && name != ".." {
            Ok(Self(name))
        } else {
            Err(InvalidExtendedName { shown: name.chars().take(40).collect() })
        }
    }

    /// Returns true if a queue with this name needs entry version 12: the name has more than 80
    /// bytes, or a character outside of `A-Z a-z 0-9 . _ -`.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        !names::is_valid(&self.0, Self::MAX_BYTES)
    }

    /// Returns true if the name is valid for a subscription: at most 64 bytes and no upper case. A
    /// topic with another name needs entry version 9.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.0.len() <= 64 && !self.0.bytes().any(|byte| byte.is_ascii_uppercase())
    }
}

names::impl_name!(Name, InvalidName, Name::MAX_TOPIC_BYTES);

/// The position of a message in its partition. The first is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Offset(pub u64);

/// The id of a message in its queue. Ids increase and are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MessageId(pub u64);

/// The id of a subscription. A re-created subscription gets a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SubscriptionId(pub u64);

/// Identifies one incarnation of a group's leader. Epochs are never reused, so an ack id from
/// before a restart cannot match a delivery made after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(pub u64);

/// Identifies a client's connection, which can own exclusive queues and consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId {
    broker: NodeId,
    run: u64,
    number: u64,
}

impl SessionId {
    /// Identifies the session with this `number` in one run of a broker's process.
    #[must_use]
    pub const fn new(broker: NodeId, run: u64, number: u64) -> Self {
        Self { broker, run, number }
    }

    /// The broker that holds the connection.
    #[must_use]
    pub const fn broker(self) -> NodeId {
        self.broker
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{}", self.broker.0, self.run, self.number)
    }
}

/// Returns a stable 64-bit hash (FNV-1a) of a key or message group. It selects the partition and is
/// stored instead of the text. A collision only makes two groups wait for each other.
#[must_use]
pub fn stable_hash(text: &[u8]) -> u64 {
    let fnv = text.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    // FNV's low bits are weak, and partitions are chosen by them.
    let mixed = (fnv ^ (fnv >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    mixed ^ (mixed >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_rejects_invalid_characters_and_lengths() {
        for valid in ["a", "orders.created", "x_1-2", "Orders.fifo", &"a".repeat(249)] {
            assert!(valid.parse::<Name>().is_ok(), "{valid}");
        }
        for bad in ["", ".", "..", "a/b", "a b", "ä", "a\0", &"a".repeat(250)] {
            assert!(bad.parse::<Name>().is_err(), "{bad}");
        }
    }

    #[test]
    fn extended_name_is_limited_in_bytes_and_decodes_only_from_binary_formats() {
        for valid in ["w1@host.celery.pidbox", "a/b c", &"a".repeat(81), &"€".repeat(85)] {
            let name = Name::extended(valid).unwrap();
            assert!(name.is_extended(), "{valid}");
            assert_eq!(postcard::from_bytes(&postcard::to_stdvec(&name).unwrap()), Ok(name));
        }
        for bad in ["", ".", "..", &"€".repeat(86)] {
            assert!(Name::extended(bad).is_err(), "{bad}");
        }
        assert!(!Name::extended("a".repeat(80)).unwrap().is_extended());
        let text = serde::de::value::StrDeserializer::<serde::de::value::Error>::new("a/b");
        assert!(Name::deserialize(text).is_err());
    }

    #[test]
    fn keys_spread_over_partitions() {
        let mut counts = [0_u32; 8];
        for key in 0..8_000 {
            let hash = stable_hash(format!("key-{key}").as_bytes());
            counts[usize::try_from(hash % 8).unwrap()] += 1;
        }
        assert!(counts.iter().all(|count| (800..1_200).contains(count)), "{counts:?}");
    }
}
