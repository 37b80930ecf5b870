//! Stores the waiting dead letters of a subscription that is about to be deleted.
//!
//! They can wait no longer, so the queue accepts them beyond its limits. A subscription has a limited
//! number of unsettled messages, which bounds the excess.
//!
//! Such a send is a [`QueueCommand::Send`] with a reserved key. Backups and salvage read it like any other
//! send.

use bytes::Bytes;

use super::{Outgoing, QueueCommand};
use crate::frame::{self, Records};
use crate::ids::Millis;

/// The entry version that introduced these sends.
const VERSION: u8 = 15;
/// No HTTP header can contain a NUL character.
const KEY: &str = "\0final";

/// Encodes the log entry that stores dead letters regardless of the queue's capacity and length limit.
#[must_use]
pub fn final_send_payload(stamp: Millis, messages: Vec<Outgoing>, records: &Records) -> Bytes {
    let send = QueueCommand::Send { idempotency_key: Some(KEY.to_owned()), messages };
    frame::with_min_version(frame::encode(stamp, &send, records), VERSION)
}

pub(super) fn is_final(payload: &[u8], key: Option<&str>) -> bool {
    key == Some(KEY) && frame::needed(payload) >= u32::from(VERSION)
}
