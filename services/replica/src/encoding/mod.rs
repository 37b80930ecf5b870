//! Conversions between API formats and internal types, shared by the handlers and `restore`.

mod collections;
pub(crate) mod element_line;
pub(crate) mod ndjson;
pub(crate) mod snapshot;

use std::borrow::Cow;

use percent_encoding::percent_decode_str;
use replication::{AckLevel, Index};

/// Percent-decodes `text`. Returns `None` if a `%` is not followed by two hex digits.
pub(crate) fn percent_decode(text: &str) -> Option<Vec<u8>> {
    if !text.contains('%') {
        return Some(text.into());
    }
    // `percent_decode_str` would keep a malformed escape as literal text.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let is_valid = text.split('%').skip(1).all(is_escape);
    is_valid.then(|| Cow::from(percent_decode_str(text)).into_owned())
}

/// Converts a position to its API type.
pub(crate) const fn to_wire(position: replication::Position) -> api::replica::Position {
    api::replica::Position { epoch: position.epoch.0, index: position.index.0 }
}

/// Converts a position from its API type.
pub(crate) const fn from_wire(position: api::replica::Position) -> replication::Position {
    replication::Position {
        epoch: replication::Epoch(position.epoch),
        index: Index(position.index),
    }
}

/// Converts an acknowledgement level from its API type.
pub(crate) const fn level(ack: api::replica::AckLevel) -> AckLevel {
    match ack {
        api::replica::AckLevel::Async => AckLevel::Async,
        api::replica::AckLevel::Semi => AckLevel::Semi,
        api::replica::AckLevel::Quorum => AckLevel::Quorum,
        api::replica::AckLevel::All => AckLevel::All,
    }
}

/// Returns `value` if JSON has it as text. A large one gets base64, because escapes can make a text six
/// times as large.
pub(crate) fn json_text(value: &[u8]) -> Option<&str> {
    if value.len() > api::replica::MAX_VALUE_BYTES { None } else { str::from_utf8(value).ok() }
}
