//! Strings and counters.

use bytes::Bytes;
use replication::command::Record;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use super::expiry::{TimeUnit, invalid_expiry, put_with_expiry};
use crate::access::Role;
use crate::arguments::Arguments;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::collections::Type;
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, new_record};
use crate::number::{add, add_floats, decimal, index_range, integer};
use crate::pubsub::EventClass;
use crate::reply::Reply;

/// The content type of a new counter, as in the REST API.
const COUNTER_CONTENT_TYPE: &str = "text/plain";

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "get", arity: Exactly(1), effect: Read, run: get },
    Command { name: "mget", arity: AtLeast(1), effect: Read, run: mget },
    Command { name: "strlen", arity: Exactly(1), effect: Read, run: strlen },
    Command { name: "getrange", arity: Exactly(3), effect: Read, run: getrange },
    Command { name: "substr", arity: Exactly(3), effect: Read, run: getrange },
    Command { name: "getex", arity: AtLeast(1), effect: ReadWrite, run: getex },
    Command { name: "getdel", arity: Exactly(1), effect: ReadWrite, run: getdel },
    Command { name: "getset", arity: Exactly(2), effect: ReadWrite, run: getset },
    Command { name: "set", arity: AtLeast(2), effect: Write, run: set },
    Command { name: "setex", arity: Exactly(3), effect: Write, run: setex },
    Command { name: "psetex", arity: Exactly(3), effect: Write, run: psetex },
    Command { name: "setnx", arity: Exactly(2), effect: Write, run: msetnx },
    Command { name: "msetnx", arity: AtLeast(2), effect: Write, run: msetnx },
    Command { name: "mset", arity: AtLeast(2), effect: Write, run: mset },
    Command { name: "append", arity: Exactly(2), effect: Write, run: append },
    Command { name: "setrange", arity: Exactly(3), effect: Write, run: setrange },
    Command { name: "incr", arity: Exactly(1), effect: Write, run: incr },
    Command { name: "decr", arity: Exactly(1), effect: Write, run: decr },
    Command { name: "incrby", arity: Exactly(2), effect: Write, run: incrby },
    Command { name: "decrby", arity: Exactly(2), effect: Write, run: decrby },
    Command { name: "incrbyfloat", arity: Exactly(2), effect: Write, run: incrbyfloat },
];

/// Returns the value of a key, which must be a string.
pub(super) fn read_value(keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Option<Bytes>> {
    let record = Type::String.get(keyspace, key)?;
    Ok(record.map(|record| record.value))
}

/// Replaces a key of any type with a string.
fn put_string(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    value: &Bytes,
    expires_at_ms: Option<u64>,
) -> Result<()> {
    keyspace.put(key, Record { expires_at_ms, ..new_record(value.clone()) })?;
    keyspace.notify(EventClass::String, "set", key);
    Ok(())
}

/// Like [`put_string`], and notifies subscribers of the new expiry time.
fn overwrite(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    value: &Bytes,
    expires_at_ms: Option<u64>,
) -> Result<()> {
    put_string(keyspace, key, value, expires_at_ms)?;
    if let Some(expires_at_ms) = expires_at_ms {
        keyspace.notify(EventClass::Generic, "expire", key);
        // Redis stores a key whose time has passed, and removes it later.
        if expires_at_ms <= keyspace.now_ms {
            keyspace.notify(EventClass::Expired, "expired", key);
        }
    }
    Ok(())
}

/// Returns the record of a string, or a new record with an empty value.
pub(super) fn read_or_empty(keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Record> {
    let record = Type::String.get(keyspace, key)?;
    Ok(record.unwrap_or_else(|| new_record(Bytes::new())))
}

/// Returns a copy of `value` with zeros appended up to `min_len`.
pub(super) fn padded(keyspace: &Keyspace<'_>, value: &[u8], min_len: usize) -> Result<Vec<u8>> {
    keyspace.check_string_size(value.len().max(min_len))?;
    let mut copy = vec![0; value.len().max(min_len)];
    copy[..value.len()].copy_from_slice(value);
    Ok(copy)
}

/// Returns the record of a counter, or a new record with the value 0.
fn read_or_zero(keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Record> {
    let record = Type::String.get(keyspace, key)?;
    Ok(record.unwrap_or_else(|| Record {
        content_type: Some(COUNTER_CONTENT_TYPE.to_owned()),
        ..new_record(Bytes::from_static(b"0"))
    }))
}

/// `GET key`
fn get(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    Ok(read_value(keyspace, key)?.into())
}

/// `MGET key [key ...]`
fn mget(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let keys = arguments.rest();
    let mut values = Vec::new();
    let mut reply_bytes = 0;
    for key in keys {
        let value = match keyspace.get(key)? {
            Some(record) if Type::of(&record) == Type::String => Reply::Bulk(record.value),
            // A key of another type is not an error here.
            _ => Reply::Null,
        };
        reply_bytes += value.bytes();
        keyspace.allowance.check_reply(reply_bytes)?;
        values.push(value);
    }
    Ok(Reply::Array(values))
}

/// `STRLEN key`
fn strlen(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let value = read_value(keyspace, key)?.unwrap_or_default();
    Ok(value.len().into())
}

/// `GETRANGE key start end`, and its former name `SUBSTR`
fn getrange(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, start, end] = arguments.exactly()?;
    let start = integer(start)?;
    let end = integer(end)?;
    let value = read_value(keyspace, key)?.unwrap_or_default();
    if start < 0 && start > end {
        return Ok(Reply::Bulk(Bytes::new()));
    }
    // Unlike in a list, an end before the first byte means the first byte.
    let first_byte = -(value.len() as i64);
    let range = index_range(start, end.max(first_byte), value.len());
    Ok(Reply::Bulk(value.slice(range)))
}

/// `GETDEL key`
fn getdel(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let old_value = read_value(keyspace, key)?;
    keyspace.remove_and_notify(key)?;
    Ok(old_value.into())
}

/// `GETSET key value`
fn getset(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, value] = arguments.exactly()?;
    let old_value = read_value(keyspace, key)?;
    overwrite(keyspace, key, value, None)?;
    Ok(old_value.into())
}

/// The option of `SET` or `GETEX` that decides the TTL of the key.
#[derive(Clone, Copy)]
enum TtlOption<'a> {
    /// `KEEPTTL`
    Keep,
    /// `PERSIST`
    Remove,
    /// `EX`, `PX`, `EXAT` or `PXAT`. The time is parsed after all options are known to be valid.
    Expire { unit: TimeUnit, time: &'a Bytes },
}

impl<'a> TtlOption<'a> {
    /// Reads the time of `option`, which must be `EX`, `PX`, `EXAT` or `PXAT`.
    fn parse_expire(option: &str, arguments: &mut Arguments<'a>) -> Result<Self> {
        let unit = TimeUnit::of_option(option).ok_or_else(Error::syntax)?;
        let [time] = arguments.option_values()?;
        Ok(Self::Expire { unit, time })
    }

    /// Stores this option in `chosen`. A request may repeat an option, but not combine two.
    fn choose(self, chosen: &mut Option<Self>) -> Result<()> {
        let is_compatible = match (*chosen, self) {
            (None, _) | (Some(Self::Keep), Self::Keep) | (Some(Self::Remove), Self::Remove) => true,
            (Some(Self::Expire { unit: earlier, .. }), Self::Expire { unit, .. }) => {
                earlier == unit
            }
            _ => false,
        };
        if !is_compatible {
            return Err(Error::syntax());
        }
        *chosen = Some(self);
        Ok(())
    }
}

/// Parses a time, which must be positive, into the store's time.
fn parse_expiry(
    keyspace: &Keyspace<'_>,
    unit: TimeUnit,
    time: &[u8],
    command: &str,
) -> Result<u64> {
    let time = integer(time)?;
    if time <= 0 {
        return Err(invalid_expiry(command));
    }
    unit.to_store_ms(keyspace, time).ok_or_else(|| invalid_expiry(command))
}

/// `GETEX key [EX seconds | PX milliseconds | EXAT time | PXAT time | PERSIST]`
fn getex(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let mut ttl = None;
    while let Some(option) = arguments.next_option() {
        match option.as_str() {
            "persist" => TtlOption::Remove.choose(&mut ttl)?,
            other => TtlOption::parse_expire(other, &mut arguments)?.choose(&mut ttl)?,
        }
    }
    let Some(record) = Type::String.get(keyspace, key)? else { return Ok(Reply::Null) };
    match ttl {
        Some(TtlOption::Expire { unit, time }) => {
            let expires_at_ms = parse_expiry(keyspace, unit, time, arguments.command())?;
            put_with_expiry(keyspace, key, record.clone(), Some(expires_at_ms))?;
        }
        Some(TtlOption::Remove) if record.expires_at_ms.is_some() => {
            put_with_expiry(keyspace, key, record.clone(), None)?;
        }
        _ => (),
    }
    Ok(Reply::Bulk(record.value))
}

/// The state that a key must have for `SET` to write it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Precondition {
    /// `NX`
    Absent,
    /// `XX`
    Present,
}

/// The options of `SET`.
#[derive(Default)]
struct SetOptions<'a> {
    precondition: Option<Precondition>,
    /// `GET`: the reply is the old value.
    returns_old_value: bool,
    ttl: Option<TtlOption<'a>>,
}

impl<'a> SetOptions<'a> {
    fn parse(mut arguments: Arguments<'a>) -> Result<Self> {
        let mut options = Self::default();
        while let Some(option) = arguments.next_option() {
            match option.as_str() {
                "nx" => options.require(Precondition::Absent)?,
                "xx" => options.require(Precondition::Present)?,
                "get" => options.returns_old_value = true,
                "keepttl" => TtlOption::Keep.choose(&mut options.ttl)?,
                other => {
                    TtlOption::parse_expire(other, &mut arguments)?.choose(&mut options.ttl)?
                }
            }
        }
        Ok(options)
    }

    fn require(&mut self, precondition: Precondition) -> Result<()> {
        if self.precondition.is_some_and(|earlier| earlier != precondition) {
            return Err(Error::syntax());
        }
        self.precondition = Some(precondition);
        Ok(())
    }
}

/// `SET key value [NX | XX] [GET] [EX seconds | PX milliseconds | EXAT time | PXAT time | KEEPTTL]`
fn set(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key, value] = arguments.take()?;
    let options = SetOptions::parse(arguments)?;
    let keeps_ttl = matches!(options.ttl, Some(TtlOption::Keep));
    let mut expires_at_ms = None;
    if let Some(TtlOption::Expire { unit, time }) = options.ttl {
        expires_at_ms = Some(parse_expiry(keyspace, unit, time, arguments.command())?);
    }

    let old_record = if options.returns_old_value {
        keyspace.context.access.require(Role::Read, arguments.command())?;
        keyspace.report_misses(true);
        Type::String.get(keyspace, key)?
    } else if options.precondition.is_some() || keeps_ttl {
        keyspace.get(key)?
    } else {
        // A plain `SET` saves the read.
        None
    };
    if keeps_ttl && let Some(old_record) = &old_record {
        expires_at_ms = old_record.expires_at_ms;
    }
    let is_allowed = match options.precondition {
        Some(Precondition::Absent) => old_record.is_none(),
        Some(Precondition::Present) => old_record.is_some(),
        None => true,
    };
    if is_allowed && keeps_ttl {
        put_string(keyspace, key, value, expires_at_ms)?;
    } else if is_allowed {
        overwrite(keyspace, key, value, expires_at_ms)?;
    }

    if options.returns_old_value {
        return Ok(old_record.map(|record| record.value).into());
    }
    Ok(if is_allowed { Reply::OK } else { Reply::Null })
}

/// `SETEX key seconds value`
fn setex(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    set_with_ttl(keyspace, arguments, TimeUnit::Seconds)
}

/// `PSETEX key milliseconds value`
fn psetex(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    set_with_ttl(keyspace, arguments, TimeUnit::Milliseconds)
}

fn set_with_ttl(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    unit: TimeUnit,
) -> Result<Reply> {
    let [key, ttl, value] = arguments.exactly()?;
    let expires_at_ms = parse_expiry(keyspace, unit, ttl, arguments.command())?;
    overwrite(keyspace, key, value, Some(expires_at_ms))?;
    Ok(Reply::OK)
}

/// `MSET key value [key value ...]`
fn mset(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    for [key, value] in arguments.pairs()? {
        overwrite(keyspace, key, value, None)?;
    }
    Ok(Reply::OK)
}

/// `MSETNX key value [key value ...]`, and `SETNX key value`
fn msetnx(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    for [key, _] in arguments.pairs()? {
        if keyspace.get(key)?.is_some() {
            return Ok(false.into());
        }
    }
    mset(keyspace, arguments)?;
    Ok(true.into())
}

/// `APPEND key suffix`
fn append(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, suffix] = arguments.exactly()?;
    let record = read_or_empty(keyspace, key)?;
    let value = [&record.value[..], suffix].concat();
    let new_len = value.len();
    keyspace.put(key, Record { value: value.into(), ..record })?;
    keyspace.notify(EventClass::String, "append", key);
    Ok(new_len.into())
}

/// `SETRANGE key offset part`
fn setrange(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, offset, part] = arguments.exactly()?;
    let start =
        usize::try_from(integer(offset)?).map_err(|_| Error::generic("offset is out of range"))?;
    let record = read_or_empty(keyspace, key)?;
    // An empty part neither pads the value nor creates the key.
    if part.is_empty() {
        return Ok(record.value.len().into());
    }
    let end = start + part.len();
    let mut value = padded(keyspace, &record.value, end)?;
    let new_len = value.len();
    value[start..end].copy_from_slice(part);
    keyspace.put(key, Record { value: value.into(), ..record })?;
    keyspace.notify(EventClass::String, "setrange", key);
    Ok(new_len.into())
}

/// `INCR key`
fn incr(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    add_to_counter(keyspace, key, 1)
}

/// `DECR key`
fn decr(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    add_to_counter(keyspace, key, -1)
}

/// `INCRBY key increment`
fn incrby(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, increment] = arguments.exactly()?;
    add_to_counter(keyspace, key, integer(increment)?)
}

/// `DECRBY key decrement`
fn decrby(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, decrement] = arguments.exactly()?;
    let increment = integer(decrement)?
        .checked_neg()
        .ok_or_else(|| Error::generic("decrement would overflow"))?;
    add_to_counter(keyspace, key, increment)
}

fn add_to_counter(keyspace: &mut Keyspace<'_>, key: &[u8], increment: i64) -> Result<Reply> {
    let record = read_or_zero(keyspace, key)?;
    let sum = add(integer(&record.value)?, increment)?;
    keyspace.put(key, Record { value: decimal(sum), ..record })?;
    keyspace.notify(EventClass::String, "incrby", key);
    Ok(Reply::Integer(sum))
}

/// `INCRBYFLOAT key increment`
fn incrbyfloat(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, increment] = arguments.exactly()?;
    let record = read_or_zero(keyspace, key)?;
    let sum = add_floats(&record.value, increment)?;
    keyspace.put(key, Record { value: sum.clone(), ..record })?;
    keyspace.notify(EventClass::String, "incrbyfloat", key);
    Ok(Reply::Bulk(sum))
}
