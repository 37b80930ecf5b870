//! The stream commands, and the arguments and replies that they share.

mod claim;
mod entries;
mod groups;
mod info;
mod lag;
#[cfg(test)]
mod model_tests;
mod pending;
pub(super) mod read;
#[cfg(test)]
mod tests;
mod trim;

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::collections::stream::{Consumer, Group, Stream, StreamEntry, StreamId};
use crate::error::{Error, Result, excerpt};
use crate::keyspace::Keyspace;
use crate::pubsub::EventClass;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "xadd", arity: AtLeast(4), effect: Write, run: entries::xadd },
    Command { name: "xtrim", arity: AtLeast(3), effect: Write, run: entries::xtrim },
    Command { name: "xdel", arity: AtLeast(2), effect: Write, run: entries::xdel },
    Command { name: "xsetid", arity: AtLeast(2), effect: Write, run: entries::xsetid },
    Command { name: "xlen", arity: Exactly(1), effect: Read, run: entries::xlen },
    Command { name: "xrange", arity: AtLeast(3), effect: Read, run: entries::xrange },
    Command { name: "xrevrange", arity: AtLeast(3), effect: Read, run: entries::xrevrange },
    Command { name: "xread", arity: AtLeast(3), effect: Read, run: read::xread },
    Command { name: "xreadgroup", arity: AtLeast(6), effect: ReadWrite, run: read::xreadgroup },
    Command { name: "xgroup", arity: AtLeast(1), effect: Write, run: groups::xgroup },
    Command { name: "xack", arity: AtLeast(3), effect: Write, run: pending::xack },
    Command { name: "xpending", arity: AtLeast(2), effect: Read, run: pending::xpending },
    Command { name: "xclaim", arity: AtLeast(5), effect: ReadWrite, run: claim::xclaim },
    Command { name: "xautoclaim", arity: AtLeast(5), effect: ReadWrite, run: claim::xautoclaim },
    Command { name: "xinfo", arity: AtLeast(1), effect: Read, run: info::xinfo },
];

const ALL_IDS: RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;

fn invalid_id() -> Error {
    Error::generic("Invalid stream ID specified as stream command argument")
}

/// Parses an id whose sequence number defaults to 0.
fn parse_id(text: &[u8]) -> Result<StreamId> {
    StreamId::parse(text, 0).ok_or_else(invalid_id)
}

fn parse_ids(texts: &[Bytes]) -> Result<Vec<StreamId>> {
    texts.iter().map(|text| parse_id(text)).collect()
}

/// Parses an id, `-` or `+`.
fn parse_bound(text: &[u8], default_sequence: u64) -> Result<StreamId> {
    match text {
        b"-" => Ok(StreamId::ZERO),
        b"+" => Ok(StreamId::MAX),
        _ => StreamId::parse(text, default_sequence).ok_or_else(invalid_id),
    }
}

/// Returns the first id of an interval. The prefix `(` excludes the given id.
fn parse_start(text: &[u8]) -> Result<StreamId> {
    let Some(excluded) = text.strip_prefix(b"(") else { return parse_bound(text, 0) };
    parse_id(excluded)?.next().ok_or_else(|| Error::generic("invalid start ID for the interval"))
}

/// Returns the last id of an interval. The prefix `(` excludes the given id.
fn parse_end(text: &[u8]) -> Result<StreamId> {
    let Some(excluded) = text.strip_prefix(b"(") else { return parse_bound(text, u64::MAX) };
    let excluded = StreamId::parse(excluded, u64::MAX).ok_or_else(invalid_id)?;
    excluded.previous().ok_or_else(|| Error::generic("invalid end ID for the interval"))
}

/// Parses a count. A negative count is 0.
fn parse_count(text: &[u8]) -> Result<usize> {
    Ok(usize::try_from(crate::number::integer(text)?).unwrap_or(0))
}

fn entry_reply(entry: StreamEntry) -> Reply {
    Reply::Array(vec![Reply::text(entry.id), Reply::Array(Reply::bulks(entry.fields))])
}

fn entries_reply(entries: Vec<StreamEntry>) -> Reply {
    Reply::Array(entries.into_iter().map(entry_reply).collect())
}

/// Returns the group time, in which deliveries are recorded. It does not go back in a failover.
const fn now_ms(keyspace: &Keyspace<'_>) -> i64 {
    keyspace.now_ms.cast_signed()
}

/// Returns the time that has passed since a group time.
fn elapsed_ms(keyspace: &Keyspace<'_>, since_ms: i64) -> i64 {
    now_ms(keyspace).saturating_sub(since_ms).max(0)
}

/// Opens a group for a command that fails without it.
fn open_group(keyspace: &mut Keyspace<'_>, key: &Bytes, name: &[u8]) -> Result<(Stream, Group)> {
    if let Some(stream) = Stream::open(keyspace, key)?
        && let Some(group) = stream.group(keyspace, name)?
    {
        return Ok((stream, group));
    }
    Err(no_key_or_group(key, name))
}

fn no_key_or_group(key: &[u8], group: &[u8]) -> Error {
    let key = excerpt(key);
    let group = excerpt(group);
    Error::new(format_args!("NOGROUP No such key '{key}' or consumer group '{group}'"))
}

fn no_group(key: &[u8], group: &[u8]) -> Error {
    let key = excerpt(key);
    let group = excerpt(group);
    Error::new(format_args!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

/// Returns the error for invalid options of a subcommand.
fn subcommand_syntax_error(command: &str, subcommand: &[u8]) -> Error {
    let subcommand = excerpt(subcommand);
    Error::generic(format_args!(
        "unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command} HELP."
    ))
}

/// Returns the consumer `name` of a group of the stream `key`, as seen now. It creates a missing one.
fn see_consumer(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    group: &mut Group,
    name: &Bytes,
) -> Result<Consumer> {
    let seen_ms = now_ms(keyspace);
    if let Some(consumer) = group.consumer(keyspace, name)? {
        return Ok(Consumer { seen_ms, ..consumer });
    }
    let consumer = group.create_consumer(keyspace, name, seen_ms)?;
    keyspace.notify(EventClass::Stream, "xgroup-createconsumer", key);
    Ok(consumer)
}
