//! `OBJECT` and `MEMORY USAGE`, which describe how a key is stored. They report the replica's own
//! records, and nothing that only Redis has.

use replication::command::Record;

use super::Command;
use super::Effect::Read;
use super::collection::Type;
use crate::arguments::Arity::AtLeast;
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, record_bytes};
use crate::number::integer;
use crate::reply::Reply;

const OBJECT_HELP: &[&str] = &[
    "OBJECT <subcommand> [<key>]. Subcommands are:",
    "ENCODING <key>",
    "    Return `raw` for a string, and `listpack` for a collection that is stored as one value.",
    "REFCOUNT <key>",
    "    Return 1, because keys share no values.",
];
const MEMORY_HELP: &[&str] = &[
    "MEMORY <subcommand> [<arg> ...]. Subcommands are:",
    "USAGE <key> [SAMPLES <count>]",
    "    Return the bytes of the key, its value and its content type.",
];

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "object", arity: AtLeast(1), effect: Read, run: object },
    Command { name: "memory", arity: AtLeast(1), effect: Read, run: memory },
];

fn help(lines: &[&'static str]) -> Reply {
    Reply::Array(lines.iter().map(|&line| Reply::Status(line.into())).collect())
}

/// Returns the name of the encoding of Redis that is closest to that of `record`.
fn encoding(record: &Record) -> &'static str {
    if Type::of(record) == Type::String { "raw" } else { "listpack" }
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
        ("idletime" | "freq", [key]) => match keyspace.get(key)? {
            Some(_) => Err(Error::generic("the time and frequency of accesses are not tracked")),
            None => Ok(Reply::Null),
        },
        (name @ ("help" | "encoding" | "refcount" | "idletime" | "freq"), _) => {
            Err(Error::arity(&format!("object|{name}")))
        }
        _ => Err(Error::subcommand("OBJECT", subcommand)),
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

/// The size is exact, so the number of samples has no effect.
fn memory_usage(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let key = arguments.next_argument().ok_or_else(|| Error::arity("memory|usage"))?;
    while let Some(option) = arguments.next_option() {
        let [count] = arguments.option_values()?;
        if option.as_str() != "samples" || integer(count)? < 0 {
            return Err(Error::syntax());
        }
    }
    let Some(record) = keyspace.get(key)? else { return Ok(Reply::Null) };
    Ok((key.len() + record_bytes(Some(&record))).into())
}
