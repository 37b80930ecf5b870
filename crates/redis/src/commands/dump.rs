//! `DUMP` and `RESTORE`, which exchange the value of a key with Redis or with another group.

use bytes::Bytes;
use replication::command::Record;

use super::Command;
use super::Effect::{Read, Write};
use super::expiry::{TimeUnit, invalid_expiry};
use crate::arguments::Arguments;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::collections::stream::{Consumer, Delivery, Direction, Stream, StreamId};
use crate::collections::{CollectedBytes, Dictionary, List, SortedSet, Type, corrupt};
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, new_record};
use crate::number::integer;
use crate::pubsub::EventClass;
use crate::rdb::Value;
use crate::rdb::stream::{ConsumerValue, GroupValue, PendingValue, StreamValue};
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "dump", arity: Exactly(1), effect: Read, run: dump },
    Command { name: "restore", arity: AtLeast(3), effect: Write, run: restore },
];

/// `DUMP key`
fn dump(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let Some(record) = keyspace.get(key)? else { return Ok(Reply::Null) };
    let value = match Type::of(&record) {
        Type::String => Value::String(record.value),
        Type::Hash => Value::Hash(Dictionary::open_hash(keyspace, key)?.all(keyspace)?),
        Type::Set => {
            let pairs = Dictionary::open_set(keyspace, key)?.all(keyspace)?;
            Value::Set(pairs.into_iter().map(|pair| pair.field).collect())
        }
        Type::List => {
            let list = List::open(keyspace, key)?;
            Value::List(list.range(keyspace, 0..list.len())?)
        }
        Type::SortedSet => {
            let mut set = SortedSet::open(keyspace, key)?;
            Value::SortedSet(set.range(keyspace, 0..set.len())?)
        }
        Type::Stream => Value::Stream(read_stream(keyspace, key)?),
    };
    Ok(Reply::Bulk(value.encode()))
}

/// The options of `RESTORE`.
struct RestoreOptions {
    replaces: bool,
    ttl_unit: TimeUnit,
}

impl RestoreOptions {
    /// `IDLETIME` and `FREQ` have no effect: for eviction, a restored key has just been written.
    fn parse(mut arguments: Arguments<'_>) -> Result<Self> {
        let mut options = Self { replaces: false, ttl_unit: TimeUnit::Milliseconds };
        let mut has_idle_time = false;
        let mut has_frequency = false;
        while let Some(option) = arguments.next_option() {
            match option.as_str() {
                "replace" => options.replaces = true,
                "absttl" => options.ttl_unit = TimeUnit::UnixMilliseconds,
                "idletime" if !has_frequency => {
                    let [seconds] = arguments.option_values()?;
                    has_idle_time = true;
                    if integer(seconds)? < 0 {
                        return Err(Error::generic("Invalid IDLETIME value, must be >= 0"));
                    }
                }
                "freq" if !has_idle_time => {
                    let [frequency] = arguments.option_values()?;
                    has_frequency = true;
                    if u8::try_from(integer(frequency)?).is_err() {
                        return Err(Error::generic("Invalid FREQ value, must be >= 0 and <= 255"));
                    }
                }
                _ => return Err(Error::syntax()),
            }
        }
        Ok(options)
    }
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
fn restore(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key, ttl, payload] = arguments.take()?;
    let options = RestoreOptions::parse(arguments)?;
    if !options.replaces && keyspace.get(key)?.is_some() {
        return Err(Error::new("BUSYKEY Target key name already exists."));
    }
    let expires_at_ms = match integer(ttl)? {
        ..0 => return Err(Error::generic("Invalid TTL value, must be >= 0")),
        0 => None,
        ttl => Some(
            options.ttl_unit.to_store_ms(keyspace, ttl).ok_or_else(|| invalid_expiry("restore"))?,
        ),
    };
    let value = Value::decode(payload, CollectedBytes::within_budget(keyspace))?;
    if expires_at_ms.is_some_and(|at_ms| at_ms <= keyspace.now_ms) {
        keyspace.remove_and_notify(key)?;
        return Ok(Reply::OK);
    }
    check_elements(keyspace, &value)?;
    match value {
        Value::String(text) => keyspace.put(key, new_record(text))?,
        Value::List(elements) => List::store(keyspace, key, elements)?,
        Value::Set(members) => Dictionary::store_set(keyspace, key, members)?,
        Value::Hash(pairs) => Dictionary::store(keyspace, key, Type::Hash, pairs)?,
        Value::SortedSet(entries) => SortedSet::store(keyspace, key, entries)?,
        Value::Stream(stream) => store_stream(keyspace, key, stream)?,
    }
    if expires_at_ms.is_some()
        && let Some(record) = keyspace.get(key)?
    {
        keyspace.put(key, Record { expires_at_ms, ..record })?;
    }
    keyspace.notify(EventClass::Generic, "restore", key);
    Ok(Reply::OK)
}

/// Fails if an element is too large. Strings and stream entries are checked when they are stored.
fn check_elements(keyspace: &Keyspace<'_>, value: &Value) -> Result<()> {
    let largest = match value {
        Value::List(elements) | Value::Set(elements) => elements.iter().map(Bytes::len).max(),
        Value::Hash(pairs) => pairs.iter().map(|pair| pair.field.len().max(pair.value.len())).max(),
        Value::SortedSet(entries) => entries.iter().map(|entry| entry.member.len()).max(),
        Value::String(_) | Value::Stream(_) => None,
    };
    keyspace.check_size("the element", largest.unwrap_or(0))
}

/// Returns the difference between the store's time and the wall clock.
const fn skew_ms(keyspace: &Keyspace<'_>) -> i64 {
    keyspace.now_ms.cast_signed() - keyspace.wall_ms.cast_signed()
}

fn read_stream(keyspace: &mut Keyspace<'_>, key: &Bytes) -> Result<StreamValue> {
    let mut stream = Stream::open(keyspace, key)?.ok_or_else(corrupt)?;
    let len = stream.entries.len();
    let max_bytes = keyspace.allowance.reply_limit();
    let entries = stream.entries.read(keyspace, 0..len, Direction::OldestFirst, max_bytes)?;
    if entries.len() < len {
        return Err(Error::over_budget("the reply", max_bytes));
    }
    let skew_ms = skew_ms(keyspace);
    let to_wall = |store_ms: i64| store_ms.saturating_sub(skew_ms);
    let mut collected = CollectedBytes::within_budget(keyspace);
    let mut groups = Vec::new();
    for name in stream.group_names(keyspace)? {
        let mut group = stream.group(keyspace, &name)?.ok_or_else(corrupt)?;
        let mut consumers = Vec::new();
        for (name, consumer) in group.consumers(keyspace)? {
            let pending_len = group.pending.len_of(keyspace, consumer.id)?;
            collected.add(name.len() + pending_len * size_of::<PendingValue>())?;
            let all_ids = StreamId::ZERO..=StreamId::MAX;
            let found =
                group.pending.find(keyspace, Some(consumer.id), &all_ids, pending_len, |_| true)?;
            let pending = found.into_iter().map(|entry| PendingValue {
                id: entry.id,
                delivered_ms: to_wall(entry.delivery.time_ms),
                deliveries: entry.delivery.count,
            });
            consumers.push(ConsumerValue {
                name,
                seen_ms: to_wall(consumer.seen_ms),
                active_ms: consumer.active_ms.map(to_wall),
                pending: pending.collect(),
            });
        }
        groups.push(GroupValue { name, offset: group.offset, consumers });
    }
    Ok(StreamValue { entries, counters: stream.counters, groups })
}

fn store_stream(keyspace: &mut Keyspace<'_>, key: &Bytes, value: StreamValue) -> Result<()> {
    let skew_ms = skew_ms(keyspace);
    let to_store = |wall_ms: i64| wall_ms.max(0).saturating_add(skew_ms);
    let mut stream = Stream::create(keyspace, key)?;
    for entry in value.entries {
        stream.add(keyspace, entry.id, &entry.fields)?;
    }
    stream.counters = value.counters;
    for GroupValue { name, offset, consumers } in value.groups {
        stream.create_group(keyspace, &name, offset)?;
        let mut group = stream.group(keyspace, &name)?.ok_or_else(corrupt)?;
        for ConsumerValue { name, seen_ms, active_ms, pending } in consumers {
            let created = group.create_consumer(keyspace, &name, to_store(seen_ms))?;
            let consumer = Consumer { active_ms: active_ms.map(to_store), ..created };
            group.update_consumer(keyspace, &name, &consumer)?;
            for PendingValue { id, delivered_ms, deliveries } in pending {
                let time_ms = to_store(delivered_ms);
                let delivery = Delivery { consumer: consumer.id, time_ms, count: deliveries };
                group.pending.set(keyspace, id, delivery)?;
            }
        }
        stream.save_group(keyspace, group)?;
    }
    stream.save(keyspace)
}
