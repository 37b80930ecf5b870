//! The keys for which a blocking command waits.
//!
//! A blocking command never waits in this crate. If it finds nothing, it has the reply that it has in
//! a transaction, and reports a [`Wait`]. The node decides whether to wait and to run it again.

use std::time::Duration;

use bytes::Bytes;
use replication::command::Record;

use crate::error::{Error, Result};
use crate::number::parse_float;

/// The keys and the timeout of a blocking command that has run.
#[derive(Debug)]
#[non_exhaustive]
pub struct Wait {
    /// The stored keys from which it takes elements.
    pub keys: Vec<Bytes>,
    /// `None` has no limit.
    pub timeout: Option<Duration>,
    /// It has found nothing, and has changed nothing.
    pub is_blocked: bool,
    /// The name of the type that it takes elements from.
    pub(crate) type_name: &'static str,
    /// Returns the name of a record's type. Only the commands know how types are stored.
    pub(crate) type_name_of: fn(&Record) -> &'static str,
}

impl Wait {
    /// Names the state of a key for which the command waits. Commands with the same condition get the
    /// same result from [`Self::is_met_by`].
    #[must_use]
    pub const fn condition(&self) -> Bytes {
        Bytes::from_static(self.type_name.as_bytes())
    }

    /// Returns whether the command should run again, now that one of its keys has this record.
    ///
    /// No collection is stored without elements, so the type decides. As in Redis, a value of another
    /// type leaves the command waiting.
    #[must_use]
    pub fn is_met_by(&self, record: Option<&Record>) -> bool {
        record.is_some_and(|record| (self.type_name_of)(record) == self.type_name)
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
    // In Redis, the end of the wait is a signed Unix time in milliseconds.
    let timeout_ms = timeout_ms as u64;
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
