//! Hashes.

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, Write};
use super::scan::{ScanOptions, ScanTarget};
use crate::arguments::Arguments;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::collections::{CollectedBytes, Dictionary, Pair};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{add, add_floats, decimal, float, integer, parse_float, parse_integer};
use crate::pubsub::EventClass;
use crate::reply::Reply;

/// The value from which an increment of a missing field starts.
const ZERO: Bytes = Bytes::from_static(b"0");

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "hget", arity: Exactly(2), effect: Read, run: hget },
    Command { name: "hexists", arity: Exactly(2), effect: Read, run: hexists },
    Command { name: "hstrlen", arity: Exactly(2), effect: Read, run: hstrlen },
    Command { name: "hlen", arity: Exactly(1), effect: Read, run: hlen },
    Command { name: "hkeys", arity: Exactly(1), effect: Read, run: hkeys },
    Command { name: "hvals", arity: Exactly(1), effect: Read, run: hvals },
    Command { name: "hgetall", arity: Exactly(1), effect: Read, run: hgetall },
    Command { name: "hmget", arity: AtLeast(2), effect: Read, run: hmget },
    Command { name: "hscan", arity: AtLeast(2), effect: Read, run: hscan },
    Command { name: "hset", arity: AtLeast(3), effect: Write, run: hset },
    Command { name: "hmset", arity: AtLeast(3), effect: Write, run: hmset },
    Command { name: "hsetnx", arity: Exactly(3), effect: Write, run: hsetnx },
    Command { name: "hdel", arity: AtLeast(2), effect: Write, run: hdel },
    Command { name: "hincrby", arity: Exactly(3), effect: Write, run: hincrby },
    Command { name: "hincrbyfloat", arity: Exactly(3), effect: Write, run: hincrbyfloat },
];

fn read_field(keyspace: &mut Keyspace<'_>, key: &Bytes, field: &Bytes) -> Result<Option<Bytes>> {
    Dictionary::open_hash(keyspace, key)?.get(keyspace, field)
}

fn read_all(keyspace: &mut Keyspace<'_>, key: &Bytes) -> Result<impl Iterator<Item = Pair>> {
    Ok(Dictionary::open_hash(keyspace, key)?.all(keyspace)?.into_iter())
}

/// `HGET key field`
fn hget(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, field] = arguments.exactly()?;
    Ok(read_field(keyspace, key, field)?.into())
}

/// `HEXISTS key field`
fn hexists(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, field] = arguments.exactly()?;
    Ok(read_field(keyspace, key, field)?.is_some().into())
}

/// `HSTRLEN key field`
fn hstrlen(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, field] = arguments.exactly()?;
    let value = read_field(keyspace, key, field)?.unwrap_or_default();
    Ok(value.len().into())
}

/// `HLEN key`
fn hlen(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    Ok(Dictionary::open_hash(keyspace, key)?.len().into())
}

/// `HKEYS key`
fn hkeys(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let fields = read_all(keyspace, key)?.map(|pair| pair.field);
    Ok(Reply::Array(Reply::bulks(fields)))
}

/// `HVALS key`
fn hvals(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let values = read_all(keyspace, key)?.map(|pair| pair.value);
    Ok(Reply::Array(Reply::bulks(values)))
}

/// `HGETALL key`
fn hgetall(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let items = read_all(keyspace, key)?.flat_map(|pair| [pair.field, pair.value]);
    Ok(Reply::Map(Reply::bulks(items)))
}

/// `HMGET key field [field ...]`
fn hmget(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let hash = Dictionary::open_hash(keyspace, key)?;
    let mut values = Vec::new();
    let mut collected = CollectedBytes::within_budget(keyspace);
    for field in arguments.rest() {
        let value = hash.get(keyspace, field)?;
        collected.add(value.as_ref().map_or(0, Bytes::len))?;
        values.push(value.into());
    }
    Ok(Reply::Array(values))
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
fn hscan(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let options = ScanOptions::parse(arguments, ScanTarget::Fields)?;
    let hash = Dictionary::open_hash(keyspace, key)?;
    let step = hash.scan(keyspace, options.cursor, options.count)?;
    options.reply(keyspace, step)
}

/// `HSET key field value [field value ...]`
fn hset(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let pairs = arguments.pairs()?;
    let mut hash = Dictionary::open_hash(keyspace, key)?;
    let mut added = 0_usize;
    for [field, value] in pairs {
        if hash.set(keyspace, field, value.clone())? {
            added += 1;
        }
    }
    hash.save(keyspace)?;
    keyspace.notify(EventClass::Hash, "hset", key);
    Ok(added.into())
}

/// `HMSET key field value [field value ...]`
fn hmset(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    hset(keyspace, arguments)?;
    Ok(Reply::OK)
}

/// `HSETNX key field value`
fn hsetnx(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, field, value] = arguments.exactly()?;
    let mut hash = Dictionary::open_hash(keyspace, key)?;
    let is_new = hash.add(keyspace, field, value.clone())?;
    hash.save(keyspace)?;
    if is_new {
        keyspace.notify(EventClass::Hash, "hset", key);
    }
    Ok(is_new.into())
}

/// `HDEL key field [field ...]`
fn hdel(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let mut hash = Dictionary::open_hash(keyspace, key)?;
    let removed = hash.remove(keyspace, arguments.rest())?;
    hash.save(keyspace)?;
    if removed > 0 {
        keyspace.notify_removal(EventClass::Hash, "hdel", key);
    }
    Ok(removed.into())
}

/// `HINCRBY key field increment`
fn hincrby(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, field, increment] = arguments.exactly()?;
    let increment = integer(increment)?;
    let mut hash = Dictionary::open_hash(keyspace, key)?;
    let current = hash.get(keyspace, field)?.unwrap_or(ZERO);
    let current =
        parse_integer(&current).ok_or_else(|| Error::generic("hash value is not an integer"))?;
    let sum = add(current, increment)?;
    hash.set(keyspace, field, decimal(sum))?;
    hash.save(keyspace)?;
    keyspace.notify(EventClass::Hash, "hincrby", key);
    Ok(Reply::Integer(sum))
}

/// `HINCRBYFLOAT key field increment`
fn hincrbyfloat(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, field, increment] = arguments.exactly()?;
    if float(increment)?.is_infinite() {
        return Err(Error::generic("value is NaN or Infinity"));
    }
    let mut hash = Dictionary::open_hash(keyspace, key)?;
    let current = hash.get(keyspace, field)?.unwrap_or(ZERO);
    if parse_float(&current).is_none() {
        return Err(Error::generic("hash value is not a float"));
    }
    let sum = add_floats(&current, increment)?;
    hash.set(keyspace, field, sum.clone())?;
    hash.save(keyspace)?;
    keyspace.notify(EventClass::Hash, "hincrbyfloat", key);
    Ok(Reply::Bulk(sum))
}
