//! The commands that use keys. Each module has a table of its commands.
//!
//! A function gets all arguments, starting with the name, and only as many as its arity allows.

mod collection;
mod hashes;
mod keys;
mod lists;
pub(crate) mod scan;
mod sets;
mod sorted_sets;
mod strings;
pub(crate) mod unsupported;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::reply::Reply;

type Run = fn(&mut Keyspace<'_>, &[Bytes]) -> Result<Reply>;

/// No command and no option has a longer name.
const MAX_WORD_BYTES: usize = 32;

/// What a batch needs from the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    /// Its replies are known, and it does not use the store.
    Local,
    /// It reads single keys.
    Read,
    /// It must run on the primary, in order with all other writes.
    Write,
    /// It is one command that reads a range of keys, which can take long.
    Scan,
    /// It is one command that deletes a range of keys. See [`Batch::flush`](crate::Batch::flush).
    Flush,
}

#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// The number of arguments with the name. A negative number is a minimum.
    pub(crate) arity: i8,
    pub(crate) kind: Kind,
    /// It reveals values, and needs the role `read`.
    reads: bool,
    pub(crate) writes: bool,
    run: Run,
}

const fn read(name: &'static str, arity: i8, run: Run) -> Command {
    Command { name, arity, kind: Kind::Read, reads: true, writes: false, run }
}

const fn write(name: &'static str, arity: i8, run: Run) -> Command {
    Command { name, arity, kind: Kind::Write, reads: false, writes: true, run }
}

/// A write that returns values, or moves them to another key.
const fn take(name: &'static str, arity: i8, run: Run) -> Command {
    Command { reads: true, ..write(name, arity, run) }
}

static COMMANDS: LazyLock<BTreeMap<&[u8], &Command>> = LazyLock::new(|| {
    let tables = [
        strings::COMMANDS,
        keys::COMMANDS,
        scan::COMMANDS,
        hashes::COMMANDS,
        lists::COMMANDS,
        sets::COMMANDS,
        sorted_sets::COMMANDS,
    ];
    tables.into_iter().flatten().map(|command| (command.name.as_bytes(), command)).collect()
});

pub(crate) fn all() -> impl Iterator<Item = &'static Command> {
    COMMANDS.values().copied()
}

pub(crate) fn find(name: &Word) -> Option<&'static Command> {
    COMMANDS.get(name.as_bytes()).copied()
}

/// A name or an option in lower case. It is empty if the argument is too long to be one.
pub(crate) struct Word([u8; MAX_WORD_BYTES], usize);

pub(crate) fn word(argument: &[u8]) -> Word {
    let mut word = Word([0; MAX_WORD_BYTES], 0);
    if let Some(bytes) = word.0.get_mut(..argument.len()) {
        bytes.copy_from_slice(argument);
        bytes.make_ascii_lowercase();
        word.1 = argument.len();
    }
    word
}

impl std::ops::Deref for Word {
    type Target = str;

    fn deref(&self) -> &str {
        str::from_utf8(&self.0[..self.1]).unwrap_or_default()
    }
}

pub(crate) fn check_arity(name: &str, arity: i8, count: usize) -> Result<()> {
    let expected = usize::from(arity.unsigned_abs());
    (count == expected || arity < 0 && count > expected)
        .then_some(())
        .ok_or_else(|| Error::arity(name))
}

/// Returns the arguments from the index `from` on in pairs.
fn pairs(arguments: &[Bytes], from: usize) -> Result<&[[Bytes; 2]]> {
    match arguments[from..].as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(Error::arity(&word(&arguments[0]))),
    }
}

/// A command with the right number of arguments.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) command: &'static Command,
    pub(crate) arguments: Vec<Bytes>,
}

impl Call {
    pub(crate) fn new(command: &'static Command, arguments: Vec<Bytes>) -> Result<Self> {
        check_arity(command.name, command.arity, arguments.len())?;
        Ok(Self { command, arguments })
    }

    pub(crate) fn run(&self, keys: &mut Keyspace<'_>) -> Result<Reply> {
        let Command { name, reads, writes, run, .. } = *self.command;
        keys.context.access.require(reads, writes, name)?;
        if writes && !keys.store.is_writable() {
            return Err(Error::read_only());
        }
        run(keys, &self.arguments)
    }
}
