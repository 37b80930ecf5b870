//! Hashes. Fields keep the order of their insertion, as in a small hash of Redis.

use std::collections::BTreeSet;

use bytes::Bytes;
use indexmap::IndexMap;

use super::Command;
use super::Effect::{Read, Write};
use super::collection::{Collection, Type, paired};
use super::scan::{Element, ScanOptions, ScanTarget};
use crate::arguments::Arguments;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{add, add_floats, decimal, float, integer, parse_float, parse_integer};
use crate::reply::Reply;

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

/// The values by field.
type Hash = IndexMap<Bytes, Bytes>;

impl Collection for Hash {
    const TYPE: Type = Type::Hash;

    fn from_items(items: Vec<Bytes>) -> Option<Self> {
        Some(paired(items)?.collect())
    }

    fn into_items(self) -> Vec<Bytes> {
        self.into_iter().flat_map(|(field, value)| [field, value]).collect()
    }
}

fn read_field(keyspace: &mut Keyspace<'_>, key: &[u8], field: &Bytes) -> Result<Option<Bytes>> {
    let mut hash = Hash::read(keyspace, key)?;
    Ok(hash.swap_remove(field))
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
    Ok(Hash::read(keyspace, key)?.len().into())
}

/// `HKEYS key`
fn hkeys(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let hash = Hash::read(keyspace, key)?;
    Ok(Reply::Array(Reply::bulks(hash.into_keys())))
}

/// `HVALS key`
fn hvals(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let hash = Hash::read(keyspace, key)?;
    Ok(Reply::Array(Reply::bulks(hash.into_values())))
}

/// `HGETALL key`
fn hgetall(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let hash = Hash::read(keyspace, key)?;
    Ok(Reply::Map(Reply::bulks(hash.into_items())))
}

/// `HMGET key field [field ...]`
fn hmget(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let fields = arguments.rest();
    let hash = Hash::read(keyspace, key)?;
    let values = fields.iter().map(|field| Reply::from(hash.get(field).cloned()));
    Ok(Reply::Array(values.collect()))
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
fn hscan(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let options = ScanOptions::parse(arguments, ScanTarget::Fields)?;
    let hash = Hash::read(keyspace, key)?;
    let elements = hash.into_iter().map(|(name, value)| Element { name, value: Some(value) });
    options.scan_collection(keyspace, elements)
}

/// `HSET key field value [field value ...]`
fn hset(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let pairs = arguments.pairs()?;
    Hash::overwrite(keyspace, key, |hash| {
        let old_len = hash.len();
        hash.extend(pairs.iter().map(|[field, value]| (field.clone(), value.clone())));
        let added = hash.len() - old_len;
        Ok(added.into())
    })
}

/// `HMSET key field value [field value ...]`
fn hmset(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    hset(keyspace, arguments)?;
    Ok(Reply::OK)
}

/// `HSETNX key field value`
fn hsetnx(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, field, value] = arguments.exactly()?;
    Hash::update(keyspace, key, |hash| {
        let is_new = !hash.contains_key(field);
        if is_new {
            hash.insert(field.clone(), value.clone());
        }
        Ok(is_new.into())
    })
}

/// `HDEL key field [field ...]`
fn hdel(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let fields = BTreeSet::from_iter(arguments.rest());
    Hash::update(keyspace, key, |hash| {
        let old_len = hash.len();
        hash.retain(|field, _| !fields.contains(field));
        let removed = old_len - hash.len();
        Ok(removed.into())
    })
}

/// `HINCRBY key field increment`
fn hincrby(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, field, increment] = arguments.exactly()?;
    let increment = integer(increment)?;
    Hash::overwrite(keyspace, key, |hash| {
        let current = parse_integer(value_or_zero(hash, field))
            .ok_or_else(|| Error::generic("hash value is not an integer"))?;
        let sum = add(current, increment)?;
        hash.insert(field.clone(), decimal(sum));
        Ok(Reply::Integer(sum))
    })
}

/// `HINCRBYFLOAT key field increment`
fn hincrbyfloat(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, field, increment] = arguments.exactly()?;
    if float(increment)?.is_infinite() {
        return Err(Error::generic("value is NaN or Infinity"));
    }
    Hash::overwrite(keyspace, key, |hash| {
        let current = value_or_zero(hash, field);
        if parse_float(current).is_none() {
            return Err(Error::generic("hash value is not a float"));
        }
        let sum = add_floats(current, increment)?;
        hash.insert(field.clone(), sum.clone());
        Ok(Reply::Bulk(sum))
    })
}

fn value_or_zero<'a>(hash: &'a Hash, field: &Bytes) -> &'a [u8] {
    match hash.get(field) {
        Some(value) => value,
        None => b"0",
    }
}
