//! Sorted sets.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use super::collection::{Collection, Type, paired};
use super::conditions::{Conditions, incompatible};
use super::scan::{Element, ScanOptions, ScanTarget};
use super::score_range::{Bounds, Entry, RangeBy};
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{float, integer, parse_float, pop_count, score_text};
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "zcard", arity: Exactly(1), effect: Read, run: zcard },
    Command { name: "zscore", arity: Exactly(2), effect: Read, run: zscore },
    Command { name: "zmscore", arity: AtLeast(2), effect: Read, run: zmscore },
    Command { name: "zrank", arity: AtLeast(2), effect: Read, run: zrank },
    Command { name: "zrevrank", arity: AtLeast(2), effect: Read, run: zrevrank },
    Command { name: "zcount", arity: Exactly(3), effect: Read, run: zcount },
    Command { name: "zrange", arity: AtLeast(3), effect: Read, run: zrange },
    Command { name: "zrevrange", arity: AtLeast(3), effect: Read, run: zrevrange },
    Command { name: "zrangebyscore", arity: AtLeast(3), effect: Read, run: zrangebyscore },
    Command { name: "zrevrangebyscore", arity: AtLeast(3), effect: Read, run: zrevrangebyscore },
    Command { name: "zrangebylex", arity: AtLeast(3), effect: Read, run: zrangebylex },
    Command { name: "zscan", arity: AtLeast(2), effect: Read, run: zscan },
    Command { name: "zadd", arity: AtLeast(3), effect: Write, run: zadd },
    Command { name: "zincrby", arity: Exactly(3), effect: Write, run: zincrby },
    Command { name: "zrem", arity: AtLeast(2), effect: Write, run: zrem },
    Command { name: "zremrangebyrank", arity: Exactly(3), effect: Write, run: zremrangebyrank },
    Command { name: "zremrangebyscore", arity: Exactly(3), effect: Write, run: zremrangebyscore },
    Command { name: "zpopmin", arity: AtLeast(1), effect: ReadWrite, run: zpopmin },
    Command { name: "zpopmax", arity: AtLeast(1), effect: ReadWrite, run: zpopmax },
];

/// The entries, in the order of [`Entry::compare`].
type SortedSet = Vec<Entry>;

impl Collection for SortedSet {
    const TYPE: Type = Type::SortedSet;

    fn from_items(items: Vec<Bytes>) -> Option<Self> {
        let mut set = Self::with_capacity(items.len() / 2);
        for (member, score) in paired(items)? {
            set.push(Entry { member, score: parse_float(&score)? });
        }
        // A value from the REST API can have any order.
        set.sort_by(Entry::compare);
        Some(set)
    }

    fn into_items(self) -> Vec<Bytes> {
        self.into_iter().flat_map(|entry| [entry.member, score_text(entry.score).into()]).collect()
    }
}

/// The direction in which a command reads a sorted set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

fn scores_by_member(entries: impl IntoIterator<Item = Entry>) -> BTreeMap<Bytes, f64> {
    entries.into_iter().map(|entry| (entry.member, entry.score)).collect()
}

/// Returns the members and their scores in turn.
fn with_scores(entries: impl Iterator<Item = Entry>) -> Vec<Reply> {
    entries.flat_map(|entry| [Reply::Bulk(entry.member), Reply::Double(entry.score)]).collect()
}

fn score_reply(score: Option<&f64>) -> Reply {
    score.copied().map_or(Reply::Null, Reply::Double)
}

/// `ZCARD key`
fn zcard(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    Ok(SortedSet::read(keyspace, key)?.len().into())
}

/// `ZSCORE key member`
fn zscore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, member] = arguments.exactly()?;
    let scores = scores_by_member(SortedSet::read(keyspace, key)?);
    Ok(score_reply(scores.get(member)))
}

/// `ZMSCORE key member [member ...]`
fn zmscore(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let members = arguments.rest();
    let scores = scores_by_member(SortedSet::read(keyspace, key)?);
    Ok(Reply::Array(members.iter().map(|member| score_reply(scores.get(member))).collect()))
}

/// `ZRANK key member [WITHSCORE]`
fn zrank(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    rank(keyspace, arguments, Order::Ascending)
}

/// `ZREVRANK key member [WITHSCORE]`
fn zrevrank(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    rank(keyspace, arguments, Order::Descending)
}

fn rank(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>, order: Order) -> Result<Reply> {
    let [key, member] = arguments.take()?;
    let returns_score = match arguments.rest() {
        [] => false,
        [option] if Keyword::new(option).as_str() == "withscore" => true,
        [_] => return Err(Error::syntax()),
        _ => return Err(arguments.arity_error()),
    };
    let set = SortedSet::read(keyspace, key)?;
    let Some(index) = set.iter().position(|entry| entry.member == *member) else {
        return Ok(if returns_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = match order {
        Order::Ascending => index,
        Order::Descending => set.len() - 1 - index,
    };
    if returns_score {
        Ok(Reply::Array(vec![rank.into(), Reply::Double(set[index].score)]))
    } else {
        Ok(rank.into())
    }
}

/// `ZCOUNT key min max`
fn zcount(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, min, max] = arguments.exactly()?;
    let bounds = Bounds::parse(RangeBy::Score, min, max)?;
    let set = SortedSet::read(keyspace, key)?;
    Ok(bounds.indexes(&set).len().into())
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count]`
fn zscan(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let options = ScanOptions::parse(arguments, ScanTarget::Members)?;
    let set = SortedSet::read(keyspace, key)?;
    let elements = set
        .into_iter()
        .map(|entry| Element { name: entry.member, value: Some(score_text(entry.score).into()) });
    options.scan_collection(keyspace, elements)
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

    fn apply<T>(self, items: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
        let offset = usize::try_from(self.offset).unwrap_or(usize::MAX);
        let count = usize::try_from(self.count).unwrap_or(usize::MAX);
        items.skip(offset).take(count)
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
                "withscores" => self.returns_scores = true,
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
    let mut set = SortedSet::read(keyspace, key)?;
    let mut indexes = bounds.indexes(&set);
    if order == Order::Descending {
        set.reverse();
    }
    if is_from_maximum {
        indexes = set.len() - indexes.end..set.len() - indexes.start;
    }
    let entries = limit.apply(set.drain(indexes));
    if options.returns_scores {
        Ok(Reply::Pairs(with_scores(entries)))
    } else {
        Ok(Reply::Array(Reply::bulks(entries.map(|entry| entry.member))))
    }
}

/// `ZREM key member [member ...]`
fn zrem(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let members = BTreeSet::from_iter(arguments.rest());
    SortedSet::update(keyspace, key, |set| {
        let old_len = set.len();
        set.retain(|entry| !members.contains(&entry.member));
        let removed = old_len - set.len();
        Ok(removed.into())
    })
}

/// `ZREMRANGEBYRANK key start stop`
fn zremrangebyrank(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    remove_range(keyspace, arguments, RangeBy::Rank)
}

/// `ZREMRANGEBYSCORE key min max`
fn zremrangebyscore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    remove_range(keyspace, arguments, RangeBy::Score)
}

fn remove_range(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    by: RangeBy,
) -> Result<Reply> {
    let [key, min, max] = arguments.exactly()?;
    let bounds = Bounds::parse(by, min, max)?;
    SortedSet::update(keyspace, key, |set| {
        let indexes = bounds.indexes(set);
        let removed = indexes.len();
        set.drain(indexes);
        Ok(removed.into())
    })
}

/// `ZPOPMIN key [count]`
fn zpopmin(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    pop(keyspace, arguments, Order::Ascending)
}

/// `ZPOPMAX key [count]`
fn zpopmax(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    pop(keyspace, arguments, Order::Descending)
}

fn pop(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>, order: Order) -> Result<Reply> {
    let [key] = arguments.take()?;
    let count = arguments.optional()?.map(|count| pop_count(count)).transpose()?;
    let popped = pop_entries(keyspace, key, order, count.unwrap_or(1))?;
    Ok(if count.is_some() { Reply::Pairs(popped) } else { Reply::Array(popped) })
}

/// Removes the first `count` entries in `order`, and returns their members and scores in turn.
pub(super) fn pop_entries(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    order: Order,
    count: usize,
) -> Result<Vec<Reply>> {
    SortedSet::update(keyspace, key, |set| {
        let popped_len = count.min(set.len());
        Ok(match order {
            Order::Ascending => with_scores(set.drain(..popped_len)),
            Order::Descending => with_scores(set.drain(set.len() - popped_len..).rev()),
        })
    })
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]`
fn zadd(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    add(keyspace, arguments, AddOptions::default())
}

/// `ZINCRBY key increment member`
fn zincrby(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    add(keyspace, arguments, AddOptions { increments: true, ..AddOptions::default() })
}

/// The options of `ZADD`.
#[derive(Default)]
struct AddOptions {
    conditions: Conditions,
    /// `CH`: the reply counts changed scores as well as new members.
    counts_changes: bool,
    /// `INCR`: the score is added to the current one, and the reply is the sum.
    increments: bool,
}

impl AddOptions {
    /// Reads the options, which end at the first argument that is not one.
    fn parse(&mut self, arguments: &mut Arguments<'_>) {
        while let Some(option) = arguments.peek_option() {
            match option.as_str() {
                "ch" => self.counts_changes = true,
                "incr" => self.increments = true,
                other => {
                    if !self.conditions.add(other) {
                        return;
                    }
                }
            }
            arguments.next_argument();
        }
    }

    fn validate(&self, pair_count: usize) -> Result<()> {
        if self.conditions.if_absent && self.conditions.if_present {
            return Err(incompatible("XX and NX"));
        }
        if self.conditions.are_contradictory() {
            return Err(incompatible("GT, LT, and/or NX"));
        }
        if self.increments && pair_count > 1 {
            return Err(Error::generic("INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// Returns the new score of a member, or `None` if the conditions leave the member unchanged.
    fn new_score(&self, current: Option<f64>, given: f64) -> Result<Option<f64>> {
        let Some(current) = current else {
            return Ok(if self.conditions.if_present { None } else { Some(given) });
        };
        if self.conditions.if_absent {
            return Ok(None);
        }
        let new = if self.increments { current + given } else { given };
        if new.is_nan() {
            return Err(Error::generic("resulting score is not a number (NaN)"));
        }
        Ok(self.conditions.allow_replacing(current, new).then_some(new))
    }
}

fn add(
    keyspace: &mut Keyspace<'_>,
    mut arguments: Arguments<'_>,
    mut options: AddOptions,
) -> Result<Reply> {
    let [key] = arguments.take()?;
    options.parse(&mut arguments);
    // Unlike `HSET`, this command reports an incomplete pair as a syntax error.
    let pairs = match arguments.pairs() {
        Ok([]) | Err(_) => return Err(Error::syntax()),
        Ok(pairs) => pairs,
    };
    options.validate(pairs.len())?;
    let mut given_entries = Vec::with_capacity(pairs.len());
    for [score, member] in pairs {
        given_entries.push(Entry { member: member.clone(), score: float(score)? });
    }

    SortedSet::update(keyspace, key, |set| {
        let mut scores = scores_by_member(set.drain(..));
        let mut counted = 0_usize;
        let mut last_score = None;
        for given in given_entries {
            let current = scores.get(&given.member).copied();
            let Some(new) = options.new_score(current, given.score)? else { continue };
            let is_counted = match current {
                Some(current) => options.counts_changes && current != new,
                None => true,
            };
            counted += usize::from(is_counted);
            // Adding 0 turns -0 into 0, as Redis stores it.
            scores.insert(given.member, new + 0.0);
            last_score = Some(new);
        }
        set.extend(scores.into_iter().map(|(member, score)| Entry { member, score }));
        set.sort_by(Entry::compare);
        Ok(if options.increments { score_reply(last_score.as_ref()) } else { counted.into() })
    })
}
