//! Lists.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use super::collection::{Collection, Type};
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{index_range, integer, pop_count};
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "llen", arity: Exactly(1), effect: Read, run: llen },
    Command { name: "lindex", arity: Exactly(2), effect: Read, run: lindex },
    Command { name: "lrange", arity: Exactly(3), effect: Read, run: lrange },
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

type List = VecDeque<Bytes>;

impl Collection for List {
    const TYPE: Type = Type::List;

    fn from_items(items: Vec<Bytes>) -> Option<Self> {
        Some(items.into())
    }

    fn into_items(self) -> Vec<Bytes> {
        self.into()
    }
}

/// One end of a list.
#[derive(Clone, Copy)]
pub(super) enum End {
    Left,
    Right,
}

impl End {
    pub(super) fn parse(argument: &[u8]) -> Result<Self> {
        match Keyword::new(argument).as_str() {
            "left" => Ok(Self::Left),
            "right" => Ok(Self::Right),
            _ => Err(Error::syntax()),
        }
    }

    fn push(self, list: &mut List, element: Bytes) {
        match self {
            Self::Left => list.push_front(element),
            Self::Right => list.push_back(element),
        }
    }

    fn pop(self, list: &mut List) -> Option<Bytes> {
        match self {
            Self::Left => list.pop_front(),
            Self::Right => list.pop_back(),
        }
    }

    fn pop_up_to(self, list: &mut List, count: usize) -> Vec<Bytes> {
        std::iter::from_fn(|| self.pop(list)).take(count).collect()
    }
}

/// Returns the element at `index`, which counts from the end if it is negative.
fn element_at(list: &mut List, index: i64) -> Option<&mut Bytes> {
    let from_start = if index < 0 { index + list.len() as i64 } else { index };
    list.get_mut(usize::try_from(from_start).ok()?)
}

/// `LLEN key`
fn llen(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    Ok(List::read(keyspace, key)?.len().into())
}

/// `LINDEX key index`
fn lindex(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, index] = arguments.exactly()?;
    let mut list = List::read(keyspace, key)?;
    // Redis does not parse the index for a missing key.
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    let element = element_at(&mut list, integer(index)?);
    Ok(element.cloned().into())
}

/// `LRANGE key start stop`
fn lrange(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, start, stop] = arguments.exactly()?;
    let start = integer(start)?;
    let stop = integer(stop)?;
    let mut list = List::read(keyspace, key)?;
    let range = index_range(start, stop, list.len());
    Ok(Reply::Array(Reply::bulks(list.drain(range))))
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
    let elements = arguments.rest();
    List::update(keyspace, key, |list| {
        if !list.is_empty() || if_missing == IfMissing::Create {
            for element in elements {
                end.push(list, element.clone());
            }
        }
        Ok(list.len().into())
    })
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
    List::update(keyspace, key, |list| {
        let Some(count) = count else { return Ok(end.pop(list).into()) };
        if list.is_empty() {
            return Ok(Reply::NullArray);
        }
        Ok(Reply::Array(Reply::bulks(end.pop_up_to(list, count))))
    })
}

/// Removes up to `count` elements from one end of a list.
pub(super) fn pop_elements(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    end: End,
    count: usize,
) -> Result<Vec<Bytes>> {
    List::update(keyspace, key, |list| Ok(end.pop_up_to(list, count)))
}

/// `LMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT>`
fn lmove(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [source, destination, from, to] = arguments.exactly()?;
    let from = End::parse(from)?;
    let to = End::parse(to)?;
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
    let mut source_list = List::read(keyspace, source)?;
    let Some(element) = from.pop(&mut source_list) else { return Ok(Reply::Null) };
    drop(source_list);
    // A rotation is one update. Between two, the list could be empty and would lose its TTL.
    let is_rotation = source == destination;
    List::overwrite(keyspace, destination, |list| {
        if is_rotation {
            from.pop(list);
        }
        to.push(list, element.clone());
        Ok(())
    })?;
    if !is_rotation {
        List::update(keyspace, source, |list| Ok(from.pop(list)))?;
    }
    Ok(Reply::Bulk(element))
}

/// `LSET key index element`
fn lset(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, index, element] = arguments.exactly()?;
    List::overwrite(keyspace, key, |list| {
        if list.is_empty() {
            return Err(Error::generic("no such key"));
        }
        let slot = element_at(list, integer(index)?)
            .ok_or_else(|| Error::generic("index out of range"))?;
        *slot = element.clone();
        Ok(Reply::OK)
    })
}

/// `LTRIM key start stop`
fn ltrim(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, start, stop] = arguments.exactly()?;
    let start = integer(start)?;
    let stop = integer(stop)?;
    List::overwrite(keyspace, key, |list| {
        let kept = index_range(start, stop, list.len());
        *list = list.drain(kept).collect();
        Ok(Reply::OK)
    })
}

/// `LREM key count element`
///
/// A positive count removes the first occurrences, a negative one the last, and 0 all of them.
fn lrem(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, count, element] = arguments.exactly()?;
    let count = integer(count)?;
    List::update(keyspace, key, |list| {
        let found = list.iter().filter(|candidate| *candidate == element).count();
        let removed = if count == 0 { found } else { found.min(count.unsigned_abs() as usize) };
        let removed_occurrences = if count < 0 { found - removed..found } else { 0..removed };
        let mut occurrence = 0;
        list.retain(|candidate| {
            if candidate != element {
                return true;
            }
            let is_removed = removed_occurrences.contains(&occurrence);
            occurrence += 1;
            !is_removed
        });
        Ok(removed.into())
    })
}

/// `LINSERT key <BEFORE | AFTER> pivot element`
fn linsert(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, side, pivot, element] = arguments.exactly()?;
    let offset = match Keyword::new(side).as_str() {
        "before" => 0,
        "after" => 1,
        _ => return Err(Error::syntax()),
    };
    List::update(keyspace, key, |list| {
        if list.is_empty() {
            return Ok(Reply::Integer(0));
        }
        let Some(pivot_index) = list.iter().position(|candidate| candidate == pivot) else {
            return Ok(Reply::Integer(-1));
        };
        list.insert(pivot_index + offset, element.clone());
        Ok(list.len().into())
    })
}
