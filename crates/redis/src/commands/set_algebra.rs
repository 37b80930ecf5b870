//! The commands for the union, the intersection and the difference of sets.

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite};
use super::combination::{Aggregate, Combination, Operand, Operation};
use crate::arguments::Arguments;
use crate::arguments::Arity::AtLeast;
use crate::collections::Dictionary;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{limit, positive};
use crate::pubsub::EventClass;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "sunion", arity: AtLeast(1), effect: Read, run: sunion },
    Command { name: "sinter", arity: AtLeast(1), effect: Read, run: sinter },
    Command { name: "sdiff", arity: AtLeast(1), effect: Read, run: sdiff },
    Command { name: "sintercard", arity: AtLeast(2), effect: Read, run: sintercard },
    Command { name: "sunionstore", arity: AtLeast(2), effect: ReadWrite, run: sunionstore },
    Command { name: "sinterstore", arity: AtLeast(2), effect: ReadWrite, run: sinterstore },
    Command { name: "sdiffstore", arity: AtLeast(2), effect: ReadWrite, run: sdiffstore },
];

/// `SUNION key [key ...]`
fn sunion(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine(keyspace, arguments, Operation::Union)
}

/// `SINTER key [key ...]`
fn sinter(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine(keyspace, arguments, Operation::Intersection)
}

/// `SDIFF key [key ...]`
fn sdiff(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine(keyspace, arguments, Operation::Difference)
}

/// `SUNIONSTORE destination key [key ...]`
fn sunionstore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine_and_store(keyspace, arguments, Operation::Union)
}

/// `SINTERSTORE destination key [key ...]`
fn sinterstore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine_and_store(keyspace, arguments, Operation::Intersection)
}

/// `SDIFFSTORE destination key [key ...]`
fn sdiffstore(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine_and_store(keyspace, arguments, Operation::Difference)
}

/// `SINTERCARD numkeys key [key ...] [LIMIT limit]`
fn sintercard(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key_count] = arguments.take()?;
    let keys = arguments
        .next_arguments(positive("numkeys", key_count)?)
        .ok_or_else(|| Error::generic("Number of keys can't be greater than number of args"))?;
    let mut max_count = usize::MAX;
    while let Some(option) = arguments.next_option() {
        let [value] = arguments.option_values()?;
        if option.as_str() != "limit" {
            return Err(Error::syntax());
        }
        max_count = limit("LIMIT", value)?;
    }
    Ok(combination(keyspace, keys, Operation::Intersection)?.count(keyspace, max_count)?.into())
}

fn combination<'a>(
    keyspace: &mut Keyspace<'_>,
    keys: &'a [Bytes],
    operation: Operation,
) -> Result<Combination<'a>> {
    let operands = keys.iter().map(|key| Operand::of_set(keyspace, key)).collect::<Result<_>>()?;
    Ok(Combination { operation, operands, aggregate: Aggregate::Sum })
}

fn combine(
    keyspace: &mut Keyspace<'_>,
    keys: Arguments<'_>,
    operation: Operation,
) -> Result<Reply> {
    let scores = combination(keyspace, keys.rest(), operation)?.scores(keyspace)?;
    Ok(Reply::Set(Reply::bulks(scores.into_keys())))
}

fn combine_and_store(
    keyspace: &mut Keyspace<'_>,
    mut arguments: Arguments<'_>,
    operation: Operation,
) -> Result<Reply> {
    let [destination] = arguments.take()?;
    let scores = combination(keyspace, arguments.rest(), operation)?.scores(keyspace)?;
    let len = scores.len();
    Dictionary::store_set(keyspace, destination, scores.into_keys())?;
    if len > 0 {
        keyspace.notify(EventClass::Set, arguments.command(), destination);
    }
    Ok(len.into())
}
