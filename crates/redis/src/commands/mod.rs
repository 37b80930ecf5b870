//! The commands that use keys. Each module has a table of its commands, and a function for each.
//!
//! To add a command, add a [`Command`] to the table of its family and write its function. The
//! function runs only if the request has the declared [`Arity`] and the client has the roles of the
//! declared [`Effect`]. It names its [`Arguments`], and reads and writes through the [`Keyspace`],
//! which checks key prefixes and limits and discards the changes of a command that fails. `COMMAND`,
//! transactions, scripts, the metrics and the fuzz test all find the command through the table.
//!
//! A function validates its arguments in the same order as Redis does, because that order decides
//! which error a request with several mistakes gets.

mod bitfield;
mod bitmaps;
mod blocking;
mod combination;
mod conditions;
mod dump;
mod expiry;
mod hashes;
mod hyperloglog;
mod keys;
mod lcs;
mod lists;
mod object;
mod pubsub;
mod random_elements;
mod random_key;
pub(crate) mod scan;
mod scan_step;
mod score_range;
mod set_algebra;
mod sets;
mod sort;
mod sorted_set_algebra;
mod sorted_set_ranges;
mod sorted_sets;
mod streams;
#[cfg(test)]
mod string_and_key_tests;
mod strings;
mod subcommands;
mod swap_databases;
pub(crate) mod unsupported;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;

pub(crate) use self::streams::read::resumed_xread;
use crate::access::Role;
use crate::arguments::{Arguments, Arity, Keyword};
use crate::error::{Error, Result};
use crate::keyspace::{KeyUse, Keyspace};
pub(crate) use crate::kind::Kind;
use crate::reply::Reply;
use crate::{ITEM_BYTES, MAX_REQUEST_BYTES};

/// The effect of a command on the store. It decides where the command runs and which roles it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It reads single keys.
    Read,
    /// It changes keys, and reveals no value.
    Write,
    /// It changes keys, and returns values or moves them to another key.
    ReadWrite,
    /// Like `ReadWrite`, but it waits for a value unless it is part of a transaction or a script.
    Blocking,
    /// It reads a range of keys.
    Scan,
    /// It deletes a range of keys.
    Flush,
    /// It uses no keys, and publishes a message.
    Publish,
    /// It uses no keys, and reads the node's subscriptions.
    Inspect,
}

impl Effect {
    pub(crate) const fn kind(self) -> Kind {
        match self {
            Self::Publish | Self::Inspect => Kind::Local,
            Self::Read => Kind::Read,
            Self::Write | Self::ReadWrite => Kind::Write,
            Self::Blocking => Kind::Blocking,
            Self::Scan => Kind::Scan,
            Self::Flush => Kind::Flush,
        }
    }

    const fn reads(self) -> bool {
        matches!(self, Self::Read | Self::ReadWrite | Self::Blocking | Self::Scan)
    }

    pub(crate) const fn writes(self) -> bool {
        matches!(self, Self::Write | Self::ReadWrite | Self::Blocking | Self::Flush)
    }
}

/// Maximum number of words of a request on a thread that other clients need. A command parses all of
/// them before it checks its deadline.
const MAX_SHARED_THREAD_WORDS: usize = MAX_REQUEST_BYTES / ITEM_BYTES;

/// The commands that add data, like those with the flag `denyoom` in Redis.
const GROWING_COMMANDS: &str = "append bitfield bitop copy decr decrby getset hincrby hincrbyfloat \
    hmset hset hsetnx incr incrby incrbyfloat linsert lpush lpushx lset mset msetnx pfadd pfmerge \
    psetex restore rpush rpushx sadd sdiffstore set setbit setex setnx setrange sinterstore sort \
    sunionstore xadd zadd zdiffstore zincrby zinterstore zrangestore zunionstore";

/// A command that uses keys.
#[derive(Debug)]
pub(crate) struct Command {
    /// The name in lower case.
    pub(crate) name: &'static str,
    pub(crate) arity: Arity,
    pub(crate) effect: Effect,
    run: fn(&mut Keyspace<'_>, Arguments<'_>) -> Result<Reply>,
}

impl Command {
    /// Tools that scan or back up the keys inspect each one, which must not make it look hot.
    fn key_use(&self) -> KeyUse {
        match self.name {
            "exists" | "type" | "ttl" | "pttl" | "expiretime" | "pexpiretime" | "object"
            | "memory" | "dump" | "scan" | "swapdb" | "flushdb" | "del" | "unlink" => KeyUse::None,
            "incr" | "incrby" | "incrbyfloat" | "decr" | "decrby" | "hincrby" | "hincrbyfloat" => {
                KeyUse::Read
            }
            _ if self.effect.reads() => KeyUse::Read,
            _ => KeyUse::Update,
        }
    }

    /// Returns whether a key that the command looks up and does not find has the event `keymiss`.
    fn reports_misses(&self) -> bool {
        match self.name {
            "memory" | "object" | "restore" => false,
            "bitop" | "copy" | "getdel" | "getex" | "getset" | "pfmerge" | "sort" | "xack"
            | "xread" => true,
            name => self.effect == Effect::Read || name.ends_with("store"),
        }
    }
}

static COMMANDS: LazyLock<BTreeMap<&str, &Command>> = LazyLock::new(|| {
    let tables = [
        blocking::COMMANDS,
        strings::COMMANDS,
        bitmaps::COMMANDS,
        bitfield::COMMANDS,
        hyperloglog::COMMANDS,
        lcs::COMMANDS,
        keys::COMMANDS,
        dump::COMMANDS,
        swap_databases::COMMANDS,
        object::COMMANDS,
        pubsub::COMMANDS,
        random_key::COMMANDS,
        sort::COMMANDS,
        expiry::COMMANDS,
        scan::COMMANDS,
        hashes::COMMANDS,
        lists::COMMANDS,
        sets::COMMANDS,
        set_algebra::COMMANDS,
        sorted_sets::COMMANDS,
        sorted_set_ranges::COMMANDS,
        sorted_set_algebra::COMMANDS,
        random_elements::COMMANDS,
        streams::COMMANDS,
    ];
    let mut by_name = BTreeMap::new();
    for command in tables.into_iter().flatten() {
        let duplicate = by_name.insert(command.name, command);
        assert!(duplicate.is_none(), "two commands have the name {}", command.name);
    }
    by_name
});

/// Returns the commands in the order of their names.
pub(crate) fn all() -> impl Iterator<Item = &'static Command> {
    COMMANDS.values().copied()
}

pub(crate) fn find(name: &Keyword) -> Option<&'static Command> {
    /// Every request looks up its command, and comparing numbers is cheaper than comparing names.
    static BY_HASH: LazyLock<BTreeMap<u64, &Command>> = LazyLock::new(|| {
        let by_hash = BTreeMap::from_iter(all().map(|command| (hash(command.name), command)));
        assert_eq!(by_hash.len(), COMMANDS.len(), "two commands have the same hash");
        by_hash
    });
    fn hash(name: &str) -> u64 {
        xxhash_rust::xxh3::xxh3_64(name.as_bytes())
    }
    let name = name.as_str();
    BY_HASH.get(&hash(name)).copied().filter(|command| command.name == name)
}

/// A request for a command, with a valid number of arguments.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) command: &'static Command,
    /// The name of the command, followed by its arguments.
    pub(crate) request: Vec<Bytes>,
}

impl Call {
    pub(crate) fn new(command: &'static Command, request: Vec<Bytes>) -> Result<Self> {
        command.arity.check(command.name, &request)?;
        subcommands::check_arity(command.name, &request)?;
        Ok(Self { command, request })
    }

    pub(crate) fn arguments(&self) -> Arguments<'_> {
        Arguments::of_request(self.command.name, &self.request)
    }

    /// Returns whether it is a stream command that waits because of its option `BLOCK`.
    pub(crate) fn has_block_option(&self) -> bool {
        matches!(self.command.name, "xread" | "xreadgroup")
            && streams::read::has_block_option(self.arguments())
    }

    pub(crate) fn kind(&self) -> Kind {
        match self.command.effect {
            effect if !self.has_block_option() => effect.kind(),
            Effect::Read => Kind::BlockingRead,
            _ => Kind::Blocking,
        }
    }

    /// Returns `None` for a command that uses a range of keys.
    pub(crate) fn first_key(&self) -> Option<&Bytes> {
        let position = match self.command.name {
            "bitop" | "lmpop" | "memory" | "object" | "sintercard" | "xgroup" | "xinfo"
            | "zdiff" | "zinter" | "zintercard" | "zmpop" | "zunion" => 2,
            "blmpop" | "bzmpop" => 3,
            "xread" | "xreadgroup" => return streams::read::first_key(self.arguments()),
            _ => 1,
        };
        let uses_range = matches!(self.command.effect.kind(), Kind::Scan | Kind::Flush);
        self.request.get(position).filter(|_| !uses_range)
    }

    /// Fails if the command adds data to a store that is above its limit.
    pub(crate) fn check_capacity(&self, keyspace: &Keyspace<'_>) -> Result<()> {
        if self.command.effect.writes()
            && keyspace.store.is_over_limit()
            && GROWING_COMMANDS.split(' ').any(|name| name == self.command.name)
        {
            return Err(Error::fatal("OOM command not allowed when used memory > 'maxmemory'."));
        }
        Ok(())
    }

    pub(crate) fn run(&self, keyspace: &mut Keyspace<'_>) -> Result<Reply> {
        if self.request.len() > MAX_SHARED_THREAD_WORDS && !keyspace.store.has_own_thread() {
            return Err(Error::lacks_memory(Error::too_large("the command", MAX_REQUEST_BYTES)));
        }
        let command = self.command;
        if command.effect.reads() {
            keyspace.context.access.require(Role::Read, command.name)?;
        }
        if command.effect.writes() {
            keyspace.context.access.require(Role::Write, command.name)?;
            if !keyspace.store.is_writable() {
                return Err(Error::read_only());
            }
        }
        keyspace.counts_lookups = command.effect == Effect::Read;
        keyspace.key_use = command.key_use();
        keyspace.report_misses(keyspace.selects_misses() && command.reports_misses());
        let reply = (command.run)(keyspace, self.arguments());
        keyspace.counts_lookups = false;
        keyspace.key_use = KeyUse::None;
        keyspace.report_misses(false);
        keyspace.outbox.check_size()?;
        reply
    }
}
