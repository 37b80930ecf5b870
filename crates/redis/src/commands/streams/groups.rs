//! `XGROUP`, which manages the groups of a stream and their consumers.

use bytes::Bytes;

use super::{no_group, parse_bound, parse_id, see_consumer, subcommand_syntax_error};
use crate::arguments::{Arguments, Keyword};
use crate::collections::stream::{Group, GroupOffset, Stream, StreamId};
use crate::commands::object::help;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::pubsub::EventClass;
use crate::reply::Reply;

const HELP: &[&str] = &[
    "XGROUP <subcommand> [<arg> ...]. Subcommands are:",
    "CREATE <key> <group> <id | $> [MKSTREAM] [ENTRIESREAD <count>]",
    "    Add a group that starts after <id>. MKSTREAM creates a missing stream.",
    "SETID <key> <group> <id | $> [ENTRIESREAD <count>]",
    "    Make the group continue after <id>.",
    "DESTROY <key> <group>",
    "    Delete the group with its consumers and pending entries.",
    "CREATECONSUMER <key> <group> <consumer>",
    "    Add a consumer to the group.",
    "DELCONSUMER <key> <group> <consumer>",
    "    Delete the consumer with its pending entries.",
];

/// `XGROUP <CREATE | SETID | DESTROY | CREATECONSUMER | DELCONSUMER> key group ...`, and `XGROUP HELP`
pub(super) fn xgroup(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [subcommand] = arguments.take()?;
    match (Keyword::new(subcommand).as_str(), arguments.rest()) {
        ("help", []) => Ok(help(HELP)),
        ("create", [key, group, id, options @ ..]) => {
            create(keyspace, key, group, id, &OffsetOptions::parse(subcommand, options)?)
        }
        ("setid", [key, group, id, options @ ..]) => {
            set_id(keyspace, key, group, id, &OffsetOptions::parse(subcommand, options)?)
        }
        ("destroy", [key, group]) => destroy(keyspace, key, group),
        ("createconsumer", [key, group, consumer]) => {
            create_consumer(keyspace, key, group, consumer)
        }
        ("delconsumer", [key, group, consumer]) => delete_consumer(keyspace, key, group, consumer),
        _ => Err(Error::subcommand("XGROUP", subcommand)),
    }
}

/// The options of `CREATE` and `SETID`.
struct OffsetOptions {
    creates_stream: bool,
    entries_read: Option<u64>,
    /// The error for repeated options, which Redis reports only after it has found the key.
    repetition_error: Option<Error>,
}

impl OffsetOptions {
    fn parse(subcommand: &[u8], mut options: &[Bytes]) -> Result<Self> {
        let is_create = Keyword::new(subcommand).as_str() == "create";
        let syntax_error = || subcommand_syntax_error("XGROUP", subcommand);
        let max_arguments = if is_create { 3 } else { 2 };
        let repetition_error = (options.len() > max_arguments).then(syntax_error);
        let mut parsed = Self { creates_stream: false, entries_read: None, repetition_error };
        while let Some(option) = options.split_off_first() {
            match Keyword::new(option).as_str() {
                "mkstream" if is_create => parsed.creates_stream = true,
                "entriesread" => {
                    let count = integer(options.split_off_first().ok_or_else(syntax_error)?)?;
                    if count < -1 {
                        return Err(Error::generic("value for ENTRIESREAD must be positive or -1"));
                    }
                    parsed.entries_read = u64::try_from(count).ok();
                }
                _ => return Err(syntax_error()),
            }
        }
        Ok(parsed)
    }

    /// As in Redis 8, a group cannot have read more entries than were added, so its lag is never negative.
    fn offset(&self, stream: &Stream, last_delivered_id: StreamId) -> GroupOffset {
        let entries_read = self.entries_read.map(|count| count.min(stream.counters.entries_added));
        GroupOffset { last_delivered_id, entries_read }
    }

    fn check_repetitions(&self) -> Result<()> {
        self.repetition_error.clone().map_or(Ok(()), Err)
    }
}

fn missing_stream() -> Error {
    Error::generic(
        "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
         MKSTREAM option to create an empty stream automatically.",
    )
}

fn open_existing(keyspace: &mut Keyspace<'_>, key: &Bytes, name: &[u8]) -> Result<(Stream, Group)> {
    let stream = Stream::open(keyspace, key)?.ok_or_else(missing_stream)?;
    let group = stream.group(keyspace, name)?.ok_or_else(|| no_group(key, name))?;
    Ok((stream, group))
}

fn create(
    keyspace: &mut Keyspace<'_>,
    key: &Bytes,
    name: &Bytes,
    id: &[u8],
    options: &OffsetOptions,
) -> Result<Reply> {
    let mut stream = match Stream::open(keyspace, key)? {
        Some(stream) => stream,
        None if options.creates_stream => Stream::create(keyspace, key)?,
        None => return Err(missing_stream()),
    };
    options.check_repetitions()?;
    let last_delivered_id = if id == b"$" { stream.counters.last_id } else { parse_id(id)? };
    if stream.has_group(keyspace, name)? {
        return Err(Error::new("BUSYGROUP Consumer Group name already exists"));
    }
    let offset = options.offset(&stream, last_delivered_id);
    stream.create_group(keyspace, name, offset)?;
    stream.save(keyspace)?;
    keyspace.notify(EventClass::Stream, "xgroup-create", key);
    Ok(Reply::OK)
}

fn set_id(
    keyspace: &mut Keyspace<'_>,
    key: &Bytes,
    name: &[u8],
    id: &[u8],
    options: &OffsetOptions,
) -> Result<Reply> {
    let (mut stream, mut group) = open_existing(keyspace, key, name)?;
    options.check_repetitions()?;
    let last_delivered_id = if id == b"$" { stream.counters.last_id } else { parse_bound(id, 0)? };
    group.offset = options.offset(&stream, last_delivered_id);
    stream.save_group(keyspace, group)?;
    // Writing the header wakes the consumers of the group, for which there may be entries again.
    stream.save(keyspace)?;
    keyspace.notify(EventClass::Stream, "xgroup-setid", key);
    Ok(Reply::OK)
}

fn destroy(keyspace: &mut Keyspace<'_>, key: &Bytes, name: &[u8]) -> Result<Reply> {
    let mut stream = Stream::open(keyspace, key)?.ok_or_else(missing_stream)?;
    let has_existed = stream.destroy_group(keyspace, name)?;
    if has_existed {
        stream.save(keyspace)?;
        keyspace.notify(EventClass::Stream, "xgroup-destroy", key);
    }
    Ok(has_existed.into())
}

fn create_consumer(
    keyspace: &mut Keyspace<'_>,
    key: &Bytes,
    group_name: &[u8],
    name: &Bytes,
) -> Result<Reply> {
    let (mut stream, mut group) = open_existing(keyspace, key, group_name)?;
    let is_new = group.consumer(keyspace, name)?.is_none();
    if is_new {
        see_consumer(keyspace, key, &mut group, name)?;
        stream.save_group(keyspace, group)?;
    }
    Ok(is_new.into())
}

fn delete_consumer(
    keyspace: &mut Keyspace<'_>,
    key: &Bytes,
    group_name: &[u8],
    name: &[u8],
) -> Result<Reply> {
    let (mut stream, mut group) = open_existing(keyspace, key, group_name)?;
    let Some(pending) = group.delete_consumer(keyspace, name)? else {
        return Ok(Reply::Integer(0));
    };
    stream.save_group(keyspace, group)?;
    keyspace.notify(EventClass::Stream, "xgroup-delconsumer", key);
    Ok(pending.into())
}
