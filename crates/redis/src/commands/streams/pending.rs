//! `XACK` and `XPENDING`, which remove and list the pending entries of a group.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{elapsed_ms, now_ms, open_group, parse_count, parse_end, parse_ids, parse_start};
use crate::ITEM_BYTES;
use crate::arguments::{Arguments, Keyword};
use crate::collections::CollectedBytes;
use crate::collections::stream::{Delivery, Direction, Group, PendingEntry, Stream, StreamId};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::reply::Reply;

/// More pending entries than this exceed the size of a reply.
pub(super) fn max_listed_entries(keyspace: &Keyspace<'_>) -> usize {
    keyspace.allowance.reply_limit() / (4 * ITEM_BYTES)
}

/// `XACK key group id [id ...]`
pub(super) fn xack(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key, group_name] = arguments.take()?;
    let Some(mut stream) = Stream::open(keyspace, key)? else { return Ok(Reply::Integer(0)) };
    let Some(mut group) = stream.group(keyspace, group_name)? else { return Ok(Reply::Integer(0)) };
    let mut acknowledged = 0_usize;
    for id in parse_ids(arguments.rest())? {
        if group.pending.remove(keyspace, id)? {
            acknowledged += 1;
        }
    }
    if acknowledged > 0 {
        stream.save_group(keyspace, group)?;
    }
    Ok(acknowledged.into())
}

/// The arguments `[IDLE min-idle-time] start end count [consumer]`.
struct PendingQuery<'a> {
    min_idle_ms: i64,
    ids: RangeInclusive<StreamId>,
    count: usize,
    consumer: Option<&'a Bytes>,
}

impl<'a> PendingQuery<'a> {
    fn parse(arguments: &'a [Bytes]) -> Result<Self> {
        if !(3..=6).contains(&arguments.len()) {
            return Err(Error::syntax());
        }
        let (min_idle_ms, range) = match arguments {
            [option, idle, range @ ..] if Keyword::new(option).as_str() == "idle" => {
                (integer(idle)?, range)
            }
            range => (0, range),
        };
        let [start, end, count, further @ ..] = range else { return Err(Error::syntax()) };
        let count = parse_count(count)?;
        let ids = parse_start(start)?..=parse_end(end)?;
        Ok(Self { min_idle_ms, ids, count, consumer: further.first() })
    }
}

/// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
pub(super) fn xpending(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key, group_name] = arguments.take()?;
    let query = match arguments.rest() {
        [] => None,
        query => Some(PendingQuery::parse(query)?),
    };
    let (_, mut group) = open_group(keyspace, key, group_name)?;
    match query {
        Some(query) => list(keyspace, &mut group, &query).map(Reply::Array),
        None => summarize(keyspace, &mut group).map(Reply::Array),
    }
}

fn summarize(keyspace: &mut Keyspace<'_>, group: &mut Group) -> Result<Vec<Reply>> {
    let mut summary = vec![group.pending.len().into()];
    for direction in [Direction::OldestFirst, Direction::NewestFirst] {
        let id = group.pending.outermost_id(keyspace, direction)?;
        summary.push(id.map_or(Reply::Null, Reply::text));
    }
    if group.pending.len() == 0 {
        summary.push(Reply::NullArray);
        return Ok(summary);
    }
    let mut consumers = Vec::new();
    for (name, consumer) in group.consumers(keyspace)? {
        let pending = group.pending.len_of(keyspace, consumer.id)?;
        if pending > 0 {
            consumers.push(Reply::Array(vec![Reply::Bulk(name), Reply::text(pending)]));
        }
    }
    summary.push(Reply::Array(consumers));
    Ok(summary)
}

fn list(
    keyspace: &mut Keyspace<'_>,
    group: &mut Group,
    query: &PendingQuery<'_>,
) -> Result<Vec<Reply>> {
    let consumer = match query.consumer {
        None => None,
        Some(name) => match group.consumer(keyspace, name)? {
            Some(consumer) => Some(consumer.id),
            None => return Ok(Vec::new()),
        },
    };
    let latest_ms = now_ms(keyspace).saturating_sub(query.min_idle_ms);
    let is_idle = |delivery: &Delivery| query.min_idle_ms <= 0 || delivery.time_ms <= latest_ms;
    let count = query.count.min(max_listed_entries(keyspace));
    let found = group.pending.find(keyspace, consumer, &query.ids, count, is_idle)?;
    let mut replies = Vec::with_capacity(found.len());
    let mut collected = CollectedBytes::within_budget(keyspace);
    for PendingEntry { id, delivery } in found {
        let reply = Reply::Array(vec![
            Reply::text(id),
            Reply::Bulk(group.consumer_name(keyspace, delivery.consumer)?),
            Reply::Integer(elapsed_ms(keyspace, delivery.time_ms)),
            Reply::Integer(delivery.count.cast_signed()),
        ]);
        collected.add(reply.bytes())?;
        replies.push(reply);
    }
    Ok(replies)
}
