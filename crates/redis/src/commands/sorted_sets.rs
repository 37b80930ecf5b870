//! The commands for single members of a sorted set.

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use super::conditions::{Conditions, incompatible};
use super::scan::{ScanOptions, ScanTarget};
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::collections::{Entry, SortedSet};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{float, pop_count};
use crate::pubsub::EventClass;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "zcard", arity: Exactly(1), effect: Read, run: zcard },
    Command { name: "zscore", arity: Exactly(2), effect: Read, run: zscore },
    Command { name: "zmscore", arity: AtLeast(2), effect: Read, run: zmscore },
    Command { name: "zrank", arity: AtLeast(2), effect: Read, run: zrank },
    Command { name: "zrevrank", arity: AtLeast(2), effect: Read, run: zrevrank },
    Command { name: "zscan", arity: AtLeast(2), effect: Read, run: zscan },
    Command { name: "zadd", arity: AtLeast(3), effect: Write, run: zadd },
    Command { name: "zincrby", arity: Exactly(3), effect: Write, run: zincrby },
    Command { name: "zrem", arity: AtLeast(2), effect: Write, run: zrem },
    Command { name: "zpopmin", arity: AtLeast(1), effect: ReadWrite, run: zpopmin },
    Command { name: "zpopmax", arity: AtLeast(1), effect: ReadWrite, run: zpopmax },
];

/// The direction in which a command reads a sorted set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

/// Returns the members and their scores in turn.
fn with_scores(entries: Vec<Entry>) -> Vec<Reply> {
    entries
        .into_iter()
        .flat_map(|entry| [Reply::Bulk(entry.member), Reply::Double(entry.score)])
        .collect()
}

/// Returns the reply of a command with the option `WITHSCORES`.
pub(super) fn entries_reply(entries: Vec<Entry>, returns_scores: bool) -> Reply {
    if returns_scores {
        Reply::Pairs(with_scores(entries))
    } else {
        Reply::Array(Reply::bulks(entries.into_iter().map(|entry| entry.member)))
    }
}

fn score_reply(score: Option<f64>) -> Reply {
    score.map_or(Reply::Null, Reply::Double)
}

/// `ZCARD key`
fn zcard(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    Ok(SortedSet::open(keyspace, key)?.len().into())
}

/// `ZSCORE key member`
fn zscore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, member] = arguments.exactly()?;
    SortedSet::open(keyspace, key)?.score(keyspace, member).map(score_reply)
}

/// `ZMSCORE key member [member ...]`
fn zmscore(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let mut set = SortedSet::open(keyspace, key)?;
    let scores = arguments.rest().iter().map(|member| set.score(keyspace, member).map(score_reply));
    Ok(Reply::Array(scores.collect::<Result<_>>()?))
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
    let mut set = SortedSet::open(keyspace, key)?;
    let Some(score) = set.score(keyspace, member)? else {
        return Ok(if returns_score { Reply::NullArray } else { Reply::Null });
    };
    let ascending_rank = set.rank(keyspace, &Entry { member: member.clone(), score })?;
    let rank = match order {
        Order::Ascending => ascending_rank,
        Order::Descending => set.len() - 1 - ascending_rank,
    };
    if returns_score {
        Ok(Reply::Array(vec![rank.into(), Reply::Double(score)]))
    } else {
        Ok(rank.into())
    }
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count]`
fn zscan(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let options = ScanOptions::parse(arguments, ScanTarget::ScoredMembers)?;
    let mut set = SortedSet::open(keyspace, key)?;
    let step = set.scan(keyspace, options.cursor, options.count)?;
    options.reply(keyspace, step)
}

/// `ZREM key member [member ...]`
fn zrem(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let mut set = SortedSet::open(keyspace, key)?;
    let mut removed = 0_usize;
    for member in arguments.rest() {
        if set.remove(keyspace, member)? {
            removed += 1;
        }
    }
    set.save(keyspace)?;
    if removed > 0 {
        keyspace.notify_removal(EventClass::SortedSet, "zrem", key);
    }
    Ok(removed.into())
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
    key: &Bytes,
    order: Order,
    count: usize,
) -> Result<Vec<Reply>> {
    let mut set = SortedSet::open(keyspace, key)?;
    let count = count.min(set.len());
    let ranks = match order {
        Order::Ascending => 0..count,
        Order::Descending => set.len() - count..set.len(),
    };
    let mut popped = set.range(keyspace, ranks.clone())?;
    set.remove_range(keyspace, ranks)?;
    set.save(keyspace)?;
    if count > 0 {
        let event = if order == Order::Ascending { "zpopmin" } else { "zpopmax" };
        keyspace.notify_removal(EventClass::SortedSet, event, key);
    }
    if order == Order::Descending {
        popped.reverse();
    }
    Ok(with_scores(popped))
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

    let mut set = SortedSet::open(keyspace, key)?;
    let mut counted = 0_usize;
    let mut last_score = None;
    let mut is_changed = false;
    for given in given_entries {
        let current = set.score(keyspace, &given.member)?;
        let Some(new) = options.new_score(current, given.score)? else { continue };
        let is_counted = match current {
            Some(current) => options.counts_changes && current != new,
            None => true,
        };
        counted += usize::from(is_counted);
        is_changed |= current != Some(new);
        set.set(keyspace, Entry { score: new, ..given }, current)?;
        last_score = Some(new);
    }
    set.save(keyspace)?;
    if is_changed {
        let event = if options.increments { "zincr" } else { "zadd" };
        keyspace.notify(EventClass::SortedSet, event, key);
    }
    Ok(if options.increments { score_reply(last_score) } else { counted.into() })
}
