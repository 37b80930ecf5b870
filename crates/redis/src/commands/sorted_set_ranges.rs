//! The commands that count, read, copy or remove a range of a sorted set.

use std::ops::Range;

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use super::score_range::{Bounds, RangeBy};
use super::sorted_sets::{Order, entries_reply};
use crate::arguments::Arguments;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::collections::{Entry, SortedSet};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::pubsub::EventClass;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "zcount", arity: Exactly(3), effect: Read, run: zcount },
    Command { name: "zlexcount", arity: Exactly(3), effect: Read, run: zlexcount },
    Command { name: "zrange", arity: AtLeast(3), effect: Read, run: zrange },
    Command { name: "zrevrange", arity: AtLeast(3), effect: Read, run: zrevrange },
    Command { name: "zrangebyscore", arity: AtLeast(3), effect: Read, run: zrangebyscore },
    Command { name: "zrevrangebyscore", arity: AtLeast(3), effect: Read, run: zrevrangebyscore },
    Command { name: "zrangebylex", arity: AtLeast(3), effect: Read, run: zrangebylex },
    Command { name: "zrevrangebylex", arity: AtLeast(3), effect: Read, run: zrevrangebylex },
    Command { name: "zrangestore", arity: AtLeast(4), effect: ReadWrite, run: zrangestore },
    Command { name: "zremrangebyrank", arity: Exactly(3), effect: Write, run: zremrangebyrank },
    Command { name: "zremrangebyscore", arity: Exactly(3), effect: Write, run: zremrangebyscore },
    Command { name: "zremrangebylex", arity: Exactly(3), effect: Write, run: zremrangebylex },
];

/// `ZCOUNT key min max`
fn zcount(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    count(keyspace, arguments, RangeBy::Score)
}

/// `ZLEXCOUNT key min max`
fn zlexcount(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    count(keyspace, arguments, RangeBy::Member)
}

fn count(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, by: RangeBy) -> Result<Reply> {
    let [key, min, max] = arguments.exactly()?;
    let bounds = Bounds::parse(by, min, max)?;
    let mut set = SortedSet::open(keyspace, key)?;
    Ok(bounds.ranks(keyspace, &mut set)?.len().into())
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
fn zrange(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    range(keyspace, arguments, RangeOptions::default())
}

/// `ZREVRANGE key start stop [WITHSCORES]`
fn zrevrange(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    range(keyspace, arguments, RangeOptions::fixed(RangeBy::Rank, Order::Descending))
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
fn zrangebyscore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    range(keyspace, arguments, RangeOptions::fixed(RangeBy::Score, Order::Ascending))
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
fn zrevrangebyscore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    range(keyspace, arguments, RangeOptions::fixed(RangeBy::Score, Order::Descending))
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
fn zrangebylex(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    range(keyspace, arguments, RangeOptions::fixed(RangeBy::Member, Order::Ascending))
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
fn zrevrangebylex(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    range(keyspace, arguments, RangeOptions::fixed(RangeBy::Member, Order::Descending))
}

/// `ZRANGESTORE destination source start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
fn zrangestore(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [destination, source, start, stop] = arguments.take()?;
    let mut options = RangeOptions::default();
    options.parse(arguments)?;
    let entries = read_range(keyspace, source, start, stop, &options)?;
    let len = entries.len();
    SortedSet::store(keyspace, destination, entries)?;
    if len > 0 {
        keyspace.notify(EventClass::SortedSet, "zrangestore", destination);
    }
    Ok(len.into())
}

/// The options of `ZRANGE` and of its older forms.
#[derive(Default)]
struct RangeOptions {
    /// `None` while an option may still select it.
    by: Option<RangeBy>,
    /// `None` while an option may still select it.
    order: Option<Order>,
    limit: Option<Limit>,
    returns_scores: bool,
}

/// The option `LIMIT`. A negative offset selects nothing, and a negative count everything.
#[derive(Clone, Copy)]
struct Limit {
    offset: i64,
    count: i64,
}

impl Limit {
    const NONE: Self = Self { offset: 0, count: -1 };

    /// Applies the limit to `ranks`, which a command reads in `order`.
    fn apply(self, ranks: Range<usize>, order: Order) -> Range<usize> {
        let offset = usize::try_from(self.offset).unwrap_or(usize::MAX).min(ranks.len());
        let count = usize::try_from(self.count).unwrap_or(usize::MAX).min(ranks.len() - offset);
        match order {
            Order::Ascending => ranks.start + offset..ranks.start + offset + count,
            Order::Descending => ranks.end - offset - count..ranks.end - offset,
        }
    }
}

impl RangeOptions {
    /// Returns the options of a command whose name implies the kind of range and the order.
    fn fixed(by: RangeBy, order: Order) -> Self {
        Self { by: Some(by), order: Some(order), ..Self::default() }
    }

    fn parse(&mut self, mut arguments: Arguments<'_>) -> Result<()> {
        while let Some(option) = arguments.next_option() {
            match option.as_str() {
                "withscores" if arguments.command() != "zrangestore" => self.returns_scores = true,
                "limit" => {
                    let [offset, count] = arguments.option_values()?;
                    self.limit = Some(Limit { offset: integer(offset)?, count: integer(count)? });
                }
                "rev" if self.order.is_none() => self.order = Some(Order::Descending),
                "byscore" if self.by.is_none() => self.by = Some(RangeBy::Score),
                "bylex" if self.by.is_none() => self.by = Some(RangeBy::Member),
                _ => return Err(Error::syntax()),
            }
        }
        Ok(())
    }
}

fn range(
    keyspace: &mut Keyspace<'_>,
    mut arguments: Arguments<'_>,
    mut options: RangeOptions,
) -> Result<Reply> {
    let [key, start, stop] = arguments.take()?;
    options.parse(arguments)?;
    let entries = read_range(keyspace, key, start, stop, &options)?;
    Ok(entries_reply(entries, options.returns_scores))
}

fn read_range(
    keyspace: &mut Keyspace<'_>,
    key: &Bytes,
    start: &Bytes,
    stop: &Bytes,
    options: &RangeOptions,
) -> Result<Vec<Entry>> {
    let by = options.by.unwrap_or(RangeBy::Rank);
    let order = options.order.unwrap_or(Order::Ascending);
    let mut limit = options.limit.unwrap_or(Limit::NONE);
    if by == RangeBy::Rank {
        if limit.count != Limit::NONE.count {
            return Err(Error::generic(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        // Redis notices the option only by its count, and then ignores its offset.
        limit = Limit::NONE;
    }
    if by == RangeBy::Member && options.returns_scores {
        return Err(Error::generic(
            "syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }

    // Ranks count in the requested order. A descending range of values names its maximum first.
    let is_from_maximum = order == Order::Descending && by != RangeBy::Rank;
    let bounds = if is_from_maximum {
        Bounds::parse(by, stop, start)?
    } else {
        Bounds::parse(by, start, stop)?
    };
    let mut set = SortedSet::open(keyspace, key)?;
    let mut ranks = bounds.ranks(keyspace, &mut set)?;
    if order == Order::Descending && by == RangeBy::Rank {
        ranks = set.len() - ranks.end..set.len() - ranks.start;
    }
    let mut entries = set.range(keyspace, limit.apply(ranks, order))?;
    if order == Order::Descending {
        entries.reverse();
    }
    Ok(entries)
}

/// `ZREMRANGEBYRANK key start stop`
fn zremrangebyrank(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    remove_range(keyspace, arguments, RangeBy::Rank)
}

/// `ZREMRANGEBYSCORE key min max`
fn zremrangebyscore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    remove_range(keyspace, arguments, RangeBy::Score)
}

/// `ZREMRANGEBYLEX key min max`
fn zremrangebylex(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    remove_range(keyspace, arguments, RangeBy::Member)
}

fn remove_range(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    by: RangeBy,
) -> Result<Reply> {
    let [key, min, max] = arguments.exactly()?;
    let bounds = Bounds::parse(by, min, max)?;
    let mut set = SortedSet::open(keyspace, key)?;
    let ranks = bounds.ranks(keyspace, &mut set)?;
    let removed = ranks.len();
    set.remove_range(keyspace, ranks)?;
    set.save(keyspace)?;
    if removed > 0 {
        keyspace.notify_removal(EventClass::SortedSet, arguments.command(), key);
    }
    Ok(removed.into())
}
