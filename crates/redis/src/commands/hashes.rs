//! Hashes. Fields keep the order of their insertion, as in a small hash of Redis.

use std::collections::BTreeSet;

use bytes::Bytes;
use indexmap::IndexMap;

use super::collection::{Collection, Type, paired};
use super::{Command, pairs, read, scan, write};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{add, add_floats, decimal, float, integer, parse_float, parse_integer};
use crate::reply::Reply;

type Hash = IndexMap<Bytes, Bytes>;

impl Collection for Hash {
    const TYPE: Type = Type::Hash;

    fn from_items(items: Vec<Bytes>) -> Option<Self> {
        paired(items).map(Iterator::collect)
    }

    fn into_items(self) -> Vec<Bytes> {
        self.into_iter().flat_map(<[Bytes; 2]>::from).collect()
    }
}

pub(super) const COMMANDS: &[Command] = &[
    read("hget", 3, |keys, it| Ok(field(keys, it)?.into())),
    read("hexists", 3, |keys, it| Ok(field(keys, it)?.is_some().into())),
    read("hstrlen", 3, |keys, it| Ok(field(keys, it)?.unwrap_or_default().len().into())),
    read("hlen", 2, |keys, it| Ok(Hash::read(keys, &it[1])?.len().into())),
    read("hkeys", 2, |keys, it| {
        Ok(Reply::Array(Reply::bulks(Hash::read(keys, &it[1])?.into_keys())))
    }),
    read("hvals", 2, |keys, it| {
        Ok(Reply::Array(Reply::bulks(Hash::read(keys, &it[1])?.into_values())))
    }),
    read("hgetall", 2, |keys, it| {
        Ok(Reply::Map(Reply::bulks(Hash::read(keys, &it[1])?.into_items())))
    }),
    read("hmget", -3, |keys, it| {
        let hash = Hash::read(keys, &it[1])?;
        Ok(Reply::Array(it[2..].iter().map(|field| hash.get(field).cloned().into()).collect()))
    }),
    read("hscan", -3, |keys, it| {
        let (options, hash) = (scan::Options::parse("hscan", &it[2..])?, Hash::read(keys, &it[1])?);
        let field = |(name, value)| (name, options.has_values.then_some(value));
        options.all_of(keys, hash.into_iter().map(field))
    }),
    write("hset", -4, |keys, it| set(keys, it).map(Reply::from)),
    write("hmset", -4, |keys, it| set(keys, it).map(|_| Reply::OK)),
    write("hsetnx", 4, |keys, it| {
        resize(keys, &it[1], |hash| _ = hash.entry(it[2].clone()).or_insert(it[3].clone()))
            .map(Reply::from)
    }),
    write("hdel", -3, |keys, it| {
        let fields = BTreeSet::from_iter(&it[2..]);
        resize(keys, &it[1], |hash| hash.retain(|field, _| !fields.contains(field)))
            .map(Reply::from)
    }),
    write("hincrby", 4, |keys, it| {
        let by = integer(&it[3])?;
        update_number(keys, it, |old| {
            let old =
                parse_integer(old).ok_or_else(|| Error::generic("hash value is not an integer"))?;
            add(old, by).map(|sum| (Reply::Integer(sum), decimal(sum)))
        })
    }),
    write("hincrbyfloat", 4, |keys, it| {
        if float(&it[3])?.is_infinite() {
            return Err(Error::generic("value is NaN or Infinity"));
        }
        update_number(keys, it, |old| {
            parse_float(old).ok_or_else(|| Error::generic("hash value is not a float"))?;
            add_floats(old, &it[3]).map(|sum| (Reply::Bulk(sum.clone()), sum))
        })
    }),
];

fn field(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Option<Bytes>> {
    Ok(Hash::read(keys, &arguments[1])?.swap_remove(&arguments[2]))
}

/// Returns the number of fields that `change` has added or removed.
fn resize(keys: &mut Keyspace<'_>, key: &[u8], change: impl FnOnce(&mut Hash)) -> Result<usize> {
    Hash::update(keys, key, |hash| {
        let before = hash.len();
        change(hash);
        Ok(hash.len().abs_diff(before))
    })
}

fn set(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<usize> {
    let fields = pairs(arguments, 2)?.iter().cloned().map(<(Bytes, Bytes)>::from);
    resize(keys, &arguments[1], |hash| hash.extend(fields))
}

fn update_number(
    keys: &mut Keyspace<'_>,
    arguments: &[Bytes],
    change: impl FnOnce(&[u8]) -> Result<(Reply, Bytes)>,
) -> Result<Reply> {
    Hash::update(keys, &arguments[1], |hash| {
        let (reply, new) = change(hash.get(&arguments[2]).map_or(b"0", |old| old))?;
        hash.insert(arguments[2].clone(), new);
        Ok(reply)
    })
}
