//! The commands for the members of a set.

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use super::scan::{ScanOptions, ScanTarget};
use crate::arguments::Arguments;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::collections::Dictionary;
use crate::error::Result;
use crate::keyspace::Keyspace;
use crate::number::pop_count;
use crate::pubsub::EventClass;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "scard", arity: Exactly(1), effect: Read, run: scard },
    Command { name: "smembers", arity: Exactly(1), effect: Read, run: smembers },
    Command { name: "sismember", arity: Exactly(2), effect: Read, run: sismember },
    Command { name: "smismember", arity: AtLeast(2), effect: Read, run: smismember },
    Command { name: "sscan", arity: AtLeast(2), effect: Read, run: sscan },
    Command { name: "sadd", arity: AtLeast(2), effect: Write, run: sadd },
    Command { name: "srem", arity: AtLeast(2), effect: Write, run: srem },
    Command { name: "spop", arity: AtLeast(1), effect: ReadWrite, run: spop },
    Command { name: "smove", arity: Exactly(3), effect: Write, run: smove },
];

/// `SCARD key`
fn scard(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    Ok(Dictionary::open_set(keyspace, key)?.len().into())
}

/// `SMEMBERS key`
fn smembers(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let pairs = Dictionary::open_set(keyspace, key)?.all(keyspace)?;
    Ok(Reply::Set(Reply::bulks(pairs.into_iter().map(|pair| pair.field))))
}

/// `SISMEMBER key member`
fn sismember(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, member] = arguments.exactly()?;
    Ok(Dictionary::open_set(keyspace, key)?.contains(keyspace, member)?.into())
}

/// `SMISMEMBER key member [member ...]`
fn smismember(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let set = Dictionary::open_set(keyspace, key)?;
    let found =
        arguments.rest().iter().map(|member| set.contains(keyspace, member).map(Reply::from));
    Ok(Reply::Array(found.collect::<Result<_>>()?))
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
fn sscan(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let options = ScanOptions::parse(arguments, ScanTarget::Members)?;
    let set = Dictionary::open_set(keyspace, key)?;
    let step = set.scan(keyspace, options.cursor, options.count)?;
    options.reply(keyspace, step)
}

/// `SADD key member [member ...]`
fn sadd(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    Ok(add_members(keyspace, key, arguments.rest())?.into())
}

/// Returns the number of members that are new.
fn add_members(keyspace: &mut Keyspace<'_>, key: &Bytes, members: &[Bytes]) -> Result<usize> {
    let mut set = Dictionary::open_set(keyspace, key)?;
    let mut added = 0;
    for member in members {
        if set.add(keyspace, member, Bytes::new())? {
            added += 1;
        }
    }
    set.save(keyspace)?;
    if added > 0 {
        keyspace.notify(EventClass::Set, "sadd", key);
    }
    Ok(added)
}

/// `SREM key member [member ...]`
fn srem(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let mut set = Dictionary::open_set(keyspace, key)?;
    let removed = set.remove(keyspace, arguments.rest())?;
    set.save(keyspace)?;
    if removed > 0 {
        keyspace.notify_removal(EventClass::Set, "srem", key);
    }
    Ok(removed.into())
}

/// `SMOVE source destination member`
fn smove(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [source, destination, member] = arguments.exactly()?;
    let mut source_set = Dictionary::open_set(keyspace, source)?;
    if source_set.len() == 0 {
        return Ok(false.into());
    }
    // Redis checks the type of the destination if the source exists, even without the member.
    Dictionary::open_set(keyspace, destination)?;
    let is_member = source_set.contains(keyspace, member)?;
    if is_member && source != destination {
        let members = std::slice::from_ref(member);
        source_set.remove(keyspace, members)?;
        source_set.save(keyspace)?;
        keyspace.notify_removal(EventClass::Set, "srem", source);
        add_members(keyspace, destination, members)?;
    }
    Ok(is_member.into())
}

/// `SPOP key [count]`
fn spop(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let count = arguments.optional()?.map(|count| pop_count(count)).transpose()?;
    let mut set = Dictionary::open_set(keyspace, key)?;
    let sample = set.sample(keyspace, count.unwrap_or(1))?;
    let mut popped: Vec<Bytes> = sample.into_iter().map(|pair| pair.field).collect();
    set.remove(keyspace, &popped)?;
    set.save(keyspace)?;
    if !popped.is_empty() {
        keyspace.notify_removal(EventClass::Set, "spop", key);
    }
    match count {
        Some(_) => Ok(Reply::Set(Reply::bulks(popped))),
        None => Ok(popped.pop().into()),
    }
}
