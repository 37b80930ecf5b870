//! Hash slots: which of several groups has which keys, and how keys change hands while they are used.
//!
//! A key is in one of [`SLOTS`] slots, and a slot belongs to one group. That is data in the groups' own
//! logs: a group has a slot if its [`Table`] says so, and every change of a table is an entry that a
//! quorum has. A slot moves in this order:
//!
//! 1. the destination logs that it [expects](Table::expect) the slots, and copies their records while the
//!    source goes on writing them;
//! 2. when little is missing, the source's primary raises a [fence](Fences): writes of these slots wait;
//! 3. the destination copies up to the fence, and has a quorum confirm that;
//! 4. the source logs that it has [given](Table::give) the slots away, each with a higher epoch;
//! 5. the destination logs that they are [its own](Table::claim).
//!
//! Between 4 and 5 nobody has them. [`Course`] is the destination's part. Whatever fails, it begins by
//! [settling](Next::Settle) with the source what has happened, so that nothing has to be remembered but
//! what is in the two logs.
//!
//! **Invariant:** a slot is nobody's sooner than it is two groups'.
//! **Invariant:** nothing is given away that a quorum of the destination does not have.
//! **Invariant:** a fence is worth nothing in another epoch than the one it was raised in.

mod fences;
mod group_tag;
mod migration;
mod plan;
mod set;
mod table;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::command::{Record, Space};

pub use fences::{Fence, Fences};
pub use group_tag::{Mark, is_foreign};
pub use migration::{Course, Next};
pub use plan::{Holding, balance};
pub use set::{InvalidSlots, SlotSet};
pub use table::{Arrival, Fate, InvalidTable, Refused, Table};

/// How many slots there are.
pub const SLOTS: u16 = 1024;

/// One of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Slot(u16);

impl Slot {
    /// The slot of a user's key: CRC-16 (XMODEM) of it, modulo [`SLOTS`]. Of a key with `{...}` in it, only
    /// what is in the first pair of braces counts, unless that is empty: so keys can be kept together.
    ///
    /// It is what Redis Cluster computes, modulo 1,024.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        Self(crc16(tag(key)) % SLOTS)
    }

    /// The slot that a stored record moves with; none if it belongs to the group.
    ///
    /// `value` is the record's. What is left of an idempotency key that was removed tells no slot.
    #[must_use]
    pub fn of_stored(key: &[u8], value: Option<&[u8]>) -> Option<Self> {
        let (space, name) = key.split_first()?;
        match (*space, value) {
            (space, _) if space == Space::User as u8 => Some(Self::of(name)),
            (space, Some(value)) if space == Space::Request as u8 => {
                // More may follow.
                let slot = value.get(FINGERPRINT_BYTES..)?.first_chunk()?;
                Self::new(u16::from_le_bytes(*slot))
            }
            _ => None,
        }
    }

    /// The slot of this number, if there is one.
    #[must_use]
    pub fn new(number: u16) -> Option<Self> {
        (number < SLOTS).then_some(Self(number))
    }

    /// From 0 to 1,023.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// All of them, in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..SLOTS).map(Self)
    }
}

const FINGERPRINT_BYTES: usize = size_of::<u128>();

/// The value of an idempotency key: what was asked, and in which slot if there are several groups.
#[must_use]
pub fn request(fingerprint: u128, slot: Option<Slot>) -> Bytes {
    let mut value = BytesMut::with_capacity(FINGERPRINT_BYTES + size_of::<u16>());
    value.put_u128_le(fingerprint);
    if let Some(slot) = slot {
        value.put_u16_le(slot.0);
    }
    value.freeze()
}

/// Whether `record` is of an idempotency key that was used for the same request.
#[must_use]
pub fn is_request(record: &Record, fingerprint: u128) -> bool {
    record.value.starts_with(&fingerprint.to_le_bytes())
}

/// The part of a key that its slot depends on.
fn tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|byte| *byte == b'{') else { return key };
    let inner = &key[open + 1..];
    match inner.iter().position(|byte| *byte == b'}') {
        Some(close @ 1..) => &inner[..close],
        Some(_) | None => key,
    }
}

const CRC16: [u16; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc, byte| (crc << 8) ^ CRC16[usize::from((crc >> 8) as u8 ^ byte)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_the_one_that_others_compute() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        // Redis Cluster has `foo` in 12182 and `hello` in 866 of its 16384 slots.
        assert_eq!(Slot::of(b"foo").number(), 12182 % SLOTS);
        assert_eq!(Slot::of(b"hello").number(), 866);
    }

    #[test]
    fn keys_with_the_same_tag_are_in_one_slot() {
        let slot = Slot::of(b"user1000");
        assert_eq!(Slot::of(b"{user1000}.following"), slot);
        assert_eq!(Slot::of(b"a{user1000}b{c}"), slot);
        for whole in [&b"foo{}{bar}"[..], b"{", b"}{", b"a{b"] {
            assert_eq!(tag(whole), whole);
        }
        assert_eq!(tag(b"foo{{bar}}zap"), b"{bar");
    }

    #[test]
    fn a_repeatable_request_moves_with_its_key() {
        let slot = Slot::of(b"a");
        let key = Space::Request.key(b"once");
        assert_eq!(Slot::of_stored(&key, Some(&request(7, Some(slot)))), Some(slot));
        assert_eq!(Slot::of_stored(&key, Some(&request(7, None))), None);
        assert_eq!(Slot::of_stored(&key, None), None);
        assert_eq!(Slot::of_stored(&Space::User.key(b"a"), None), Some(slot));
        assert_eq!(Slot::of_stored(&Space::Slots.key(b"a"), None), None);
    }
}
