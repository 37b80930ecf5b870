//! The keys for which a blocking command waits.
//!
//! A blocking command never waits in this crate. If it finds nothing, it has the reply that it has in
//! a transaction, and reports a [`Wait`]. The node decides whether to wait and to run it again.

use std::time::Duration;

use bytes::Bytes;
use replication::command::Record;

use crate::error::{Error, Result};
use crate::key_type::Type;
use crate::number::{parse_float, parse_integer};
use crate::stream_id::StreamId;

/// The keys and the timeout of a blocking command that has run.
#[derive(Debug)]
#[non_exhaustive]
pub struct Wait {
    /// The stored keys from which it takes elements.
    pub keys: Vec<Bytes>,
    /// `None` has no limit.
    pub timeout: Option<Duration>,
    /// It has found nothing. Only `XREADGROUP` has changes then, which register its consumer.
    pub is_blocked: bool,
    pub(crate) awaited: Awaited,
}

/// The state of a key that ends a wait.
#[derive(Debug)]
pub(crate) enum Awaited {
    /// A collection of this type. No collection is stored without elements. As in Redis, a value of
    /// another type leaves the command waiting.
    Elements(Type),
    /// A stream with an entry after the id that belongs to its key.
    Entries(Vec<StreamId>),
    /// A stream with an entry for the group of this name, or the loss of that group.
    Group(Bytes),
}

impl Wait {
    /// Names the state of a key for which a write waits. If one write finds nothing at a key, neither do
    /// the others with the same condition.
    #[must_use]
    pub fn condition(&self) -> Bytes {
        match &self.awaited {
            Awaited::Elements(value_type) => value_type.name().into(),
            Awaited::Entries(_) => Type::Stream.name().into(),
            Awaited::Group(name) => [b"group ", &name[..]].concat().into(),
        }
    }

    /// Returns whether the deletion of a key ends the wait.
    #[must_use]
    pub const fn ends_with_key(&self) -> bool {
        matches!(self.awaited, Awaited::Group(_))
    }

    /// Returns whether the command should run again, now that one of its keys has this record.
    #[must_use]
    pub fn is_met_by(&self, record: Option<&Record>) -> bool {
        match self.awaited {
            Awaited::Elements(value_type) => record.map(Type::of) == Some(value_type),
            Awaited::Entries(_) | Awaited::Group(_) => true,
        }
    }
}

/// The reply that `CLIENT UNBLOCK` gives to a blocked client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unblock {
    /// The reply of a timeout.
    Timeout,
    /// The error `UNBLOCKED`.
    Error,
}

/// Parses a timeout in seconds, and rounds it up to milliseconds. 0 has no limit, and yields `None`.
pub(crate) fn parse_timeout(text: &[u8], wall_ms: u64) -> Result<Option<Duration>> {
    let Some(seconds) = parse_float(text).or_else(|| parse_hexadecimal(text)) else {
        return Err(Error::generic("timeout is not a float or out of range"));
    };
    let timeout_ms = (seconds * 1000.0).ceil();
    if timeout_ms < 0.0 {
        return Err(Error::generic("timeout is negative"));
    }
    timeout_of(timeout_ms as u64, wall_ms)
}

/// Like [`parse_timeout`], for whole milliseconds.
pub(crate) fn parse_timeout_ms(text: &[u8], wall_ms: u64) -> Result<Option<Duration>> {
    let timeout_ms = parse_integer(text)
        .ok_or_else(|| Error::generic("timeout is not an integer or out of range"))?;
    let timeout_ms =
        u64::try_from(timeout_ms).map_err(|_| Error::generic("timeout is negative"))?;
    timeout_of(timeout_ms, wall_ms)
}

fn timeout_of(timeout_ms: u64, wall_ms: u64) -> Result<Option<Duration>> {
    // In Redis, the end of the wait is a signed Unix time in milliseconds.
    if timeout_ms.saturating_add(wall_ms) > i64::MAX.cast_unsigned() {
        return Err(Error::generic("timeout is out of range"));
    }
    Ok((timeout_ms > 0).then(|| Duration::from_millis(timeout_ms)))
}

/// Redis parses a timeout with `strtold`, which also accepts hexadecimal numbers.
fn parse_hexadecimal(text: &[u8]) -> Option<f64> {
    let digits = str::from_utf8(text.strip_prefix(b"0x")?).ok()?;
    u64::from_str_radix(digits, 16).ok().map(|number| number as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_is_rounded_up_to_milliseconds_and_zero_has_no_limit() {
        let parse = |text: &str| parse_timeout(text.as_bytes(), 1_700_000_000_000);
        for (text, expected_ms) in [("2", 2000), ("0.25", 250), ("0.0001", 1), ("1e1", 10_000)] {
            assert_eq!(parse(text), Ok(Some(Duration::from_millis(expected_ms))), "{text}");
        }
        for text in ["0", "0.0", "-0"] {
            assert_eq!(parse(text), Ok(None), "{text}");
        }
        for (text, message) in [
            ("-0.5", "timeout is negative"),
            ("soon", "timeout is not a float or out of range"),
            ("nan", "timeout is not a float or out of range"),
            ("inf", "timeout is out of range"),
            ("9223372036854775", "timeout is out of range"),
            ("0x7FFFFFFFFFFFFF", "timeout is out of range"),
        ] {
            assert_eq!(parse(text), Err(Error::generic(message)), "{text}");
        }
    }
}
