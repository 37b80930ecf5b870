//! Receipt handles, with which a consumer settles a delivery.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use messaging::ack::AckId;
use messaging::ids::{Epoch, Millis, stable_hash};

use super::error::{Code, Fault};

/// Maximum total visibility timeout of a delivery, including extensions: 12 hours.
pub(crate) const MAX_VISIBILITY_MS: u64 = 12 * 3_600_000;

/// The ack id and the time of a delivery.
///
/// ```text
/// base64( version (1) | group (8) | message (8) | delivery (4) | epoch (8) | received (8) | sum (8) )
/// ```
///
/// The checksum distinguishes a truncated or invented handle from an expired one. It is not a
/// secret: any consumer of a queue may settle its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReceiptHandle {
    pub(crate) ack: AckId,
    pub(crate) received_ms: Millis,
}

const VERSION: u8 = 1;
const LEN: usize = 37;

impl ReceiptHandle {
    /// Encodes the handle for the client.
    pub(crate) fn text(&self) -> String {
        let AckId { group, message, delivery, epoch, .. } = self.ack;
        let mut bytes = Vec::with_capacity(LEN + 8);
        bytes.push(VERSION);
        bytes.extend_from_slice(&group.to_be_bytes());
        bytes.extend_from_slice(&message.to_be_bytes());
        bytes.extend_from_slice(&delivery.to_be_bytes());
        bytes.extend_from_slice(&epoch.0.to_be_bytes());
        bytes.extend_from_slice(&self.received_ms.to_be_bytes());
        bytes.extend_from_slice(&stable_hash(&bytes).to_be_bytes());
        BASE64.encode(bytes)
    }

    /// Decodes a handle, which must belong to the queue in `group`.
    pub(crate) fn parse(text: &str, group: u64) -> Result<Self, Fault> {
        let handle = BASE64.decode(text).ok().and_then(|bytes| Self::decode(&bytes));
        handle.filter(|handle| handle.ack.group == group).ok_or_else(|| {
            let message = "The input receipt handle is invalid for this queue.";
            Fault::new(Code::ReceiptHandleIsInvalid, message)
        })
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (fields, checksum) = bytes.split_at_checked(LEN)?;
        if fields[0] != VERSION || checksum != stable_hash(fields).to_be_bytes() {
            return None;
        }
        let u64_at = |at: usize| fields[at..at + 8].try_into().map(u64::from_be_bytes).ok();
        let u32_at = |at: usize| fields[at..at + 4].try_into().map(u32::from_be_bytes).ok();
        let ack = AckId {
            group: u64_at(1)?,
            subscription: 0,
            generation: 0,
            message: u64_at(9)?,
            delivery: u32_at(17)?,
            epoch: Epoch(u64_at(21)?),
        };
        Some(Self { ack, received_ms: u64_at(29)? })
    }

    /// Returns true if a new timeout from `now` would exceed the total limit.
    pub(crate) fn exceeds_max_visibility(&self, now: Millis, timeout_ms: u64) -> bool {
        let since = now.saturating_sub(self.received_ms);
        since.saturating_add(timeout_ms) > MAX_VISIBILITY_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handle() -> ReceiptHandle {
        let ack = AckId {
            group: 7,
            subscription: 0,
            generation: 0,
            message: u64::MAX,
            delivery: 3,
            epoch: Epoch(1 << 40),
        };
        ReceiptHandle { ack, received_ms: 1_700_000_000_000 }
    }

    #[test]
    fn handle_round_trips() {
        assert_eq!(ReceiptHandle::parse(&handle().text(), 7), Ok(handle()));
    }

    #[test]
    fn corrupt_or_foreign_handle_is_rejected() {
        let text = handle().text();
        let code = |text: &str, group| ReceiptHandle::parse(text, group).unwrap_err().code;
        assert_eq!(code(&text, 8), Code::ReceiptHandleIsInvalid);
        assert_eq!(code("", 7), Code::ReceiptHandleIsInvalid);
        assert_eq!(code("bogus", 7), Code::ReceiptHandleIsInvalid);
        assert_eq!(code(&text[4..], 7), Code::ReceiptHandleIsInvalid);
        for at in 0..text.len() {
            let mut other = text.clone().into_bytes();
            other[at] = if other[at] == b'A' { b'B' } else { b'A' };
            let other = String::from_utf8(other).unwrap();
            assert_eq!(code(&other, 7), Code::ReceiptHandleIsInvalid, "{at}");
        }
    }

    #[test]
    fn total_visibility_is_limited_to_twelve_hours() {
        let start = handle().received_ms;
        assert!(!handle().exceeds_max_visibility(start, MAX_VISIBILITY_MS));
        assert!(handle().exceeds_max_visibility(start + 1, MAX_VISIBILITY_MS));
        assert!(!handle().exceeds_max_visibility(start + MAX_VISIBILITY_MS, 0));
    }
}
