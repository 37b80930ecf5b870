//! `OBJECT` and `MEMORY USAGE`, which describe how a key is stored. They report the replica's own
//! records, and nothing that only Redis has.

use bytes::Bytes;
use replication::command::Record;

use super::Command;
use super::Effect::Read;
use crate::arguments::Arity::AtLeast;
use crate::arguments::{Arguments, Keyword};
use crate::collections::stream::Stream;
use crate::collections::{Dictionary, List, SortedSet, Type};
use crate::elements::Header;
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, record_bytes};
use crate::number::integer;
use crate::reply::Reply;

/// The number of elements from which `MEMORY USAGE` estimates the size of a list.
const DEFAULT_SAMPLES: usize = 5;

const OBJECT_HELP: &[&str] = &[
    "OBJECT <subcommand> [<key>]. Subcommands are:",
    "ENCODING <key>",
    "    Return `raw` for a string, and `listpack` for a collection that is stored as one value.",
    "    Return `hashtable`, `quicklist`, `skiplist` or `stream` for one with a record per element.",
    "FREQ <key>",
    "    Return the logarithmic counter of the uses of the key, under an LFU policy.",
    "IDLETIME <key>",
    "    Return the seconds since the last use of the key, under any other policy.",
    "REFCOUNT <key>",
    "    Return 1, because keys share no values.",
];
const MEMORY_HELP: &[&str] = &[
    "MEMORY <subcommand> [<arg> ...]. Subcommands are:",
    "USAGE <key> [SAMPLES <count>]",
    "    Return the bytes of the key, its value, its content type and its elements.",
];

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "object", arity: AtLeast(1), effect: Read, run: object },
    Command { name: "memory", arity: AtLeast(1), effect: Read, run: memory },
];

pub(super) fn help(lines: &[&'static str]) -> Reply {
    Reply::Array(lines.iter().map(|&line| Reply::Status(line.into())).collect())
}

/// Returns the name of the encoding of Redis that is closest to that of `record`.
fn encoding(record: &Record) -> &'static str {
    match Type::of(record) {
        Type::String => "raw",
        _ if !Header::is_header(record) => "listpack",
        Type::Hash | Type::Set => "hashtable",
        Type::List => "quicklist",
        Type::SortedSet => "skiplist",
        Type::Stream => "stream",
    }
}

/// `OBJECT <ENCODING | REFCOUNT | IDLETIME | FREQ> key`, and `OBJECT HELP`
fn object(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [subcommand] = arguments.take()?;
    let keyword = Keyword::new(subcommand);
    match (keyword.as_str(), arguments.rest()) {
        ("help", []) => Ok(help(OBJECT_HELP)),
        ("encoding", [key]) => {
            Ok(keyspace.get(key)?.map_or(Reply::Null, |record| Reply::text(encoding(&record))))
        }
        ("refcount", [key]) => Ok(keyspace.get(key)?.map_or(Reply::Null, |_| Reply::Integer(1))),
        ("idletime", [key]) => idle_time(keyspace, key),
        ("freq", [key]) => frequency(keyspace, key),
        (name @ ("help" | "encoding" | "refcount" | "idletime" | "freq"), _) => {
            Err(Error::arity(&format!("object|{name}")))
        }
        _ => Err(Error::subcommand("OBJECT", subcommand)),
    }
}

/// Has Redis's whole text, because programs match it.
fn not_tracked(cause: &str) -> Error {
    Error::generic(format_args!(
        "An LFU maxmemory policy is {cause} not tracked. Please note that when switching between \
         policies at runtime LRU and LFU data will take some time to adjust."
    ))
}

fn idle_time(keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Reply> {
    let Some(record) = keyspace.get(key)? else { return Ok(Reply::Null) };
    match keyspace.store.idle_seconds(&keyspace.stored_key(key), &record) {
        Some(seconds) => Ok(Reply::Integer(seconds.cast_signed())),
        None => Err(not_tracked("selected, idle time")),
    }
}

fn frequency(keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Reply> {
    if keyspace.get(key)?.is_none() {
        return Ok(Reply::Null);
    }
    match keyspace.store.frequency(&keyspace.stored_key(key)) {
        Some(count) => Ok(Reply::Integer(count.into())),
        None => Err(not_tracked("not selected, access frequency")),
    }
}

/// `MEMORY <USAGE key [SAMPLES count] | HELP>`
fn memory(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [subcommand] = arguments.take()?;
    match Keyword::new(subcommand).as_str() {
        "help" => Ok(help(MEMORY_HELP)),
        "usage" => memory_usage(keyspace, arguments),
        _ => Err(Error::subcommand("MEMORY", subcommand)),
    }
}

fn memory_usage(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next_argument().ok_or_else(|| Error::arity("memory|usage"))?;
    let mut samples = DEFAULT_SAMPLES;
    while let Some(option) = arguments.next_option() {
        let [count] = arguments.option_values()?;
        if option.as_str() != "samples" {
            return Err(Error::syntax());
        }
        samples = match usize::try_from(integer(count)?) {
            Ok(0) => usize::MAX,
            Ok(count) => count,
            Err(_) => return Err(Error::syntax()),
        };
    }
    let Some(record) = keyspace.get(key)? else { return Ok(Reply::Null) };
    let element_bytes = element_bytes(keyspace, key, &record, samples)?;
    Ok((key.len() + record_bytes(Some(&record)) + element_bytes).into())
}

/// Returns the size of the elements that are not part of `record`. Only a list needs samples for it.
fn element_bytes(
    keyspace: &mut Keyspace<'_>,
    key: &Bytes,
    record: &Record,
    samples: usize,
) -> Result<usize> {
    if !Header::is_header(record) {
        return Ok(0);
    }
    Ok(match Type::of(record) {
        Type::Hash => Dictionary::open_hash(keyspace, key)?.content_bytes(),
        Type::Set => Dictionary::open_set(keyspace, key)?.content_bytes(),
        Type::List => List::open(keyspace, key)?.estimate_bytes(keyspace, samples)?,
        Type::SortedSet => SortedSet::open(keyspace, key)?.element_bytes(),
        Type::Stream => {
            Stream::open(keyspace, key)?.map_or(0, |stream| stream.entries.estimate_bytes())
        }
        Type::String => 0,
    })
}
