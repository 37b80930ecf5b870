//! The commands for keys of any type.

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use crate::DATABASES;
use crate::arguments::Arguments;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::collections::{Type, copy_for_key, move_to_key};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::pubsub::EventClass;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "del", arity: AtLeast(1), effect: Write, run: del },
    Command { name: "unlink", arity: AtLeast(1), effect: Write, run: del },
    Command { name: "exists", arity: AtLeast(1), effect: Read, run: exists },
    Command { name: "touch", arity: AtLeast(1), effect: Read, run: exists },
    Command { name: "type", arity: Exactly(1), effect: Read, run: type_of },
    Command { name: "rename", arity: Exactly(2), effect: ReadWrite, run: rename },
    Command { name: "renamenx", arity: Exactly(2), effect: ReadWrite, run: renamenx },
    Command { name: "copy", arity: AtLeast(2), effect: ReadWrite, run: copy },
    Command { name: "move", arity: Exactly(2), effect: ReadWrite, run: move_to_database },
];

/// `DEL key [key ...]`
fn del(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let mut deleted = 0_usize;
    for key in arguments.rest() {
        if keyspace.remove_and_notify(key)? {
            deleted += 1;
        }
    }
    Ok(deleted.into())
}

/// `EXISTS key [key ...]`
fn exists(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let mut found = 0_usize;
    for key in arguments.rest() {
        if keyspace.get(key)?.is_some() {
            found += 1;
        }
    }
    Ok(found.into())
}

/// `TYPE key`
fn type_of(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.exactly()?;
    let name = keyspace.get(key)?.map_or("none", |record| Type::of(&record).name());
    Ok(Reply::Status(name.into()))
}

/// `RENAME source destination`
fn rename(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [source, destination] = arguments.exactly()?;
    move_key(keyspace, source, destination, IfExists::Replace)?;
    Ok(Reply::OK)
}

/// `RENAMENX source destination`
fn renamenx(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [source, destination] = arguments.exactly()?;
    let has_moved = move_key(keyspace, source, destination, IfExists::Keep)?;
    Ok(has_moved.into())
}

/// `COPY source destination [DB database] [REPLACE]`
fn copy(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [source, destination] = arguments.take()?;
    let mut database = keyspace.context.database;
    let mut if_exists = IfExists::Keep;
    while let Some(option) = arguments.next_option() {
        match option.as_str() {
            "replace" => if_exists = IfExists::Replace,
            "db" => {
                let [number] = arguments.option_values()?;
                database = parse_database(number)?;
            }
            _ => return Err(Error::syntax()),
        }
    }
    if database == keyspace.context.database && source == destination {
        return Err(same_key());
    }
    let Some(record) = keyspace.get(source)? else { return Ok(false.into()) };
    keyspace.in_database(database, |keyspace| {
        let is_stored = if_exists.allows(keyspace, destination)?;
        if is_stored {
            copy_for_key(keyspace, destination, record)?;
            keyspace.notify(EventClass::Generic, "copy_to", destination);
        }
        Ok(is_stored.into())
    })
}

/// `MOVE key database`
fn move_to_database(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, database] = arguments.exactly()?;
    let database = parse_database(database)?;
    if database == keyspace.context.database {
        return Err(same_key());
    }
    let Some(record) = keyspace.get(key)? else { return Ok(false.into()) };
    if !keyspace.in_database(database, |keyspace| IfExists::Keep.allows(keyspace, key))? {
        return Ok(false.into());
    }
    keyspace.in_database(database, |keyspace| move_to_key(keyspace, key, record))?;
    keyspace.delete(key)?;
    keyspace.notify(EventClass::Generic, "move_from", key);
    keyspace.in_database(database, |keyspace| keyspace.notify(EventClass::Generic, "move_to", key));
    Ok(true.into())
}

/// Parses the number of a database.
fn parse_database(text: &[u8]) -> Result<u8> {
    match u8::try_from(integer(text)?) {
        Ok(database) if database < DATABASES => Ok(database),
        _ => Err(Error::generic("DB index is out of range")),
    }
}

fn same_key() -> Error {
    Error::generic("source and destination objects are the same")
}

/// The treatment of a destination key that already exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfExists {
    Replace,
    Keep,
}

impl IfExists {
    /// Returns whether a command may write the key `destination`. As in Redis, a replaced key is deleted
    /// first, so that it has the event `new`.
    fn allows(self, keyspace: &mut Keyspace<'_>, destination: &[u8]) -> Result<bool> {
        match self {
            Self::Replace => keyspace.remove(destination).map(|_| true),
            Self::Keep => {
                Ok(keyspace.without_events(|keyspace| keyspace.get(destination))?.is_none())
            }
        }
    }
}

/// Moves a record with its TTL. Returns whether it has moved.
fn move_key(
    keyspace: &mut Keyspace<'_>,
    source: &Bytes,
    destination: &Bytes,
    if_exists: IfExists,
) -> Result<bool> {
    let record = keyspace.get(source)?.ok_or_else(|| Error::generic("no such key"))?;
    if source == destination || !if_exists.allows(keyspace, destination)? {
        return Ok(false);
    }
    move_to_key(keyspace, destination, record)?;
    keyspace.delete(source)?;
    keyspace.notify(EventClass::Generic, "rename_from", source);
    keyspace.notify(EventClass::Generic, "rename_to", destination);
    Ok(true)
}
