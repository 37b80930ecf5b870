//! The commands for the TTL of a key, and `TIME`.
//!
//! Records expire in the store's time, which can differ from the wall clock. Clients send and
//! receive absolute times by the wall clock, so [`TimeUnit`] converts between the two.

use replication::command::Record;

use super::Command;
use super::Effect::{Read, Write};
use super::conditions::{Conditions, incompatible};
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result, excerpt};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::pubsub::EventClass;
use crate::reply::Reply;

/// The reply of `TTL` for a key that does not exist.
const NO_KEY: i64 = -2;
/// The reply of `TTL` for a key that never expires.
const NO_EXPIRY: i64 = -1;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "expire", arity: AtLeast(2), effect: Write, run: expire },
    Command { name: "pexpire", arity: AtLeast(2), effect: Write, run: pexpire },
    Command { name: "expireat", arity: AtLeast(2), effect: Write, run: expireat },
    Command { name: "pexpireat", arity: AtLeast(2), effect: Write, run: pexpireat },
    Command { name: "ttl", arity: Exactly(1), effect: Read, run: ttl },
    Command { name: "pttl", arity: Exactly(1), effect: Read, run: pttl },
    Command { name: "expiretime", arity: Exactly(1), effect: Read, run: expiretime },
    Command { name: "pexpiretime", arity: Exactly(1), effect: Read, run: pexpiretime },
    Command { name: "persist", arity: Exactly(1), effect: Write, run: persist },
    Command { name: "time", arity: Exactly(0), effect: Read, run: time },
];

/// The meaning of a time in a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeUnit {
    /// Seconds from now.
    Seconds,
    /// Milliseconds from now.
    Milliseconds,
    /// Seconds since 1970, by the wall clock.
    UnixSeconds,
    /// Milliseconds since 1970, by the wall clock.
    UnixMilliseconds,
}

impl TimeUnit {
    /// Returns the unit that an option of `SET` or `GETEX` names.
    pub(super) fn of_option(option: &str) -> Option<Self> {
        match option {
            "ex" => Some(Self::Seconds),
            "px" => Some(Self::Milliseconds),
            "exat" => Some(Self::UnixSeconds),
            "pxat" => Some(Self::UnixMilliseconds),
            _ => None,
        }
    }

    const fn length_ms(self) -> i64 {
        match self {
            Self::Seconds | Self::UnixSeconds => 1000,
            Self::Milliseconds | Self::UnixMilliseconds => 1,
        }
    }

    /// Returns the store's time at which this unit has the value 0.
    const fn origin_ms(self, keyspace: &Keyspace<'_>) -> i64 {
        let now_ms = keyspace.now_ms.cast_signed();
        match self {
            Self::Seconds | Self::Milliseconds => now_ms,
            Self::UnixSeconds | Self::UnixMilliseconds => now_ms - keyspace.wall_ms.cast_signed(),
        }
    }

    /// Converts a time in this unit into the store's time, unless that overflows.
    pub(super) fn to_store_ms(self, keyspace: &Keyspace<'_>, time: i64) -> Option<u64> {
        let offset_ms = time.checked_mul(self.length_ms())?;
        let store_ms = offset_ms.checked_add(self.origin_ms(keyspace))?;
        Some(store_ms.max(0).cast_unsigned())
    }

    /// Converts the store's time into this unit, and rounds to the nearest whole number.
    const fn rounded_time(self, keyspace: &Keyspace<'_>, store_ms: u64) -> i64 {
        let offset_ms = store_ms.cast_signed().saturating_sub(self.origin_ms(keyspace));
        offset_ms.saturating_add(self.length_ms() / 2) / self.length_ms()
    }
}

pub(super) fn invalid_expiry(command: &str) -> Error {
    Error::generic(format_args!("invalid expire time in '{command}' command"))
}

/// `EXPIRE key seconds [NX | XX | GT | LT]`
fn expire(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    set_expiry(keyspace, arguments, TimeUnit::Seconds)
}

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
fn pexpire(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    set_expiry(keyspace, arguments, TimeUnit::Milliseconds)
}

/// `EXPIREAT key unix-seconds [NX | XX | GT | LT]`
fn expireat(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    set_expiry(keyspace, arguments, TimeUnit::UnixSeconds)
}

/// `PEXPIREAT key unix-milliseconds [NX | XX | GT | LT]`
fn pexpireat(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    set_expiry(keyspace, arguments, TimeUnit::UnixMilliseconds)
}

fn set_expiry(
    keyspace: &mut Keyspace<'_>,
    mut arguments: Arguments<'_>,
    unit: TimeUnit,
) -> Result<Reply> {
    let [key, time] = arguments.take()?;
    let conditions = parse_conditions(arguments)?;
    let expires_at_ms = unit
        .to_store_ms(keyspace, integer(time)?)
        .ok_or_else(|| invalid_expiry(arguments.command()))?;
    let Some(record) = keyspace.get(key)? else { return Ok(false.into()) };
    let is_allowed = match record.expires_at_ms {
        Some(current_ms) => conditions.allow_replacing(current_ms, expires_at_ms),
        // A key without a TTL lives forever, so no new time is greater.
        None => !conditions.if_present && !conditions.if_greater,
    };
    if is_allowed {
        put_with_expiry(keyspace, key, record, Some(expires_at_ms))?;
    }
    Ok(is_allowed.into())
}

/// Sets or removes the TTL of the key that has `record`. A time that has passed deletes the key.
pub(super) fn put_with_expiry(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    record: Record,
    expires_at_ms: Option<u64>,
) -> Result<()> {
    let event = match expires_at_ms {
        Some(expires_at_ms) if expires_at_ms <= keyspace.now_ms => "del",
        Some(_) => "expire",
        None => "persist",
    };
    keyspace.put(key, Record { expires_at_ms, ..record })?;
    keyspace.notify(EventClass::Generic, event, key);
    Ok(())
}

fn parse_conditions(options: Arguments<'_>) -> Result<Conditions> {
    let mut conditions = Conditions::default();
    for option in options.rest() {
        if !conditions.add(Keyword::new(option).as_str()) {
            return Err(Error::generic(format_args!("Unsupported option {}", excerpt(option))));
        }
    }
    if conditions.are_contradictory() {
        let names = if conditions.if_absent { "NX and XX, GT or LT" } else { "GT and LT" };
        return Err(incompatible(names));
    }
    Ok(conditions)
}

/// `TTL key`
fn ttl(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    get_expiry(keyspace, arguments, TimeUnit::Seconds)
}

/// `PTTL key`
fn pttl(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    get_expiry(keyspace, arguments, TimeUnit::Milliseconds)
}

/// `EXPIRETIME key`
fn expiretime(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    get_expiry(keyspace, arguments, TimeUnit::UnixSeconds)
}

/// `PEXPIRETIME key`
fn pexpiretime(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    get_expiry(keyspace, arguments, TimeUnit::UnixMilliseconds)
}

fn get_expiry(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    unit: TimeUnit,
) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let Some(record) = keyspace.get(key)? else { return Ok(Reply::Integer(NO_KEY)) };
    let Some(expires_at_ms) = record.expires_at_ms else { return Ok(Reply::Integer(NO_EXPIRY)) };
    Ok(Reply::Integer(unit.rounded_time(keyspace, expires_at_ms)))
}

/// `PERSIST key`
fn persist(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    match keyspace.get(key)? {
        Some(record) if record.expires_at_ms.is_some() => {
            put_with_expiry(keyspace, key, record, None)?;
            Ok(true.into())
        }
        _ => Ok(false.into()),
    }
}

/// `TIME`
fn time(keyspace: &mut Keyspace<'_>, _: Arguments<'_>) -> Result<Reply> {
    let time_us = keyspace.time_us();
    let seconds = Reply::text(time_us / 1_000_000);
    let microseconds = Reply::text(time_us % 1_000_000);
    Ok(Reply::Array(vec![seconds, microseconds]))
}
