//! Names, offsets and ids.

use serde::{Deserialize, Serialize};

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
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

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
    fn keys_spread_over_partitions() {
        let mut counts = [0_u32; 8];
        for key in 0..8_000 {
            let hash = stable_hash(format!("key-{key}").as_bytes());
            counts[usize::try_from(hash % 8).unwrap()] += 1;
        }
        assert!(counts.iter().all(|count| (800..1_200).contains(count)), "{counts:?}");
    }
}
