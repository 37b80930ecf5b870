//! Lists.

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::collections::{End, List};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{index_range, integer, limit, pop_count, signed_count};
use crate::pubsub::EventClass;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "llen", arity: Exactly(1), effect: Read, run: llen },
    Command { name: "lindex", arity: Exactly(2), effect: Read, run: lindex },
    Command { name: "lrange", arity: Exactly(3), effect: Read, run: lrange },
    Command { name: "lpos", arity: AtLeast(2), effect: Read, run: lpos },
    Command { name: "lpush", arity: AtLeast(2), effect: Write, run: lpush },
    Command { name: "rpush", arity: AtLeast(2), effect: Write, run: rpush },
    Command { name: "lpushx", arity: AtLeast(2), effect: Write, run: lpushx },
    Command { name: "rpushx", arity: AtLeast(2), effect: Write, run: rpushx },
    Command { name: "lpop", arity: AtLeast(1), effect: ReadWrite, run: lpop },
    Command { name: "rpop", arity: AtLeast(1), effect: ReadWrite, run: rpop },
    Command { name: "lmove", arity: Exactly(4), effect: ReadWrite, run: lmove },
    Command { name: "rpoplpush", arity: Exactly(2), effect: ReadWrite, run: rpoplpush },
    Command { name: "lset", arity: Exactly(3), effect: Write, run: lset },
    Command { name: "ltrim", arity: Exactly(3), effect: Write, run: ltrim },
    Command { name: "lrem", arity: Exactly(3), effect: Write, run: lrem },
    Command { name: "linsert", arity: Exactly(4), effect: Write, run: linsert },
];

pub(super) fn parse_end(argument: &[u8]) -> Result<End> {
    match Keyword::new(argument).as_str() {
        "left" => Ok(End::Left),
        "right" => Ok(End::Right),
        _ => Err(Error::syntax()),
    }
}

const fn push_event(end: End) -> &'static str {
    match end {
        End::Left => "lpush",
        End::Right => "rpush",
    }
}

const fn pop_event(end: End) -> &'static str {
    match end {
        End::Left => "lpop",
        End::Right => "rpop",
    }
}

/// Parses an index, which counts from the end if it is negative. Returns `None` outside of the list.
fn parse_index(list: &List, text: &[u8]) -> Result<Option<usize>> {
    let index = integer(text)?;
    let from_start = if index < 0 { index + list.len() as i64 } else { index };
    Ok(usize::try_from(from_start).ok().filter(|index| *index < list.len()))
}

/// Returns the end at which a search starts whose count or rank has the sign of `number`.
const fn search_start(number: i64) -> End {
    if number < 0 { End::Right } else { End::Left }
}

/// `LLEN key`
fn llen(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    Ok(List::open(keyspace, key)?.len().into())
}

/// `LINDEX key index`
fn lindex(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, index] = arguments.exactly()?;
    let list = List::open(keyspace, key)?;
    // Redis does not parse the index for a missing key.
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    let Some(index) = parse_index(&list, index)? else { return Ok(Reply::Null) };
    Ok(list.range(keyspace, index..index + 1)?.pop().into())
}

/// `LRANGE key start stop`
fn lrange(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, start, stop] = arguments.exactly()?;
    let start = integer(start)?;
    let stop = integer(stop)?;
    let list = List::open(keyspace, key)?;
    let elements = list.range(keyspace, index_range(start, stop, list.len()))?;
    Ok(Reply::Array(Reply::bulks(elements)))
}

/// `LPOS key element [RANK rank] [COUNT count] [MAXLEN len]`
fn lpos(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key, element] = arguments.take()?;
    let mut rank = 1;
    let mut count = None;
    let mut max_len = usize::MAX;
    while let Some(option) = arguments.next_option() {
        let [value] = arguments.option_values()?;
        match option.as_str() {
            "rank" => rank = parse_rank(value)?,
            "count" => count = Some(limit("COUNT", value)?),
            "maxlen" => max_len = limit("MAXLEN", value)?,
            _ => return Err(Error::syntax()),
        }
    }
    let skipped = rank.unsigned_abs() as usize - 1;
    let wanted = skipped.saturating_add(count.unwrap_or(1));
    let list = List::open(keyspace, key)?;
    let found = list.find(keyspace, element, search_start(rank), max_len, wanted)?;
    let mut indexes = found.into_iter().skip(skipped).map(Reply::from);
    match count {
        Some(_) => Ok(Reply::Array(indexes.collect())),
        None => Ok(indexes.next().unwrap_or(Reply::Null)),
    }
}

fn parse_rank(text: &[u8]) -> Result<i64> {
    match signed_count(text)? {
        0 => Err(Error::generic(
            "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
             negative to start from the end of the list",
        )),
        rank => Ok(rank),
    }
}

/// The treatment of a key that does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Create,
    Skip,
}

/// `LPUSH key element [element ...]`
fn lpush(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    push(keyspace, arguments, End::Left, IfMissing::Create)
}

/// `RPUSH key element [element ...]`
fn rpush(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    push(keyspace, arguments, End::Right, IfMissing::Create)
}

/// `LPUSHX key element [element ...]`
fn lpushx(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    push(keyspace, arguments, End::Left, IfMissing::Skip)
}

/// `RPUSHX key element [element ...]`
fn rpushx(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    push(keyspace, arguments, End::Right, IfMissing::Skip)
}

fn push(
    keyspace: &mut Keyspace<'_>,
    mut arguments: Arguments<'_>,
    end: End,
    if_missing: IfMissing,
) -> Result<Reply> {
    let [key] = arguments.take()?;
    let mut list = List::open(keyspace, key)?;
    if !list.is_empty() || if_missing == IfMissing::Create {
        for element in arguments.rest() {
            list.push(keyspace, end, element.clone())?;
        }
    }
    let len = list.len();
    list.save(keyspace)?;
    if len > 0 {
        keyspace.notify(EventClass::List, push_event(end), key);
    }
    Ok(len.into())
}

/// `LPOP key [count]`
fn lpop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    pop(keyspace, arguments, End::Left)
}

/// `RPOP key [count]`
fn rpop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    pop(keyspace, arguments, End::Right)
}

fn pop(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>, end: End) -> Result<Reply> {
    let [key] = arguments.take()?;
    let count = match arguments.rest() {
        [] => None,
        [count] => Some(pop_count(count)?),
        _ => return Err(arguments.arity_error()),
    };
    let mut list = List::open(keyspace, key)?;
    let is_missing = list.is_empty();
    let mut popped = list.pop(keyspace, end, count.unwrap_or(1))?;
    list.save(keyspace)?;
    if !popped.is_empty() {
        keyspace.notify_removal(EventClass::List, pop_event(end), key);
    }
    Ok(match count {
        None => popped.pop().into(),
        Some(_) if is_missing => Reply::NullArray,
        Some(_) => Reply::Array(Reply::bulks(popped)),
    })
}

/// Removes up to `count` elements from one end of a list.
pub(super) fn pop_elements(
    keyspace: &mut Keyspace<'_>,
    key: &Bytes,
    end: End,
    count: usize,
) -> Result<Vec<Bytes>> {
    let mut list = List::open(keyspace, key)?;
    let popped = list.pop(keyspace, end, count)?;
    list.save(keyspace)?;
    if !popped.is_empty() {
        keyspace.notify_removal(EventClass::List, pop_event(end), key);
    }
    Ok(popped)
}

/// `LMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT>`
fn lmove(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [source, destination, from, to] = arguments.exactly()?;
    let from = parse_end(from)?;
    let to = parse_end(to)?;
    move_element(keyspace, source, from, destination, to)
}

/// `RPOPLPUSH source destination`
fn rpoplpush(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [source, destination] = arguments.exactly()?;
    move_element(keyspace, source, End::Right, destination, End::Left)
}

pub(super) fn move_element(
    keyspace: &mut Keyspace<'_>,
    source: &Bytes,
    from: End,
    destination: &Bytes,
    to: End,
) -> Result<Reply> {
    let mut source_list = List::open(keyspace, source)?;
    let Some(element) = source_list.pop(keyspace, from, 1)?.pop() else { return Ok(Reply::Null) };
    // A rotation is saved once. In between, the list could be empty and would lose its TTL.
    if source == destination {
        source_list.push(keyspace, to, element.clone())?;
    } else {
        let mut destination_list = List::open(keyspace, destination)?;
        destination_list.push(keyspace, to, element.clone())?;
        destination_list.save(keyspace)?;
    }
    source_list.save(keyspace)?;
    keyspace.notify(EventClass::List, push_event(to), destination);
    keyspace.notify_removal(EventClass::List, pop_event(from), source);
    Ok(Reply::Bulk(element))
}

/// `LSET key index element`
fn lset(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, index, element] = arguments.exactly()?;
    let mut list = List::open(keyspace, key)?;
    if list.is_empty() {
        return Err(Error::generic("no such key"));
    }
    let index = parse_index(&list, index)?.ok_or_else(|| Error::generic("index out of range"))?;
    list.set(keyspace, index, element.clone())?;
    list.save(keyspace)?;
    keyspace.notify(EventClass::List, "lset", key);
    Ok(Reply::OK)
}

/// `LTRIM key start stop`
fn ltrim(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, start, stop] = arguments.exactly()?;
    let start = integer(start)?;
    let stop = integer(stop)?;
    let mut list = List::open(keyspace, key)?;
    if list.is_empty() {
        return Ok(Reply::OK);
    }
    let kept = index_range(start, stop, list.len());
    // In Redis, `WATCH` also sees a trim that removes nothing.
    if kept.len() == list.len() {
        keyspace.abort_watchers(key);
    }
    list.remove_range(keyspace, kept.end..list.len())?;
    list.remove_range(keyspace, 0..kept.start)?;
    list.save(keyspace)?;
    keyspace.notify_removal(EventClass::List, "ltrim", key);
    Ok(Reply::OK)
}

/// `LREM key count element`
///
/// A positive count removes the first occurrences, a negative one the last, and 0 all of them.
fn lrem(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, count, element] = arguments.exactly()?;
    let count = integer(count)?;
    let limit = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let mut list = List::open(keyspace, key)?;
    let indexes = list.find(keyspace, element, search_start(count), usize::MAX, limit)?;
    let removed = indexes.len();
    list.remove_each(keyspace, indexes)?;
    list.save(keyspace)?;
    if removed > 0 {
        keyspace.notify_removal(EventClass::List, "lrem", key);
    }
    Ok(removed.into())
}

/// `LINSERT key <BEFORE | AFTER> pivot element`
fn linsert(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, side, pivot, element] = arguments.exactly()?;
    let offset = match Keyword::new(side).as_str() {
        "before" => 0,
        "after" => 1,
        _ => return Err(Error::syntax()),
    };
    let mut list = List::open(keyspace, key)?;
    if list.is_empty() {
        return Ok(Reply::Integer(0));
    }
    let Some(pivot_index) = list.find(keyspace, pivot, End::Left, usize::MAX, 1)?.pop() else {
        return Ok(Reply::Integer(-1));
    };
    list.insert(keyspace, pivot_index + offset, element.clone())?;
    let len = list.len();
    list.save(keyspace)?;
    keyspace.notify(EventClass::List, "linsert", key);
    Ok(len.into())
}
