//! The commands for keys of any type.

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite, Write};
use super::collection::Type;
use crate::arguments::Arguments;
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "del", arity: AtLeast(1), effect: Write, run: del },
    Command { name: "unlink", arity: AtLeast(1), effect: Write, run: del },
    Command { name: "exists", arity: AtLeast(1), effect: Read, run: exists },
    Command { name: "touch", arity: AtLeast(1), effect: Read, run: exists },
    Command { name: "type", arity: Exactly(1), effect: Read, run: type_of },
    Command { name: "rename", arity: Exactly(2), effect: ReadWrite, run: rename },
    Command { name: "renamenx", arity: Exactly(2), effect: ReadWrite, run: renamenx },
];

/// `DEL key [key ...]`
fn del(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let mut deleted = 0_usize;
    for key in arguments.rest() {
        if keyspace.remove(key)?.is_some() {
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

/// The treatment of a destination key that already exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfExists {
    Replace,
    Keep,
}

/// Moves a record with its TTL. Returns whether it has moved.
fn move_key(
    keyspace: &mut Keyspace<'_>,
    source: &Bytes,
    destination: &Bytes,
    if_exists: IfExists,
) -> Result<bool> {
    let record = keyspace.get(source)?.ok_or_else(|| Error::generic("no such key"))?;
    if source == destination {
        return Ok(false);
    }
    if if_exists == IfExists::Keep && keyspace.get(destination)?.is_some() {
        return Ok(false);
    }
    keyspace.delete(source)?;
    keyspace.put(destination, record)?;
    Ok(true)
}
