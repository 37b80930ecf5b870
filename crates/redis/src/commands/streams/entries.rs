//! The commands that add, remove and list the entries of a stream.

use bytes::Bytes;

use super::trim::TrimOptions;
use super::{entries_reply, invalid_id, parse_count, parse_end, parse_id, parse_ids, parse_start};
use crate::arguments::{Arguments, Keyword};
use crate::collections::stream::{Direction, Stream, StreamId};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::pubsub::EventClass;
use crate::reply::Reply;

/// The id argument of `XADD`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestedId {
    /// `*`
    Automatic,
    /// `MS-*`
    InMillisecond(u64),
    Exact(StreamId),
}

impl RequestedId {
    fn parse(text: &[u8]) -> Result<Self> {
        if text == b"*" {
            return Ok(Self::Automatic);
        }
        match text.strip_suffix(b"-*") {
            Some(ms) if ms.contains(&b'-') => Err(invalid_id()),
            Some(ms) => Ok(Self::InMillisecond(parse_id(ms)?.ms)),
            None => parse_id(text).map(Self::Exact),
        }
    }

    /// Returns the id of the entry that follows `last_id`. It is greater even if the clock has gone back.
    fn resolve(self, last_id: StreamId, wall_ms: u64) -> Result<StreamId> {
        let Some(smallest) = last_id.next() else {
            return Err(Error::generic(
                "The stream has exhausted the last possible ID, unable to add more items",
            ));
        };
        let id = match self {
            Self::Automatic => smallest.max(StreamId { ms: wall_ms, sequence: 0 }),
            Self::InMillisecond(ms) if ms == smallest.ms => smallest,
            Self::InMillisecond(ms) => StreamId { ms, sequence: 0 },
            Self::Exact(id) => id,
        };
        if id < smallest {
            return Err(Error::generic(
                "The ID specified in XADD is equal or smaller than the target stream top item",
            ));
        }
        Ok(id)
    }
}

/// `XADD key [NOMKSTREAM] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value ...`
pub(super) fn xadd(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let mut trim = TrimOptions::default();
    let mut may_create = true;
    let requested_id = loop {
        if trim.parse_next(&mut arguments)? {
            continue;
        }
        match arguments.next_argument() {
            Some(option) if Keyword::new(option).as_str() == "nomkstream" => may_create = false,
            Some(id) => break RequestedId::parse(id)?,
            None => break RequestedId::Automatic,
        }
    };
    trim.validate(arguments.command())?;
    if arguments.pairs()?.is_empty() {
        return Err(arguments.arity_error());
    }
    if requested_id == RequestedId::Exact(StreamId::ZERO) {
        return Err(Error::generic("The ID specified in XADD must be greater than 0-0"));
    }

    let mut stream = match Stream::open(keyspace, key)? {
        Some(stream) => stream,
        None if may_create => Stream::create(keyspace, key)?,
        None => return Ok(Reply::Null),
    };
    let id = requested_id.resolve(stream.counters.last_id, keyspace.wall_ms)?;
    stream.add(keyspace, id, arguments.rest())?;
    let trimmed = trim.apply(keyspace, &mut stream)?;
    stream.save(keyspace)?;
    keyspace.notify(EventClass::Stream, "xadd", key);
    if trimmed > 0 {
        keyspace.notify(EventClass::Stream, "xtrim", key);
    }
    Ok(Reply::text(id))
}

/// `XTRIM key <MAXLEN | MINID> [= | ~] threshold [LIMIT count]`
pub(super) fn xtrim(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let mut trim = TrimOptions::default();
    while arguments.len() > 0 {
        if !trim.parse_next(&mut arguments)? {
            return Err(Error::syntax());
        }
    }
    trim.validate(arguments.command())?;
    let Some(mut stream) = Stream::open(keyspace, key)? else { return Ok(Reply::Integer(0)) };
    let trimmed = trim.apply(keyspace, &mut stream)?;
    if trimmed > 0 {
        stream.save(keyspace)?;
        keyspace.notify(EventClass::Stream, "xtrim", key);
    }
    Ok(trimmed.into())
}

/// `XDEL key id [id ...]`
pub(super) fn xdel(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let Some(mut stream) = Stream::open(keyspace, key)? else { return Ok(Reply::Integer(0)) };
    let mut deleted = 0_usize;
    for id in parse_ids(arguments.rest())? {
        keyspace.check_time()?;
        if stream.delete(keyspace, id)? {
            deleted += 1;
        }
    }
    if deleted > 0 {
        stream.save(keyspace)?;
        keyspace.notify(EventClass::Stream, "xdel", key);
    }
    Ok(deleted.into())
}

/// `XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]`
pub(super) fn xsetid(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let too_small = |other: &str| {
        Error::generic(format_args!("The ID specified in XSETID is smaller than {other}"))
    };
    let [key, last_id] = arguments.take()?;
    let last_id = parse_id(last_id)?;
    let mut entries_added = None;
    let mut max_deleted_id = StreamId::ZERO;
    while let Some(option) = arguments.next_option() {
        let [value] = arguments.option_values()?;
        match option.as_str() {
            "entriesadded" => {
                let count = u64::try_from(integer(value)?)
                    .map_err(|_| Error::generic("entries_added must be positive"))?;
                entries_added = Some(count);
            }
            "maxdeletedid" => {
                max_deleted_id = parse_id(value)?;
                if last_id < max_deleted_id {
                    return Err(too_small("the provided max_deleted_entry_id"));
                }
            }
            _ => return Err(Error::syntax()),
        }
    }

    let mut stream = Stream::open(keyspace, key)?.ok_or_else(|| Error::generic("no such key"))?;
    if last_id < stream.counters.max_deleted_id {
        return Err(too_small("current max_deleted_entry_id"));
    }
    if stream.entries.last_id(keyspace)?.is_some_and(|newest| last_id < newest) {
        return Err(too_small("the target stream top item"));
    }
    if entries_added.is_some_and(|count| count < stream.entries.len() as u64) {
        return Err(Error::generic(
            "The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    stream.counters.last_id = last_id;
    if let Some(count) = entries_added {
        stream.counters.entries_added = count;
    }
    if max_deleted_id != StreamId::ZERO {
        stream.counters.max_deleted_id = max_deleted_id;
    }
    stream.save(keyspace)?;
    keyspace.notify(EventClass::Stream, "xsetid", key);
    Ok(Reply::OK)
}

/// `XLEN key`
pub(super) fn xlen(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    Ok(Stream::open(keyspace, key)?.map_or(0, |stream| stream.entries.len()).into())
}

/// `XRANGE key start end [COUNT count]`
pub(super) fn xrange(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key, start, end] = arguments.take()?;
    range(keyspace, key, start, end, arguments, Direction::OldestFirst)
}

/// `XREVRANGE key end start [COUNT count]`
pub(super) fn xrevrange(
    keyspace: &mut Keyspace<'_>,
    mut arguments: Arguments<'_>,
) -> Result<Reply> {
    let [key, end, start] = arguments.take()?;
    range(keyspace, key, start, end, arguments, Direction::NewestFirst)
}

fn range(
    keyspace: &mut Keyspace<'_>,
    key: &Bytes,
    start: &[u8],
    end: &[u8],
    mut options: Arguments<'_>,
    direction: Direction,
) -> Result<Reply> {
    let start = parse_start(start)?;
    let end = parse_end(end)?;
    let mut count = usize::MAX;
    while let Some(option) = options.next_option() {
        if option.as_str() != "count" {
            return Err(Error::syntax());
        }
        let [value] = options.option_values()?;
        count = parse_count(value)?;
    }
    let Some(mut stream) = Stream::open(keyspace, key)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    if count == 0 {
        return Ok(Reply::NullArray);
    }
    let first = stream.entries.rank(keyspace, start)?;
    let mut in_range = first..stream.entries.rank_after(keyspace, end)?;
    let positions = direction.take(&mut in_range, count);
    let max_bytes = keyspace.allowance.reply_limit();
    let entries = stream.entries.read(keyspace, positions, direction, max_bytes)?;
    keyspace.allowance.check_reply(entries.iter().map(|entry| entry.reply_bytes()).sum())?;
    Ok(entries_reply(entries))
}
