//! `SWAPDB`. The number of a database is part of each stored key, so the command rewrites every key of
//! both databases, within the limits of one write. The elements of large collections stay in place.

use bytes::Bytes;
use replication::command::Record;

use super::Command;
use super::Effect::ReadWrite;
use super::scan_step::PAGE_RECORDS;
use crate::DATABASES;
use crate::arguments::Arguments;
use crate::arguments::Arity::Exactly;
use crate::collections::move_to_key;
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, record_bytes};
use crate::number::parse_integer;
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] =
    &[Command { name: "swapdb", arity: Exactly(2), effect: ReadWrite, run: swapdb }];

/// `SWAPDB index1 index2`
fn swapdb(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [first, second] = arguments.exactly()?;
    let first = parse_index("first", first)?;
    let second = parse_index("second", second)?;
    let (Some(first), Some(second)) = (first, second) else {
        return Err(Error::generic("DB index is out of range"));
    };
    if first == second {
        return Ok(Reply::OK);
    }
    let keys_of_first = keyspace.in_database(first, remove_all)?;
    let keys_of_second = keyspace.in_database(second, remove_all)?;
    keyspace.in_database(first, |keyspace| put_all(keyspace, keys_of_second))?;
    keyspace.in_database(second, |keyspace| put_all(keyspace, keys_of_first))?;
    Ok(Reply::OK)
}

/// Returns `None` for a number that no database has.
fn parse_index(position: &str, text: &[u8]) -> Result<Option<u8>> {
    let index = parse_integer(text)
        .and_then(|index| i32::try_from(index).ok())
        .ok_or_else(|| Error::generic(format_args!("invalid {position} DB index")))?;
    Ok(u8::try_from(index).ok().filter(|index| *index < DATABASES))
}

/// Deletes the keys that the connection may see, and returns them with their records.
fn remove_all(keyspace: &mut Keyspace<'_>) -> Result<Vec<(Bytes, Record)>> {
    let mut removed = Vec::new();
    let mut bytes = 0;
    let mut after = None;
    loop {
        let page = keyspace.page(b"", after.as_ref(), PAGE_RECORDS)?;
        for (name, _) in page.records {
            let Some(record) = keyspace.remove(&name)? else { continue };
            bytes += record_bytes(Some(&record));
            if bytes > crate::MAX_WRITE_BYTES {
                keyspace.check_large_write(bytes, crate::MAX_WRITE_BYTES)?;
            }
            removed.push((name, record));
        }
        after = page.continue_after;
        if after.is_none() {
            return Ok(removed);
        }
    }
}

/// As in Redis, the keys have no event `new`.
fn put_all(keyspace: &mut Keyspace<'_>, keys: Vec<(Bytes, Record)>) -> Result<()> {
    keyspace.without_events(|keyspace| {
        keys.into_iter().try_for_each(|(name, record)| move_to_key(keyspace, &name, record))
    })
}
