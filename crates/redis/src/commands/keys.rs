//! The commands for keys of any type, and their expiry.

use bytes::Bytes;
use replication::command::Record;

use super::collection::Type;
use super::{Command, read, take, word, write};
use crate::error::{Error, Result, excerpt};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    write("del", -2, |keys, it| count(it, |key| keys.remove(key))),
    write("unlink", -2, |keys, it| count(it, |key| keys.remove(key))),
    read("exists", -2, |keys, it| count(it, |key| keys.get(key))),
    read("touch", -2, |keys, it| count(it, |key| keys.get(key))),
    read("type", 2, |keys, it| {
        Ok(Reply::Status(keys.get(&it[1])?.map_or("none", |it| Type::of(&it).name()).into()))
    }),
    take("rename", 3, |keys, it| rename(keys, it, true).map(|_| Reply::OK)),
    take("renamenx", 3, |keys, it| rename(keys, it, false).map(Reply::from)),
    write("expire", -3, |keys, it| expire(keys, it, TimeUnit::SECONDS)),
    write("pexpire", -3, |keys, it| expire(keys, it, TimeUnit::MILLISECONDS)),
    write("expireat", -3, |keys, it| expire(keys, it, TimeUnit::UNIX_SECONDS)),
    write("pexpireat", -3, |keys, it| expire(keys, it, TimeUnit::UNIX_MILLISECONDS)),
    read("ttl", 2, |keys, it| ttl(keys, &it[1], TimeUnit::SECONDS)),
    read("pttl", 2, |keys, it| ttl(keys, &it[1], TimeUnit::MILLISECONDS)),
    read("expiretime", 2, |keys, it| ttl(keys, &it[1], TimeUnit::UNIX_SECONDS)),
    read("pexpiretime", 2, |keys, it| ttl(keys, &it[1], TimeUnit::UNIX_MILLISECONDS)),
    write("persist", 2, |keys, it| match keys.get(&it[1])? {
        Some(old) if old.expires_at_ms.is_some() => {
            keys.put(&it[1], Record { expires_at_ms: None, ..old }).map(|()| true.into())
        }
        _ => Ok(false.into()),
    }),
    read("time", 1, time),
];

/// The meaning of a time in a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimeUnit {
    ms: i64,
    /// It counts from 1970 by the wall clock, and otherwise from now.
    is_absolute: bool,
}

impl TimeUnit {
    pub(super) const SECONDS: Self = Self { ms: 1000, is_absolute: false };
    pub(super) const MILLISECONDS: Self = Self { ms: 1, is_absolute: false };
    const UNIX_SECONDS: Self = Self { ms: 1000, is_absolute: true };
    const UNIX_MILLISECONDS: Self = Self { ms: 1, is_absolute: true };

    pub(super) fn of_option(option: &str) -> Option<Self> {
        match option {
            "ex" => Some(Self::SECONDS),
            "px" => Some(Self::MILLISECONDS),
            "exat" => Some(Self::UNIX_SECONDS),
            "pxat" => Some(Self::UNIX_MILLISECONDS),
            _ => None,
        }
    }

    /// Returns the store's time at which this unit has the value 0.
    const fn origin_ms(self, keys: &Keyspace<'_>) -> i64 {
        keys.now_ms as i64 - if self.is_absolute { keys.wall_ms as i64 } else { 0 }
    }

    /// Converts a time into the store's time, unless it overflows.
    pub(super) fn expiry(self, keys: &Keyspace<'_>, time: i64) -> Option<u64> {
        let at = time.checked_mul(self.ms)?.checked_add(self.origin_ms(keys))?;
        Some(at.max(0).cast_unsigned())
    }
}

pub(super) fn invalid_expiry(command: &[u8]) -> Error {
    Error::generic(format_args!("invalid expire time in '{}' command", &*word(command)))
}

fn time(keys: &mut Keyspace<'_>, _: &[Bytes]) -> Result<Reply> {
    let time_us = keys.time_us();
    let seconds = Reply::text(time_us / 1_000_000);
    let microseconds = Reply::text(time_us % 1_000_000);
    Ok(Reply::Array(vec![seconds, microseconds]))
}

fn count(
    arguments: &[Bytes],
    mut find: impl FnMut(&[u8]) -> Result<Option<Record>>,
) -> Result<Reply> {
    let found = arguments[1..].iter().map(|key| Ok(usize::from(find(key)?.is_some())));
    found.sum::<Result<usize>>().map(Reply::from)
}

fn rename(keys: &mut Keyspace<'_>, arguments: &[Bytes], replaces: bool) -> Result<bool> {
    let (from, to) = (&arguments[1], &arguments[2]);
    let record = keys.get(from)?.ok_or_else(|| Error::generic("no such key"))?;
    if from == to || !replaces && keys.get(to)?.is_some() {
        return Ok(false);
    }
    keys.change(from, None)?;
    keys.put(to, record).map(|()| true)
}

fn expire(keys: &mut Keyspace<'_>, arguments: &[Bytes], unit: TimeUnit) -> Result<Reply> {
    let mut flags = [false; 4];
    for option in &arguments[3..] {
        let at = ["nx", "xx", "gt", "lt"].iter().position(|flag| **flag == *word(option));
        let unknown = || Error::generic(format_args!("Unsupported option {}", excerpt(option)));
        flags[at.ok_or_else(unknown)?] = true;
    }
    let [nx, xx, gt, lt] = flags;
    if nx && (xx || gt || lt) || gt && lt {
        let names = if nx { "NX and XX, GT or LT" } else { "GT and LT" };
        return Err(Error::generic(format_args!(
            "{names} options at the same time are not compatible"
        )));
    }
    let at =
        unit.expiry(keys, integer(&arguments[2])?).ok_or_else(|| invalid_expiry(&arguments[0]))?;
    let is_allowed = |old: &Record| match old.expires_at_ms {
        None => !xx && !gt,
        Some(old) => !nx && (!gt || at > old) && (!lt || at < old),
    };
    let Some(old) = keys.get(&arguments[1])?.filter(is_allowed) else { return Ok(false.into()) };
    keys.put(&arguments[1], Record { expires_at_ms: Some(at), ..old }).map(|()| true.into())
}

fn ttl(keys: &mut Keyspace<'_>, key: &[u8], unit: TimeUnit) -> Result<Reply> {
    Ok(Reply::Integer(match keys.get(key)?.map(|record| record.expires_at_ms) {
        None => -2,
        Some(None) => -1,
        Some(Some(at)) => {
            at.cast_signed().saturating_sub(unit.origin_ms(keys)).saturating_add(unit.ms / 2)
                / unit.ms
        }
    }))
}
