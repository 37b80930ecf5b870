//! HyperLogLogs: strings that estimate the number of distinct elements that were added to them.
//!
//! The strings, the hash function and the estimator are those of Redis, so a value can move between
//! the two systems and has the same count in both. That rules out a general HyperLogLog library.

mod encoding;
mod registers;

use bytes::Bytes;
use replication::command::Record;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use super::strings::read_value;
use crate::arguments::Arguments;
use crate::arguments::Arity::AtLeast;
use crate::collections::Type;
use crate::error::Result;
use crate::keyspace::{Keyspace, new_record};
use crate::pubsub::EventClass;
use crate::reply::Reply;
use encoding::Sketch;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "pfadd", arity: AtLeast(1), effect: Write, run: pfadd },
    Command { name: "pfcount", arity: AtLeast(1), effect: Read, run: pfcount },
    Command { name: "pfmerge", arity: AtLeast(1), effect: ReadWrite, run: pfmerge },
];

/// A missing key is an empty sketch.
fn decode(record: Option<&Record>) -> Result<Sketch> {
    match record {
        Some(record) => Sketch::decode(&record.value),
        None => Ok(Sketch::empty()),
    }
}

/// Stores `sketch` with the TTL of `old_record`.
fn store(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    sketch: &Sketch,
    old_record: Option<Record>,
) -> Result<()> {
    let value = sketch.encode().into();
    let record = match old_record {
        Some(old_record) => Record { value, ..old_record },
        None => new_record(value),
    };
    keyspace.put(key, record)?;
    keyspace.notify(EventClass::String, "pfadd", key);
    Ok(())
}

fn merge_keys(keyspace: &mut Keyspace<'_>, keys: &[Bytes], union: &mut Sketch) -> Result<()> {
    for key in keys {
        if let Some(value) = read_value(keyspace, key)? {
            union.merge(&Sketch::decode(&value)?);
        }
    }
    Ok(())
}

/// `PFADD key [element ...]`
fn pfadd(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let old_record = Type::String.get(keyspace, key)?;
    let mut sketch = decode(old_record.as_ref())?;
    let mut has_changed = old_record.is_none();
    for element in arguments.rest() {
        has_changed |= sketch.registers.add(element);
    }
    if has_changed {
        store(keyspace, key, &sketch, old_record)?;
    }
    Ok(has_changed.into())
}

/// `PFCOUNT key [key ...]`
///
/// Unlike Redis, it does not cache the count in the value, which would make it a synced write.
fn pfcount(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let mut union = Sketch::empty();
    merge_keys(keyspace, arguments.rest(), &mut union)?;
    Ok(Reply::Integer(union.registers.estimate()))
}

/// `PFMERGE destination [source ...]`
fn pfmerge(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [destination] = arguments.take()?;
    let old_record = Type::String.get(keyspace, destination)?;
    let mut union = decode(old_record.as_ref())?;
    merge_keys(keyspace, arguments.rest(), &mut union)?;
    store(keyspace, destination, &union, old_record)?;
    Ok(Reply::OK)
}
