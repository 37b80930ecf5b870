//! Ack ids (receipt handles), with which a consumer settles a delivery.

use serde::{Deserialize, Serialize};

use std::fmt;
use std::str::FromStr;

use crate::ids::Epoch;

/// Identifies one delivery of one message. Its text form is six dot-separated hexadecimal numbers.
///
/// It contains everything that can change while the message is in flight, so a stale id is always
/// recognized: a re-created queue has a new group, a seek starts a new generation, and a new leader
/// has a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckId {
    /// The Raft group of the queue or partition.
    pub group: u64,
    /// The subscription; 0 in a queue.
    pub subscription: u64,
    /// The subscription's generation, which every seek increments.
    pub generation: u32,
    /// The message id or offset.
    pub message: u64,
    /// The delivery number.
    pub delivery: u32,
    /// The epoch of the leader that made the delivery.
    pub epoch: Epoch,
}

/// The text is not a valid ack id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid ack id")]
pub struct InvalidAckId;

impl fmt::Display for AckId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl AckId {
    /// Returns the text form. Bypasses `fmt`, because every delivery needs one.
    #[must_use]
    pub fn text(&self) -> String {
        let Self { group, subscription, generation, message, delivery, epoch } = *self;
        let numbers = [group, subscription, generation.into(), message, delivery.into(), epoch.0];
        let mut text = String::with_capacity(64);
        for number in numbers {
            if !text.is_empty() {
                text.push('.');
            }
            push_hex(&mut text, number);
        }
        text
    }
}

fn push_hex(text: &mut String, number: u64) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let count = (u64::BITS - number.leading_zeros()).div_ceil(4).max(1);
    let digit = |position: u32| char::from(DIGITS[(number >> (4 * position) & 15) as usize]);
    text.extend((0..count).rev().map(digit));
}

impl FromStr for AckId {
    type Err = InvalidAckId;

    fn from_str(text: &str) -> Result<Self, InvalidAckId> {
        let mut parts = text.split('.').map(|part| match part.as_bytes() {
            // `from_str_radix` would accept a sign.
            [b'+' | b'-', ..] => Err(InvalidAckId),
            _ => u64::from_str_radix(part, 16).map_err(|_| InvalidAckId),
        });
        let mut next = || parts.next().ok_or(InvalidAckId)?;
        let narrow = |number: u64| u32::try_from(number).map_err(|_| InvalidAckId);
        let id = Self {
            group: next()?,
            subscription: next()?,
            generation: narrow(next()?)?,
            message: next()?,
            delivery: narrow(next()?)?,
            epoch: Epoch(next()?),
        };
        if parts.next().is_some() { Err(InvalidAckId) } else { Ok(id) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ack_id_round_trips_through_text(
            (group, subscription, message, epoch) in any::<(u64, u64, u64, u64)>(),
            (generation, delivery) in any::<(u32, u32)>(),
        ) {
            let epoch = Epoch(epoch);
            let id = AckId { group, subscription, generation, message, delivery, epoch };
            let text = id.to_string();
            prop_assert_eq!(text.parse(), Ok(id));
            let numbers = [group, subscription, generation.into(), message, delivery.into(), epoch.0];
            let expected = numbers.map(|number| format!("{number:x}"));
            prop_assert_eq!(text, expected.join("."));
        }

        #[test]
        fn arbitrary_text_parses_without_panic(text in "[0-9a-g.+-]{0,40}|.*") {
            if let Ok(id) = text.parse::<AckId>() {
                prop_assert_eq!(id.to_string().parse(), Ok(id));
            }
        }
    }
}
