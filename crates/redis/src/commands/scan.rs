//! The commands that visit a range of keys, and the options of all scans.

use std::ops::Range;

use bytes::Bytes;
use replication::Position;
use replication::command::Record;

use super::Command;
use super::Effect::{Flush, Scan};
use super::scan_step::{self, PAGE_RECORDS, ScanSource};
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::collections::{Pair, ScanStep, Type};
use crate::error::{Error, Result};
use crate::glob::{self, MAX_PATTERN_BYTES};
use crate::keyspace::{Keyspace, Page};
use crate::number::integer;
use crate::reply::Reply;
use crate::{DATABASES, ITEM_BYTES};

/// The number of keys that `SCAN` visits without the option `COUNT`.
const DEFAULT_COUNT: usize = 10;
/// Limits the time of one match against a long member of a collection.
const MAX_MATCH_STEPS: usize = 1 << 26;
const MATCH_ALL: &[u8] = b"*";

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "scan", arity: AtLeast(1), effect: Scan, run: scan },
    Command { name: "keys", arity: Exactly(1), effect: Scan, run: keys },
    Command { name: "dbsize", arity: Exactly(0), effect: Scan, run: dbsize },
    Command { name: "flushdb", arity: AtLeast(0), effect: Flush, run: flush_atomically },
    Command { name: "flushall", arity: AtLeast(0), effect: Flush, run: flush_atomically },
];

/// The things that a scan visits, which decide the options that it accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanTarget {
    /// The keys of a database.
    Keys,
    /// The fields of a hash.
    Fields,
    /// The members of a set.
    Members,
    /// The members of a sorted set, with their scores.
    ScoredMembers,
}

/// The arguments of a scan, from its cursor on.
pub(super) struct ScanOptions<'a> {
    pub(super) cursor: u64,
    pattern: &'a [u8],
    pub(super) count: usize,
    /// The option `TYPE`.
    type_name: Option<Keyword>,
    /// False for a set, and with the option `NOVALUES`.
    returns_values: bool,
}

impl<'a> ScanOptions<'a> {
    pub(super) fn parse(mut arguments: Arguments<'a>, target: ScanTarget) -> Result<Self> {
        let [cursor] = arguments.take()?;
        let mut options = Self {
            cursor: parse_cursor(cursor).ok_or_else(|| Error::generic("invalid cursor"))?,
            pattern: MATCH_ALL,
            count: DEFAULT_COUNT,
            type_name: None,
            returns_values: target != ScanTarget::Members,
        };
        while let Some(option) = arguments.next_option() {
            match option.as_str() {
                "match" => {
                    let [pattern] = arguments.option_values()?;
                    check_pattern(pattern)?;
                    options.pattern = pattern;
                }
                "count" => {
                    let [count] = arguments.option_values()?;
                    options.count = match usize::try_from(integer(count)?) {
                        Ok(0) | Err(_) => return Err(Error::syntax()),
                        Ok(count) => count,
                    };
                }
                "type" if target == ScanTarget::Keys => {
                    let [type_name] = arguments.option_values()?;
                    options.type_name = Some(Keyword::new(type_name));
                }
                "novalues" if target == ScanTarget::Fields => options.returns_values = false,
                _ => return Err(Error::syntax()),
            }
        }
        Ok(options)
    }

    /// Returns the reply for one step of a scan of a collection.
    pub(super) fn reply(&self, keyspace: &Keyspace<'_>, step: ScanStep) -> Result<Reply> {
        let mut found = Vec::new();
        for Pair { field, value } in step.pairs {
            if !matches(keyspace, self.pattern, &field)? {
                continue;
            }
            found.push(Reply::Bulk(field));
            if self.returns_values {
                found.push(Reply::Bulk(value));
            }
        }
        Ok(scan_reply(step.next_cursor, found))
    }

    fn accepts_type(&self, actual: Type) -> bool {
        self.type_name.as_ref().is_none_or(|name| name.as_str() == actual.name())
    }
}

fn parse_cursor(text: &[u8]) -> Option<u64> {
    let text = str::from_utf8(text).ok()?;
    text.parse().ok()
}

fn scan_reply(next_cursor: u64, found: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::text(next_cursor), Reply::Array(found)])
}

fn check_pattern(pattern: &[u8]) -> Result<()> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(Error::too_large("the pattern", MAX_PATTERN_BYTES));
    }
    Ok(())
}

/// Matches a key or a member within the time limit of the command.
fn matches(keyspace: &Keyspace<'_>, pattern: &[u8], text: &[u8]) -> Result<bool> {
    if pattern.len() * text.len() > MAX_MATCH_STEPS {
        return Err(Error::generic("the pattern is too long for a member of this size"));
    }
    if pattern == MATCH_ALL {
        return Ok(true);
    }
    keyspace.check_time()?;
    Ok(glob::matches(pattern, text))
}

/// The keys of the selected database, as `SCAN` visits them.
struct KeySource<'a, 'store> {
    keyspace: &'a mut Keyspace<'store>,
    options: &'a ScanOptions<'a>,
}

impl ScanSource for KeySource<'_, '_> {
    fn page(&mut self, after: Option<&Bytes>, limit: usize) -> Result<Page> {
        self.keyspace.page(glob::literal_prefix(self.options.pattern), after, limit)
    }

    fn selects(&self, name: &[u8], record: &Record) -> Result<bool> {
        if !self.options.accepts_type(Type::of(record)) {
            return Ok(false);
        }
        matches(self.keyspace, self.options.pattern, name)
    }

    fn position(&self) -> Option<Position> {
        self.keyspace.store.position()
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
fn scan(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let options = ScanOptions::parse(arguments, ScanTarget::Keys)?;
    let resources = keyspace.resources;
    let mut source = KeySource { keyspace, options: &options };
    let step = scan_step::step(&mut source, resources, options.cursor, options.count)?;
    let keys = step.records.into_iter().map(|(key, _)| key);
    Ok(scan_reply(step.next_cursor, Reply::bulks(keys)))
}

/// `KEYS pattern`
fn keys(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [pattern] = arguments.exactly()?;
    check_pattern(pattern)?;
    let mut found = Vec::new();
    let mut reply_bytes = 0;
    let allowance = keyspace.allowance;
    for_each_key(keyspace, pattern, |key| {
        reply_bytes += key.len() + ITEM_BYTES;
        found.push(Reply::Bulk(key));
        allowance.check_reply(reply_bytes)
    })?;
    Ok(Reply::Array(found))
}

/// `DBSIZE`
fn dbsize(keyspace: &mut Keyspace<'_>, _: Arguments<'_>) -> Result<Reply> {
    let mut count = 0_usize;
    for_each_key(keyspace, MATCH_ALL, |_| {
        count += 1;
        Ok(())
    })?;
    Ok(count.into())
}

/// Calls `visit` with each key of the database that matches `pattern`.
fn for_each_key(
    keyspace: &mut Keyspace<'_>,
    pattern: &[u8],
    mut visit: impl FnMut(Bytes) -> Result<()>,
) -> Result<()> {
    let prefix = glob::literal_prefix(pattern);
    let mut after = None;
    loop {
        let page = keyspace.page(prefix, after.as_ref(), PAGE_RECORDS)?;
        for (key, _) in page.records {
            if matches(keyspace, pattern, &key)? {
                visit(key)?;
            }
        }
        after = page.continue_after;
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Returns the databases that `FLUSHDB [SYNC | ASYNC]` or `FLUSHALL [SYNC | ASYNC]` deletes.
pub(crate) fn flushed_databases(arguments: Arguments<'_>, selected: u8) -> Result<Range<u8>> {
    if let Some(mode) = arguments.optional()?
        && !is_flush_mode(mode)
    {
        return Err(Error::syntax());
    }
    if arguments.command() == "flushall" { Ok(0..DATABASES) } else { Ok(selected..selected + 1) }
}

/// Both modes have the same effect here.
pub(crate) fn is_flush_mode(argument: &[u8]) -> bool {
    matches!(Keyword::new(argument).as_str(), "sync" | "async")
}

/// Deletes one page of keys, and returns the key after which the next call continues.
pub(crate) fn delete_page(
    keyspace: &mut Keyspace<'_>,
    after: Option<&Bytes>,
) -> Result<Option<Bytes>> {
    let page = keyspace.page(b"", after, PAGE_RECORDS)?;
    for (key, _) in &page.records {
        keyspace.delete(key)?;
    }
    Ok(page.continue_after)
}

/// `FLUSHDB` and `FLUSHALL` in a transaction or a script. Elsewhere they run in steps, as a
/// [`Flush`](crate::Flush).
fn flush_atomically(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    for database in flushed_databases(arguments, keyspace.context.database)? {
        keyspace.in_database(database, delete_all_keys)?;
    }
    Ok(Reply::OK)
}

fn delete_all_keys(keyspace: &mut Keyspace<'_>) -> Result<()> {
    let mut after = delete_page(keyspace, None)?;
    while after.is_some() {
        after = delete_page(keyspace, after.as_ref())?;
    }
    Ok(())
}
