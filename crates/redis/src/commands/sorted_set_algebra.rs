//! The commands for the union, the intersection and the difference of sorted sets. They take sets as
//! operands too.

use super::Command;
use super::Effect::{Read, ReadWrite};
use super::combination::{Aggregate, Combination, Operand, Operation};
use super::sorted_sets::entries_reply;
use crate::arguments::Arity::AtLeast;
use crate::arguments::{Arguments, Keyword};
use crate::collections::{Entry, SortedSet};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{integer, limit, parse_float};
use crate::pubsub::EventClass;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "zunion", arity: AtLeast(2), effect: Read, run: zunion },
    Command { name: "zinter", arity: AtLeast(2), effect: Read, run: zinter },
    Command { name: "zdiff", arity: AtLeast(2), effect: Read, run: zdiff },
    Command { name: "zintercard", arity: AtLeast(2), effect: Read, run: zintercard },
    Command { name: "zunionstore", arity: AtLeast(3), effect: ReadWrite, run: zunionstore },
    Command { name: "zinterstore", arity: AtLeast(3), effect: ReadWrite, run: zinterstore },
    Command { name: "zdiffstore", arity: AtLeast(3), effect: ReadWrite, run: zdiffstore },
];

/// The use of the result, which decides the options that a command accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Reply,
    Store,
    Count,
}

/// The arguments from `numkeys` on.
struct Request<'a> {
    combination: Combination<'a>,
    returns_scores: bool,
    max_count: usize,
}

impl<'a> Request<'a> {
    /// Redis checks the types of the keys before it parses the options.
    fn parse(
        keyspace: &mut Keyspace<'_>,
        mut arguments: Arguments<'a>,
        operation: Operation,
        output: Output,
    ) -> Result<Self> {
        let [key_count] = arguments.take()?;
        let key_count = integer(key_count)?;
        if key_count < 1 {
            let command = arguments.command();
            return Err(Error::generic(format_args!(
                "at least 1 input key is needed for '{command}' command"
            )));
        }
        let keys = arguments.next_arguments(key_count as usize).ok_or_else(Error::syntax)?;
        let operands =
            keys.iter().map(|key| Operand::of_any_set(keyspace, key)).collect::<Result<_>>()?;
        let combination = Combination { operation, operands, aggregate: Aggregate::Sum };
        let mut request = Self { combination, returns_scores: false, max_count: usize::MAX };
        request.parse_options(arguments, output)?;
        Ok(request)
    }

    fn parse_options(&mut self, mut arguments: Arguments<'_>, output: Output) -> Result<()> {
        let combination = &mut self.combination;
        let combines_scores =
            combination.operation != Operation::Difference && output != Output::Count;
        while let Some(option) = arguments.next_option() {
            match option.as_str() {
                "weights" if combines_scores => {
                    let weights = arguments
                        .next_arguments(combination.operands.len())
                        .ok_or_else(Error::syntax)?;
                    for (operand, weight) in combination.operands.iter_mut().zip(weights) {
                        operand.weight = parse_float(weight)
                            .ok_or_else(|| Error::generic("weight value is not a float"))?;
                    }
                }
                "aggregate" if combines_scores => {
                    let [name] = arguments.option_values()?;
                    combination.aggregate = parse_aggregate(name)?;
                }
                "withscores" if output == Output::Reply => self.returns_scores = true,
                "limit" if output == Output::Count => {
                    let [max_count] = arguments.option_values()?;
                    self.max_count = limit("LIMIT", max_count)?;
                }
                _ => return Err(Error::syntax()),
            }
        }
        Ok(())
    }
}

fn parse_aggregate(name: &[u8]) -> Result<Aggregate> {
    match Keyword::new(name).as_str() {
        "sum" => Ok(Aggregate::Sum),
        "min" => Ok(Aggregate::Min),
        "max" => Ok(Aggregate::Max),
        _ => Err(Error::syntax()),
    }
}

/// `ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]`
fn zunion(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine(keyspace, arguments, Operation::Union)
}

/// `ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]`
fn zinter(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine(keyspace, arguments, Operation::Intersection)
}

/// `ZDIFF numkeys key [key ...] [WITHSCORES]`
fn zdiff(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine(keyspace, arguments, Operation::Difference)
}

/// `ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM | MIN | MAX>]`
fn zunionstore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine_and_store(keyspace, arguments, Operation::Union)
}

/// `ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM | MIN | MAX>]`
fn zinterstore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine_and_store(keyspace, arguments, Operation::Intersection)
}

/// `ZDIFFSTORE destination numkeys key [key ...]`
fn zdiffstore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine_and_store(keyspace, arguments, Operation::Difference)
}

/// `ZINTERCARD numkeys key [key ...] [LIMIT limit]`
fn zintercard(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let request = Request::parse(keyspace, arguments, Operation::Intersection, Output::Count)?;
    Ok(request.combination.count(keyspace, request.max_count)?.into())
}

/// Returns the entries of the result, in the order of their members.
fn entries(keyspace: &mut Keyspace<'_>, combination: Combination<'_>) -> Result<Vec<Entry>> {
    let scores = combination.scores(keyspace)?;
    Ok(scores.into_iter().map(|(member, score)| Entry { member, score }).collect())
}

fn combine(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    operation: Operation,
) -> Result<Reply> {
    let request = Request::parse(keyspace, arguments, operation, Output::Reply)?;
    let mut entries = entries(keyspace, request.combination)?;
    entries.sort_by(Entry::compare);
    Ok(entries_reply(entries, request.returns_scores))
}

fn combine_and_store(
    keyspace: &mut Keyspace<'_>,
    mut arguments: Arguments<'_>,
    operation: Operation,
) -> Result<Reply> {
    let [destination] = arguments.take()?;
    let request = Request::parse(keyspace, arguments, operation, Output::Store)?;
    let entries = entries(keyspace, request.combination)?;
    let len = entries.len();
    SortedSet::store(keyspace, destination, entries)?;
    if len > 0 {
        keyspace.notify(EventClass::SortedSet, arguments.command(), destination);
    }
    Ok(len.into())
}
