//! Sharding by hash slots, with live slot migration between groups.
//!
//! Each key maps to one of [`SLOTS`] slots, and each slot belongs to one group. Ownership is stored
//! in the groups' own logs: a group owns a slot if its [`Table`] says so, and every table change is
//! a quorum-acknowledged entry. A migration has five steps:
//!
//! 1. The destination logs that it [expects](Table::expect) the slots, and copies their records
//!    while the source still accepts writes.
//! 2. When the copy has nearly caught up, the source's primary raises a [fence](Fences), which
//!    blocks writes to these slots.
//! 3. The destination copies up to the fence and waits for its quorum.
//! 4. The source logs that it has [given](Table::give) the slots away, which increments their
//!    epochs.
//! 5. The destination logs that it [claims](Table::claim) them.
//!
//! Between steps 4 and 5 the slots have no owner. [`Migration`] is the destination's state machine.
//! After any failure it first [reconciles](MigrationStep::Settle) with the source, so the two logs
//! are the only persistent state.
//!
//! **Invariant:** a slot may have no owner, but never two.
//! **Invariant:** the source gives slots away only when a quorum of the destination has their
//! records.
//! **Invariant:** a fence is valid only in the epoch in which it was raised.

mod fences;
mod group_tag;
mod migration;
mod plan;
mod restore;
mod set;
mod table;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::command::{Record, Space};

pub use fences::{Fence, Fences};
pub use group_tag::{GroupTag, is_foreign};
pub use migration::{Migration, MigrationStep};
pub use plan::{Holding, balance};
pub use restore::{Claim, CoverageError, Ownership, check_coverage, initial_table};
pub use set::{InvalidSlots, SlotSet};
pub use table::{Arrival, HandoverState, InvalidTable, Refused, Table};

/// The number of slots.
pub const SLOTS: u16 = 1024;

/// A hash slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Slot(u16);

impl Slot {
    /// Returns the slot of a user key: its CRC-16 (XMODEM) modulo [`SLOTS`], as in Redis Cluster
    /// but with 1,024 slots.
    ///
    /// If the key has a non-empty hash tag in its first `{...}`, only the tag is hashed. This keeps
    /// related keys in one slot.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        Self(crc16(tag(key)) % SLOTS)
    }

    /// Returns the slot with which a stored record migrates, or `None` if it stays with the group.
    ///
    /// An idempotency key stores its slot in `value`, so a removed one has no slot.
    #[must_use]
    pub fn of_stored(key: &[u8], value: Option<&[u8]>) -> Option<Self> {
        let (space, name) = key.split_first()?;
        if *space == Space::User as u8 {
            return Some(Self::of(name));
        }
        if *space != Space::Request as u8 {
            return None;
        }
        let request = value?;
        // Further fields may follow the slot.
        let slot = request.get(FINGERPRINT_BYTES..)?.first_chunk()?;
        Self::new(u16::from_le_bytes(*slot))
    }

    /// Returns the slot with this number, if it is in range.
    #[must_use]
    pub fn new(number: u16) -> Option<Self> {
        (number < SLOTS).then_some(Self(number))
    }

    /// Returns the slot number, from 0 to 1,023.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// Iterates over all slots in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..SLOTS).map(Self)
    }
}

const FINGERPRINT_BYTES: usize = size_of::<u128>();

/// Encodes the value of an idempotency key: the request's fingerprint and, in a sharded store, its
/// slot.
#[must_use]
pub fn request(fingerprint: u128, slot: Option<Slot>) -> Bytes {
    let mut value = BytesMut::with_capacity(FINGERPRINT_BYTES + size_of::<u16>());
    value.put_u128_le(fingerprint);
    if let Some(slot) = slot {
        value.put_u16_le(slot.0);
    }
    value.freeze()
}

/// Returns true if the idempotency key `record` was used for a request with this fingerprint.
#[must_use]
pub fn is_request(record: &Record, fingerprint: u128) -> bool {
    record.value.starts_with(&fingerprint.to_le_bytes())
}

/// Returns the key's hash tag, or the whole key if it has none.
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

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Course, Fate, Mark, Next};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_matches_redis_cluster() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        // Redis Cluster has `foo` in 12182 and `hello` in 866 of its 16384 slots.
        assert_eq!(Slot::of(b"foo").number(), 12182 % SLOTS);
        assert_eq!(Slot::of(b"hello").number(), 866);
    }

    #[test]
    fn keys_with_same_hash_tag_share_slot() {
        let slot = Slot::of(b"user1000");
        assert_eq!(Slot::of(b"{user1000}.following"), slot);
        assert_eq!(Slot::of(b"a{user1000}b{c}"), slot);
        for untagged in [&b"foo{}{bar}"[..], b"{", b"}{", b"a{b"] {
            assert_eq!(tag(untagged), untagged);
        }
        assert_eq!(tag(b"foo{{bar}}zap"), b"{bar");
    }

    #[test]
    fn idempotency_key_migrates_with_its_user_key() {
        let slot = Slot::of(b"a");
        let key = Space::Request.key(b"once");
        assert_eq!(Slot::of_stored(&key, Some(&request(7, Some(slot)))), Some(slot));
        assert_eq!(Slot::of_stored(&key, Some(&request(7, None))), None);
        assert_eq!(Slot::of_stored(&key, None), None);
        assert_eq!(Slot::of_stored(&Space::User.key(b"a"), None), Some(slot));
        assert_eq!(Slot::of_stored(&Space::Slots.key(b"a"), None), None);
    }
}
