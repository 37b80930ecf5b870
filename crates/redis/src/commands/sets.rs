//! Sets.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use super::collection::{Collection, Type};
use super::scan::{Element, ScanOptions, ScanTarget};
use crate::ITEM_BYTES;
use crate::arguments::Arguments;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::error::Result;
use crate::keyspace::Keyspace;
use crate::number::{integer, pop_count};
use crate::reply::{Reply, check_size};
use crate::resources::Resources;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "scard", arity: Exactly(1), effect: Read, run: scard },
    Command { name: "smembers", arity: Exactly(1), effect: Read, run: smembers },
    Command { name: "sismember", arity: Exactly(2), effect: Read, run: sismember },
    Command { name: "smismember", arity: AtLeast(2), effect: Read, run: smismember },
    Command { name: "sscan", arity: AtLeast(2), effect: Read, run: sscan },
    Command { name: "srandmember", arity: AtLeast(1), effect: Read, run: srandmember },
    Command { name: "sunion", arity: AtLeast(1), effect: Read, run: sunion },
    Command { name: "sinter", arity: AtLeast(1), effect: Read, run: sinter },
    Command { name: "sdiff", arity: AtLeast(1), effect: Read, run: sdiff },
    Command { name: "sunionstore", arity: AtLeast(2), effect: ReadWrite, run: sunionstore },
    Command { name: "sinterstore", arity: AtLeast(2), effect: ReadWrite, run: sinterstore },
    Command { name: "sdiffstore", arity: AtLeast(2), effect: ReadWrite, run: sdiffstore },
    Command { name: "sadd", arity: AtLeast(2), effect: Write, run: sadd },
    Command { name: "srem", arity: AtLeast(2), effect: Write, run: srem },
    Command { name: "spop", arity: AtLeast(1), effect: ReadWrite, run: spop },
    Command { name: "smove", arity: Exactly(3), effect: Write, run: smove },
];

type Set = BTreeSet<Bytes>;

impl Collection for Set {
    const TYPE: Type = Type::Set;

    fn from_items(items: Vec<Bytes>) -> Option<Self> {
        Some(items.into_iter().collect())
    }

    fn into_items(self) -> Vec<Bytes> {
        self.into_iter().collect()
    }
}

fn set_reply(set: Set) -> Reply {
    Reply::Set(Reply::bulks(set))
}

/// `SCARD key`
fn scard(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    Ok(Set::read(keyspace, key)?.len().into())
}

/// `SMEMBERS key`
fn smembers(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    Set::read(keyspace, key).map(set_reply)
}

/// `SISMEMBER key member`
fn sismember(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, member] = arguments.exactly()?;
    Ok(Set::read(keyspace, key)?.contains(member).into())
}

/// `SMISMEMBER key member [member ...]`
fn smismember(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let members = arguments.rest();
    let set = Set::read(keyspace, key)?;
    Ok(Reply::Array(members.iter().map(|member| set.contains(member).into()).collect()))
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
fn sscan(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let options = ScanOptions::parse(arguments, ScanTarget::Members)?;
    let set = Set::read(keyspace, key)?;
    options.scan_collection(keyspace, set.into_iter().map(|name| Element { name, value: None }))
}

/// `SADD key member [member ...]`
fn sadd(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let members = arguments.rest();
    Set::update(keyspace, key, |set| {
        let old_len = set.len();
        set.extend(members.iter().cloned());
        let added = set.len() - old_len;
        Ok(added.into())
    })
}

/// `SREM key member [member ...]`
fn srem(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let members = arguments.rest();
    Set::update(keyspace, key, |set| {
        let old_len = set.len();
        for member in members {
            set.remove(member);
        }
        let removed = old_len - set.len();
        Ok(removed.into())
    })
}

/// `SMOVE source destination member`
fn smove(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [source, destination, member] = arguments.exactly()?;
    let source_set = Set::read(keyspace, source)?;
    // Redis checks the type of the destination if the source exists, even without the member.
    if !source_set.is_empty() {
        Type::Set.get(keyspace, destination)?;
    }
    if source != destination {
        let was_member = Set::update(keyspace, source, |set| Ok(set.remove(member)))?;
        if was_member {
            Set::update(keyspace, destination, |set| Ok(set.insert(member.clone())))?;
        }
    }
    Ok(source_set.contains(member).into())
}

/// A way to combine sets.
#[derive(Clone, Copy)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

impl Operation {
    fn apply(self, result: &mut Set, other: Set) {
        match self {
            Self::Union => result.extend(other),
            Self::Intersection => result.retain(|member| other.contains(member)),
            Self::Difference => result.retain(|member| !other.contains(member)),
        }
    }
}

/// `SUNION key [key ...]`
fn sunion(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine(keyspace, arguments, Operation::Union).map(set_reply)
}

/// `SINTER key [key ...]`
fn sinter(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine(keyspace, arguments, Operation::Intersection).map(set_reply)
}

/// `SDIFF key [key ...]`
fn sdiff(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    combine(keyspace, arguments, Operation::Difference).map(set_reply)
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

/// Combines the sets at `keys` from left to right.
fn combine(
    keyspace: &mut Keyspace<'_>,
    mut keys: Arguments<'_>,
    operation: Operation,
) -> Result<Set> {
    let [first_key] = keys.take()?;
    let mut result = Set::read(keyspace, first_key)?;
    let mut retained_bytes = 0;
    for key in keys.rest() {
        let record = Type::Set.get(keyspace, key)?;
        let old_len = result.len();
        operation.apply(&mut result, Set::from_record(record.as_ref())?);
        // A member is a slice of the record of its set, and keeps that whole record in memory.
        if result.len() > old_len
            && let Some(record) = record
        {
            retained_bytes += record.value.len() + (result.len() - old_len) * ITEM_BYTES;
            check_size(retained_bytes)?;
        }
    }
    Ok(result)
}

fn combine_and_store(
    keyspace: &mut Keyspace<'_>,
    mut arguments: Arguments<'_>,
    operation: Operation,
) -> Result<Reply> {
    let [destination] = arguments.take()?;
    let result = combine(keyspace, arguments, operation)?;
    // The result replaces a destination of any type, and does not inherit its TTL.
    keyspace.remove(destination)?;
    Set::update(keyspace, destination, |set| {
        *set = result;
        Ok(set.len().into())
    })
}

/// Returns up to `count` distinct random members.
fn sample(set: &Set, count: usize, resources: &Resources) -> Vec<Bytes> {
    let count = count.min(set.len());
    let mut candidates = Vec::from_iter(set);
    let mut chosen = Vec::with_capacity(count);
    for _ in 0..count {
        let index = resources.random(candidates.len());
        chosen.push(candidates.swap_remove(index).clone());
    }
    chosen
}

/// `SPOP key [count]`
fn spop(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let count = arguments.optional()?.map(|count| pop_count(count)).transpose()?;
    let resources = keyspace.resources;
    Set::update(keyspace, key, |set| {
        let mut popped = sample(set, count.unwrap_or(1), resources);
        for member in &popped {
            set.remove(member);
        }
        match count {
            Some(_) => Ok(Reply::Set(Reply::bulks(popped))),
            None => Ok(popped.pop().into()),
        }
    })
}

/// `SRANDMEMBER key [count]`
///
/// A negative count allows a member to appear several times.
fn srandmember(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let count = arguments.optional()?.map(|count| integer(count)).transpose()?;
    let set = Set::read(keyspace, key)?;
    let resources = keyspace.resources;
    let Some(count) = count else { return Ok(sample(&set, 1, resources).pop().into()) };
    let reply_len = count.unsigned_abs() as usize;
    if count >= 0 || set.is_empty() {
        return Ok(Reply::Array(Reply::bulks(sample(&set, reply_len, resources))));
    }
    check_size(reply_len.saturating_mul(ITEM_BYTES))?;
    let members = set.into_items();
    let chosen = (0..reply_len).map(|_| members[resources.random(members.len())].clone());
    Ok(Reply::Array(Reply::bulks(chosen)))
}
