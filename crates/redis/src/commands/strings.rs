//! Strings and counters.

use bytes::Bytes;
use replication::command::Record;

use super::collection::Type;
use super::keys::{TimeUnit, invalid_expiry};
use super::{Command, pairs, read, take, word, write};
use crate::MAX_VALUE_BYTES;
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, record};
use crate::number::{add, add_floats, decimal, index_range, integer};
use crate::reply::{Reply, check_size};

pub(super) const COMMANDS: &[Command] = &[
    read("get", 2, |keys, it| Ok(value(keys, &it[1])?.into())),
    read("mget", -2, get_many),
    read("strlen", 2, |keys, it| Ok(value(keys, &it[1])?.unwrap_or_default().len().into())),
    read("getrange", 4, get_range),
    take("getex", -2, get_and_expire),
    take("getdel", 2, |keys, it| {
        let old = value(keys, &it[1])?;
        keys.remove(&it[1]).map(|_| old.into())
    }),
    take("getset", 3, |keys, it| {
        let old = value(keys, &it[1])?;
        put(keys, &it[1], &it[2], None).map(|_| old.into())
    }),
    write("set", -3, set),
    write("setex", 4, |keys, it| set_expiring(keys, it, TimeUnit::SECONDS)),
    write("psetex", 4, |keys, it| set_expiring(keys, it, TimeUnit::MILLISECONDS)),
    write("setnx", 3, set_all_new),
    write("msetnx", -3, set_all_new),
    write("mset", -3, |keys, it| set_all(keys, pairs(it, 1)?).map(|()| Reply::OK)),
    write("append", 3, |keys, it| {
        update(keys, &it[1], None, |old| {
            let new = Bytes::from([old.unwrap_or_default(), &it[2]].concat());
            Ok((new.len().into(), new))
        })
    }),
    write("setrange", 4, set_range),
    write("incr", 2, |keys, it| increment(keys, &it[1], 1)),
    write("decr", 2, |keys, it| increment(keys, &it[1], -1)),
    write("incrby", 3, |keys, it| increment(keys, &it[1], integer(&it[2])?)),
    write("decrby", 3, |keys, it| {
        let by = integer(&it[2])?.checked_neg();
        increment(keys, &it[1], by.ok_or_else(|| Error::generic("decrement would overflow"))?)
    }),
    write("incrbyfloat", 3, |keys, it| {
        update(keys, &it[1], NUMBER, |old| {
            let sum = add_floats(old.unwrap_or(b"0"), &it[2])?;
            Ok((Reply::Bulk(sum.clone()), sum))
        })
    }),
];

/// The content type of a new counter, as in the REST API.
const NUMBER: Option<&str> = Some("text/plain");

fn string(keys: &mut Keyspace<'_>, key: &[u8]) -> Result<Option<Record>> {
    Type::String.get(keys, key)
}

fn value(keys: &mut Keyspace<'_>, key: &[u8]) -> Result<Option<Bytes>> {
    Ok(string(keys, key)?.map(|record| record.value))
}

fn put(keys: &mut Keyspace<'_>, key: &[u8], value: &Bytes, expiry: Option<u64>) -> Result<Reply> {
    keys.put(key, record(value.clone(), None, expiry)).map(|()| Reply::OK)
}

/// Replaces a value, and keeps its TTL and content type. A new key gets `content_type`.
fn update(
    keys: &mut Keyspace<'_>,
    key: &[u8],
    content_type: Option<&str>,
    change: impl FnOnce(Option<&[u8]>) -> Result<(Reply, Bytes)>,
) -> Result<Reply> {
    let old = string(keys, key)?;
    let (reply, value) = change(old.as_ref().map(|record| &record.value[..]))?;
    let old = old.unwrap_or_else(|| record(Bytes::new(), content_type, None));
    keys.put(key, Record { value, ..old }).map(|()| reply)
}

fn increment(keys: &mut Keyspace<'_>, key: &[u8], by: i64) -> Result<Reply> {
    update(keys, key, NUMBER, |old| {
        let sum = add(old.map_or(Ok(0), integer)?, by)?;
        Ok((Reply::Integer(sum), decimal(sum)))
    })
}

fn get_many(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let mut bytes = 0;
    let get = |key: &Bytes| {
        let record = keys.get(key)?.filter(|record| Type::of(record) == Type::String);
        let reply = Reply::from(record.map(|record| record.value));
        bytes += reply.bytes();
        check_size(bytes).map(|()| reply)
    };
    arguments[1..].iter().map(get).collect::<Result<_>>().map(Reply::Array)
}

fn get_range(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let (start, end) = (integer(&arguments[2])?, integer(&arguments[3])?);
    let value = value(keys, &arguments[1])?.unwrap_or_default();
    // Unlike in a list, an end before the first byte means the first byte.
    let end = if start < 0 && start > end { i64::MIN } else { end.max(-(value.len() as i64)) };
    Ok(Reply::Bulk(value.slice(index_range(start, end, value.len()))))
}

fn set_range(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let (key, part) = (&arguments[1], &arguments[3]);
    let start = usize::try_from(integer(&arguments[2])?);
    let start = start.map_err(|_| Error::generic("offset is out of range"))?;
    if part.is_empty() {
        return Ok(value(keys, key)?.unwrap_or_default().len().into());
    }
    update(keys, key, None, |old| {
        let (mut new, end) = (old.unwrap_or_default().to_vec(), start + part.len());
        if end > MAX_VALUE_BYTES {
            return Err(Error::too_large("the value", MAX_VALUE_BYTES));
        }
        new.resize(new.len().max(end), 0);
        new[start..end].copy_from_slice(part);
        Ok((new.len().into(), new.into()))
    })
}

/// The options of `SET` and `GETEX`.
#[derive(Default)]
struct Options {
    /// `XX` or `NX`.
    must_exist: Option<bool>,
    returns_old: bool,
    /// `KEEPTTL` for `SET`, and `PERSIST` for `GETEX`.
    has_ttl_flag: bool,
    expiry: Option<(TimeUnit, Bytes)>,
}

impl Options {
    fn parse(mut rest: &[Bytes], is_set: bool) -> Result<Self> {
        let mut options = Self::default();
        while let Some(option) = rest.split_off_first() {
            let (option, unit) = (word(option), options.expiry.as_ref().map(|(unit, _)| *unit));
            match (&*option, is_set) {
                ("nx", true) if options.must_exist != Some(true) => {
                    options.must_exist = Some(false)
                }
                ("xx", true) if options.must_exist != Some(false) => {
                    options.must_exist = Some(true)
                }
                ("get", true) => options.returns_old = true,
                ("keepttl", true) | ("persist", false) if unit.is_none() => {
                    options.has_ttl_flag = true
                }
                _ => {
                    let is_allowed =
                        |new: &TimeUnit| !options.has_ttl_flag && unit.is_none_or(|it| it == *new);
                    let new = TimeUnit::of_option(&option).filter(is_allowed);
                    let expiry = new.zip(rest.split_off_first().cloned());
                    options.expiry = Some(expiry.ok_or_else(Error::syntax)?);
                }
            }
        }
        Ok(options)
    }

    fn expiry(&self, keys: &Keyspace<'_>, command: &[u8]) -> Result<Option<u64>> {
        self.expiry.as_ref().map(|(unit, time)| expiry(keys, *unit, time, command)).transpose()
    }
}

/// Parses a time that must be positive.
fn expiry(keys: &Keyspace<'_>, unit: TimeUnit, time: &[u8], command: &[u8]) -> Result<u64> {
    let time = integer(time)?;
    unit.expiry(keys, time).filter(|_| time > 0).ok_or_else(|| invalid_expiry(command))
}

fn set(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let (key, options) = (&arguments[1], Options::parse(&arguments[3..], true)?);
    let expiry = options.expiry(keys, &arguments[0])?;
    let Options { must_exist, returns_old, has_ttl_flag: keeps_ttl, .. } = options;
    keys.context.access.require(returns_old, true, "set")?;
    let old = match (returns_old, must_exist.is_some() || keeps_ttl) {
        (true, _) => string(keys, key)?,
        (_, true) => keys.get(key)?,
        _ => None,
    };
    let mut reply = Reply::Null;
    if must_exist.is_none_or(|must_exist| must_exist == old.is_some()) {
        let kept = old.as_ref().filter(|_| keeps_ttl).and_then(|old| old.expires_at_ms);
        reply = put(keys, key, &arguments[2], expiry.or(kept))?;
    }
    Ok(if returns_old { old.map(|old| old.value).into() } else { reply })
}

fn set_expiring(keys: &mut Keyspace<'_>, arguments: &[Bytes], unit: TimeUnit) -> Result<Reply> {
    let expiry = expiry(keys, unit, &arguments[2], &arguments[0])?;
    put(keys, &arguments[1], &arguments[3], Some(expiry))
}

fn get_and_expire(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let (key, options) = (&arguments[1], Options::parse(&arguments[2..], false)?);
    let Some(old) = string(keys, key)? else { return Ok(Reply::Null) };
    let expires_at_ms = options.expiry(keys, &arguments[0])?;
    if expires_at_ms.is_some() || options.has_ttl_flag && old.expires_at_ms.is_some() {
        keys.put(key, Record { expires_at_ms, ..old.clone() })?;
    }
    Ok(Reply::Bulk(old.value))
}

fn set_all(keys: &mut Keyspace<'_>, pairs: &[[Bytes; 2]]) -> Result<()> {
    pairs.iter().try_for_each(|[key, value]| put(keys, key, value, None).map(drop))
}

fn set_all_new(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let pairs = pairs(arguments, 1)?;
    for [key, _] in pairs {
        if keys.get(key)?.is_some() {
            return Ok(false.into());
        }
    }
    set_all(keys, pairs).map(|()| true.into())
}
