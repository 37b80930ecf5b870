//! `XINFO`, which describes a stream, its groups and their consumers.

use bytes::Bytes;

use super::lag::StreamProgress;
use super::pending::max_listed_entries;
use super::{ALL_IDS, elapsed_ms, entries_reply, entry_reply, no_group, subcommand_syntax_error};
use crate::MAX_REPLY_BYTES;
use crate::arguments::{Arguments, Keyword};
use crate::collections::stream::{Direction, Group, PendingEntry, Stream};
use crate::collections::{CollectedBytes, corrupt};
use crate::commands::object::help;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::reply::Reply;

/// The number of entries of each list that `XINFO STREAM key FULL` shows without `COUNT`.
const DEFAULT_COUNT: usize = 10;

const HELP: &[&str] = &[
    "XINFO <subcommand> [<arg> ...]. Subcommands are:",
    "STREAM <key> [FULL [COUNT <count>]]",
    "    Describe the stream. FULL adds <count> entries, and as many pending entries per list.",
    "GROUPS <key>",
    "    Describe the groups of the stream.",
    "CONSUMERS <key> <group>",
    "    Describe the consumers of the group.",
];

type Fields = Vec<(&'static str, Reply)>;

/// `XINFO <STREAM key [FULL [COUNT count]] | GROUPS key | CONSUMERS key group | HELP>`
pub(super) fn xinfo(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [subcommand] = arguments.take()?;
    match (Keyword::new(subcommand).as_str(), arguments.rest()) {
        ("help", []) => Ok(help(HELP)),
        ("stream", [key, options @ ..]) => {
            let mut stream = open(keyspace, key)?;
            match parse_full_count(subcommand, options)? {
                Some(count) => describe_in_full(keyspace, &mut stream, count),
                None => describe_stream(keyspace, &mut stream),
            }
        }
        ("groups", [key]) => describe_groups(keyspace, key),
        ("consumers", [key, group]) => describe_consumers(keyspace, key, group),
        _ => Err(Error::subcommand("XINFO", subcommand)),
    }
}

fn open(keyspace: &mut Keyspace<'_>, key: &Bytes) -> Result<Stream> {
    Stream::open(keyspace, key)?.ok_or_else(|| Error::generic("no such key"))
}

/// Parses `[FULL [COUNT count]]`. Returns `None` without `FULL`.
fn parse_full_count(subcommand: &[u8], options: &[Bytes]) -> Result<Option<usize>> {
    let is = |option: &Bytes, name: &str| Keyword::new(option).as_str() == name;
    match options {
        [] => Ok(None),
        [full] if is(full, "full") => Ok(Some(DEFAULT_COUNT)),
        [full, option, count] if is(full, "full") && is(option, "count") => {
            Ok(Some(match usize::try_from(integer(count)?) {
                Ok(0) => usize::MAX,
                Ok(count) => count,
                Err(_) => DEFAULT_COUNT,
            }))
        }
        _ => Err(subcommand_syntax_error("XINFO", subcommand)),
    }
}

/// Converts a group time into a Unix time in milliseconds.
fn wall_time(keyspace: &Keyspace<'_>, time_ms: i64) -> Reply {
    let offset_ms = keyspace.wall_ms.cast_signed() - keyspace.now_ms.cast_signed();
    Reply::Integer(time_ms.saturating_add(offset_ms))
}

/// Returns the fields that both forms of `XINFO STREAM` start with. Blocks stand in for Redis's nodes.
fn stream_fields(stream: &Stream, progress: &StreamProgress) -> Fields {
    let blocks = stream.entries.min_blocks();
    vec![
        ("length", stream.entries.len().into()),
        ("radix-tree-keys", blocks.into()),
        ("radix-tree-nodes", (blocks + 1).into()),
        ("last-generated-id", Reply::text(stream.counters.last_id)),
        ("max-deleted-entry-id", Reply::text(stream.counters.max_deleted_id)),
        ("entries-added", Reply::Integer(stream.counters.entries_added.cast_signed())),
        ("recorded-first-entry-id", Reply::text(progress.first_id)),
    ]
}

fn offset_fields(group: &Group, progress: &StreamProgress) -> Fields {
    let entries_read = group.offset.entries_read.map(u64::cast_signed);
    vec![
        ("last-delivered-id", Reply::text(group.offset.last_delivered_id)),
        ("entries-read", entries_read.map_or(Reply::Null, Reply::Integer)),
        ("lag", progress.lag(group.offset).map_or(Reply::Null, Reply::Integer)),
    ]
}

fn describe_stream(keyspace: &mut Keyspace<'_>, stream: &mut Stream) -> Result<Reply> {
    let progress = StreamProgress::of(keyspace, stream)?;
    let mut fields = stream_fields(stream, &progress);
    fields.push(("groups", stream.group_count()?.into()));
    for (name, direction) in
        [("first-entry", Direction::OldestFirst), ("last-entry", Direction::NewestFirst)]
    {
        let position = direction.take(&mut (0..stream.entries.len()), 1);
        let entry = stream.entries.read(keyspace, position, direction, MAX_REPLY_BYTES)?.pop();
        fields.push((name, entry.map_or(Reply::Null, entry_reply)));
    }
    Ok(Reply::map(fields))
}

/// Returns a map for each group of `stream`, with its name and the fields that `describe` returns.
fn map_groups(
    keyspace: &mut Keyspace<'_>,
    stream: &Stream,
    mut describe: impl FnMut(&mut Keyspace<'_>, &mut Group) -> Result<Fields>,
) -> Result<Reply> {
    let mut replies = Vec::new();
    let mut collected = CollectedBytes::within_budget(keyspace);
    for name in stream.group_names(keyspace)? {
        let mut group = stream.group(keyspace, &name)?.ok_or_else(corrupt)?;
        let mut fields = vec![("name", Reply::Bulk(name))];
        fields.extend(describe(keyspace, &mut group)?);
        let reply = Reply::map(fields);
        collected.add(reply.bytes())?;
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

fn describe_groups(keyspace: &mut Keyspace<'_>, key: &Bytes) -> Result<Reply> {
    let mut stream = open(keyspace, key)?;
    let progress = StreamProgress::of(keyspace, &mut stream)?;
    map_groups(keyspace, &stream, |_, group| {
        let mut fields = vec![
            ("consumers", group.consumer_count().into()),
            ("pending", group.pending.len().into()),
        ];
        fields.extend(offset_fields(group, &progress));
        Ok(fields)
    })
}

fn describe_consumers(keyspace: &mut Keyspace<'_>, key: &Bytes, name: &[u8]) -> Result<Reply> {
    let stream = open(keyspace, key)?;
    let mut group = stream.group(keyspace, name)?.ok_or_else(|| no_group(key, name))?;
    let mut replies = Vec::new();
    for (name, consumer) in group.consumers(keyspace)? {
        let inactive_ms = consumer.active_ms.map_or(-1, |time_ms| elapsed_ms(keyspace, time_ms));
        replies.push(Reply::map([
            ("name", Reply::Bulk(name)),
            ("pending", group.pending.len_of(keyspace, consumer.id)?.into()),
            ("idle", Reply::Integer(elapsed_ms(keyspace, consumer.seen_ms))),
            ("inactive", Reply::Integer(inactive_ms)),
        ]));
    }
    Ok(Reply::Array(replies))
}

fn describe_in_full(
    keyspace: &mut Keyspace<'_>,
    stream: &mut Stream,
    count: usize,
) -> Result<Reply> {
    let progress = StreamProgress::of(keyspace, stream)?;
    let positions = 0..count.min(stream.entries.len());
    let max_bytes = keyspace.allowance.reply_limit();
    let entries = stream.entries.read(keyspace, positions, Direction::OldestFirst, max_bytes)?;
    keyspace.allowance.check_reply(entries.iter().map(|entry| entry.reply_bytes()).sum())?;
    let count = count.min(max_listed_entries(keyspace));
    let groups = map_groups(keyspace, stream, |keyspace, group| {
        let mut fields = offset_fields(group, &progress);
        fields.push(("pel-count", group.pending.len().into()));
        fields.push(("pending", list_pending(keyspace, group, count)?));
        fields.push(("consumers", list_consumers(keyspace, group, count)?));
        Ok(fields)
    })?;
    let mut fields = stream_fields(stream, &progress);
    fields.extend([("entries", entries_reply(entries)), ("groups", groups)]);
    Ok(Reply::map(fields))
}

fn list_pending(keyspace: &mut Keyspace<'_>, group: &mut Group, count: usize) -> Result<Reply> {
    let found = group.pending.find(keyspace, None, &ALL_IDS, count, |_| true)?;
    let mut replies = Vec::new();
    for PendingEntry { id, delivery } in found {
        replies.push(Reply::Array(vec![
            Reply::text(id),
            Reply::Bulk(group.consumer_name(keyspace, delivery.consumer)?),
            wall_time(keyspace, delivery.time_ms),
            Reply::Integer(delivery.count.cast_signed()),
        ]));
    }
    Ok(Reply::Array(replies))
}

fn list_consumers(keyspace: &mut Keyspace<'_>, group: &mut Group, count: usize) -> Result<Reply> {
    let mut replies = Vec::new();
    let mut collected = CollectedBytes::within_budget(keyspace);
    for (name, consumer) in group.consumers(keyspace)? {
        let found = group.pending.find(keyspace, Some(consumer.id), &ALL_IDS, count, |_| true)?;
        let describe = |PendingEntry { id, delivery }| {
            let count = Reply::Integer(delivery.count.cast_signed());
            Reply::Array(vec![Reply::text(id), wall_time(keyspace, delivery.time_ms), count])
        };
        let pending = Reply::Array(found.into_iter().map(describe).collect());
        let active_time = consumer.active_ms.map(|time_ms| wall_time(keyspace, time_ms));
        let reply = Reply::map([
            ("name", Reply::Bulk(name)),
            ("seen-time", wall_time(keyspace, consumer.seen_ms)),
            ("active-time", active_time.unwrap_or(Reply::Integer(-1))),
            ("pel-count", group.pending.len_of(keyspace, consumer.id)?.into()),
            ("pending", pending),
        ]);
        collected.add(reply.bytes())?;
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}
