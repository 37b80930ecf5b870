//! The commands that pop from the first of several keys, or that [wait](crate::wait) for an element.

use std::time::Duration;

use bytes::Bytes;

use super::Command;
use super::Effect::{Blocking, ReadWrite};
use super::lists;
use super::sorted_sets::{self, Order};
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::collections::End;
use crate::collections::Type;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::positive;
use crate::reply::Reply;
use crate::wait::{Awaited, Wait, parse_timeout};

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "blpop", arity: AtLeast(2), effect: Blocking, run: blpop },
    Command { name: "brpop", arity: AtLeast(2), effect: Blocking, run: brpop },
    Command { name: "bzpopmin", arity: AtLeast(2), effect: Blocking, run: bzpopmin },
    Command { name: "bzpopmax", arity: AtLeast(2), effect: Blocking, run: bzpopmax },
    Command { name: "blmove", arity: Exactly(5), effect: Blocking, run: blmove },
    Command { name: "brpoplpush", arity: Exactly(3), effect: Blocking, run: brpoplpush },
    Command { name: "lmpop", arity: AtLeast(3), effect: ReadWrite, run: lmpop },
    Command { name: "zmpop", arity: AtLeast(3), effect: ReadWrite, run: zmpop },
    Command { name: "blmpop", arity: AtLeast(4), effect: Blocking, run: blmpop },
    Command { name: "bzmpop", arity: AtLeast(4), effect: Blocking, run: bzmpop },
];

/// The type of collection that a command pops from, and the end at which it pops.
#[derive(Clone, Copy)]
enum Source {
    List(End),
    SortedSet(Order),
}

impl Source {
    fn parse_list_end(argument: &[u8]) -> Result<Self> {
        lists::parse_end(argument).map(Self::List)
    }

    fn parse_sorted_set_end(argument: &[u8]) -> Result<Self> {
        match Keyword::new(argument).as_str() {
            "min" => Ok(Self::SortedSet(Order::Ascending)),
            "max" => Ok(Self::SortedSet(Order::Descending)),
            _ => Err(Error::syntax()),
        }
    }

    const fn value_type(self) -> Type {
        match self {
            Self::List(_) => Type::List,
            Self::SortedSet(_) => Type::SortedSet,
        }
    }

    /// Pops up to `count` elements from the first key that has any.
    fn pop_from_first(
        self,
        keyspace: &mut Keyspace<'_>,
        keys: &[Bytes],
        count: usize,
    ) -> Result<Option<Popped>> {
        for key in keys {
            let items = match self {
                Self::List(end) => Reply::bulks(lists::pop_elements(keyspace, key, end, count)?),
                Self::SortedSet(order) => sorted_sets::pop_entries(keyspace, key, order, count)?,
            };
            if !items.is_empty() {
                return Ok(Some(Popped { key: key.clone(), items }));
            }
        }
        Ok(None)
    }
}

/// The elements that a command has removed from one key.
struct Popped {
    key: Bytes,
    /// The elements of a list, or the members and scores of a sorted set in turn.
    items: Vec<Reply>,
}

/// Runs `pop`, which returns a null if `keys` have no element, and reports the command's [`Wait`].
fn pop_or_wait(
    keyspace: &mut Keyspace<'_>,
    keys: &[Bytes],
    value_type: Type,
    timeout: Option<Duration>,
    pop: impl FnOnce(&mut Keyspace<'_>) -> Result<Reply>,
) -> Result<Reply> {
    let mut stored_keys = Vec::with_capacity(keys.len());
    for key in keys {
        // A name that no record can have never gets an element.
        if let Some(stored_key) = keyspace.locate(key)? {
            stored_keys.push(stored_key);
        }
    }
    let reply = pop(keyspace)?;
    let is_blocked = matches!(reply, Reply::Null | Reply::NullArray);
    keyspace.wait = Some(Box::new(Wait {
        keys: stored_keys,
        timeout,
        is_blocked,
        awaited: Awaited::Elements(value_type),
    }));
    Ok(reply)
}

/// `BLPOP key [key ...] timeout`
fn blpop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    pop_one(keyspace, arguments, Source::List(End::Left))
}

/// `BRPOP key [key ...] timeout`
fn brpop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    pop_one(keyspace, arguments, Source::List(End::Right))
}

/// `BZPOPMIN key [key ...] timeout`
fn bzpopmin(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    pop_one(keyspace, arguments, Source::SortedSet(Order::Ascending))
}

/// `BZPOPMAX key [key ...] timeout`
fn bzpopmax(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    pop_one(keyspace, arguments, Source::SortedSet(Order::Descending))
}

fn pop_one(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, source: Source) -> Result<Reply> {
    let [keys @ .., timeout] = arguments.rest() else { return Err(arguments.arity_error()) };
    let timeout = parse_timeout(timeout, keyspace.wall_ms)?;
    pop_or_wait(keyspace, keys, source.value_type(), timeout, |keyspace| {
        let Some(Popped { key, mut items }) = source.pop_from_first(keyspace, keys, 1)? else {
            return Ok(Reply::NullArray);
        };
        items.insert(0, Reply::Bulk(key));
        Ok(Reply::Array(items))
    })
}

/// `BLMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout`
fn blmove(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [source, destination, from, to, timeout] = arguments.exactly()?;
    let from = lists::parse_end(from)?;
    let to = lists::parse_end(to)?;
    move_or_wait(keyspace, source, from, destination, to, timeout)
}

/// `BRPOPLPUSH source destination timeout`
fn brpoplpush(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [source, destination, timeout] = arguments.exactly()?;
    move_or_wait(keyspace, source, End::Right, destination, End::Left, timeout)
}

fn move_or_wait(
    keyspace: &mut Keyspace<'_>,
    source: &Bytes,
    from: End,
    destination: &Bytes,
    to: End,
    timeout: &[u8],
) -> Result<Reply> {
    let timeout = parse_timeout(timeout, keyspace.wall_ms)?;
    // A token without a prefix for the destination gets its error now, and not after the wait.
    keyspace.locate(destination)?;
    pop_or_wait(keyspace, std::slice::from_ref(source), Type::List, timeout, |keyspace| {
        lists::move_element(keyspace, source, from, destination, to)
    })
}

/// The arguments `numkeys key [key ...] end [COUNT count]`.
struct MultiPop<'a> {
    keys: &'a [Bytes],
    source: Source,
    count: usize,
}

impl<'a> MultiPop<'a> {
    fn parse(mut arguments: Arguments<'a>, parse_end: fn(&[u8]) -> Result<Source>) -> Result<Self> {
        let [key_count] = arguments.take()?;
        let key_count = positive("numkeys", key_count)?;
        let Some((keys, [end, options @ ..])) = arguments.rest().split_at_checked(key_count) else {
            return Err(Error::syntax());
        };
        let source = parse_end(end)?;
        let count = match options {
            [] => 1,
            [option, count, further @ ..] if Keyword::new(option).as_str() == "count" => {
                let count = positive("count", count)?;
                if !further.is_empty() {
                    return Err(Error::syntax());
                }
                count
            }
            _ => return Err(Error::syntax()),
        };
        Ok(Self { keys, source, count })
    }

    fn run(&self, keyspace: &mut Keyspace<'_>) -> Result<Reply> {
        let popped = self.source.pop_from_first(keyspace, self.keys, self.count)?;
        let Some(Popped { key, items }) = popped else { return Ok(Reply::NullArray) };
        let elements = match self.source {
            Source::List(_) => items,
            // Unlike other commands, these nest each member with its score in RESP2 too.
            Source::SortedSet(_) => {
                items.chunks(2).map(|entry| Reply::Array(entry.to_vec())).collect()
            }
        };
        Ok(Reply::Array(vec![Reply::Bulk(key), Reply::Array(elements)]))
    }
}

/// `LMPOP numkeys key [key ...] <LEFT | RIGHT> [COUNT count]`
fn lmpop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    MultiPop::parse(arguments, Source::parse_list_end)?.run(keyspace)
}

/// `ZMPOP numkeys key [key ...] <MIN | MAX> [COUNT count]`
fn zmpop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    MultiPop::parse(arguments, Source::parse_sorted_set_end)?.run(keyspace)
}

/// `BLMPOP timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count]`
fn blmpop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    pop_several(keyspace, arguments, Source::parse_list_end)
}

/// `BZMPOP timeout numkeys key [key ...] <MIN | MAX> [COUNT count]`
fn bzmpop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    pop_several(keyspace, arguments, Source::parse_sorted_set_end)
}

fn pop_several(
    keyspace: &mut Keyspace<'_>,
    mut arguments: Arguments<'_>,
    parse_end: fn(&[u8]) -> Result<Source>,
) -> Result<Reply> {
    let [timeout] = arguments.take()?;
    let pop = MultiPop::parse(arguments, parse_end)?;
    let timeout = parse_timeout(timeout, keyspace.wall_ms)?;
    pop_or_wait(keyspace, pop.keys, pop.source.value_type(), timeout, |keyspace| pop.run(keyspace))
}
