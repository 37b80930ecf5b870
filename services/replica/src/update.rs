//! Increments and TTL changes: the read-modify-write operations on one key.

use bytes::Bytes;
use replication::command::{Change, Record};
use serde::{Deserialize, Serialize};

use crate::write::{Effects, Procedure, State, WriteError};

/// Length of `i64::MIN` in decimal.
const MAX_INTEGER_BYTES: usize = 20;

/// A change to one key that depends on its current record.
#[derive(Debug)]
pub(crate) struct Update {
    /// Includes the key space.
    pub(crate) key: Bytes,
    pub(crate) kind: UpdateKind,
}

/// The operation of an [`Update`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum UpdateKind {
    /// Adds to a decimal integer. A missing key counts as 0 and gets `ttl_ms`.
    Increment { by: i64, ttl_ms: Option<u64> },
    /// Sets or removes the TTL of an existing key.
    SetTtl { ttl_ms: Option<u64> },
}

/// The result of an [`Update`]. Idempotency records store it, so add variants only at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum UpdateReply {
    Incremented(i64),
    TtlSet,
    KeyNotFound,
    NotInteger,
    Overflow,
}

impl UpdateReply {
    fn encode(self) -> Bytes {
        postcard::to_extend(&self, Vec::new()).expect("a reply is always serializable").into()
    }

    pub(crate) fn decode(reply: &[u8]) -> Result<Self, postcard::Error> {
        postcard::from_bytes(reply)
    }
}

impl Update {
    /// Returns the put that replaces `current`, unless the update is rejected.
    fn evaluate(&self, current: Option<Record>, now_ms: u64) -> (Option<Change>, UpdateReply) {
        let expiry = |ttl_ms: Option<u64>| ttl_ms.map(|ttl_ms| now_ms + ttl_ms);
        let put = |value, content_type, expires_at_ms| {
            Some(Change::Put { key: self.key.clone(), value, content_type, expires_at_ms })
        };
        let decimal = |number: i64| Bytes::from(number.to_string());
        match (self.kind, current) {
            (UpdateKind::SetTtl { .. }, None) => (None, UpdateReply::KeyNotFound),
            (UpdateKind::SetTtl { ttl_ms }, Some(record)) => {
                (put(record.value, record.content_type, expiry(ttl_ms)), UpdateReply::TtlSet)
            }
            (UpdateKind::Increment { by, ttl_ms }, None) => {
                let content_type = Some("text/plain".to_owned());
                (put(decimal(by), content_type, expiry(ttl_ms)), UpdateReply::Incremented(by))
            }
            (UpdateKind::Increment { by, .. }, Some(record)) => {
                match parse_integer(&record.value).map(|number| number.checked_add(by)) {
                    None => (None, UpdateReply::NotInteger),
                    Some(None) => (None, UpdateReply::Overflow),
                    Some(Some(sum)) => (
                        put(decimal(sum), record.content_type, record.expires_at_ms),
                        UpdateReply::Incremented(sum),
                    ),
                }
            }
        }
    }
}

impl Procedure for Update {
    fn name(&self) -> &'static str {
        match self.kind {
            UpdateKind::Increment { .. } => "INCREMENT",
            UpdateKind::SetTtl { .. } => "TTL",
        }
    }

    fn keys(&self) -> &[Bytes] {
        std::slice::from_ref(&self.key)
    }

    fn run(&self, state: &mut dyn State, now_ms: u64) -> Result<Effects, WriteError> {
        let (change, reply) = self.evaluate(state.get(&self.key)?, now_ms);
        Ok(Effects { changes: Vec::from_iter(change), reply: reply.encode(), ..Effects::default() })
    }
}

/// Parses a canonical decimal integer, as Redis does: no `+`, leading zeros or whitespace.
fn parse_integer(value: &[u8]) -> Option<i64> {
    if value.len() > MAX_INTEGER_BYTES
        || matches!(value, [b'+', ..] | [b'0', _, ..] | [b'-', b'0', ..])
    {
        return None;
    }
    str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::UpdateReply::{Incremented, KeyNotFound, NotInteger, Overflow, TtlSet};

    #[test]
    fn stored_replies_keep_their_encoding() {
        let replies = [Incremented(42), TtlSet, KeyNotFound, NotInteger, Overflow];
        assert_eq!(replies.map(super::UpdateReply::encode).concat(), [0, 84, 1, 2, 3, 4]);
    }
}
