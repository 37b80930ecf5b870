//! The commands that visit a range of keys.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::collection::Type;
use super::{Command, Kind, Run, read, word, write};
use crate::error::{Error, Result};
use crate::glob::{self, MAX_PATTERN_BYTES};
use crate::keyspace::{Context, Keyspace};
use crate::number::integer;
use crate::reply::{Reply, check_size};
use crate::{DATABASES, ITEM_BYTES};

/// Maximum number of keys in one read of the store.
const PAGE: usize = 1000;

pub(super) const COMMANDS: &[Command] = &[
    scanning("scan", -2, scan),
    scanning("keys", 2, list),
    scanning("dbsize", 1, |keys, _| {
        let mut count = 0_usize;
        visit(keys, b"*", |_| {
            count += 1;
            Ok(())
        })?;
        Ok(count.into())
    }),
    Command { kind: Kind::Flush, ..write("flushdb", -1, flush) },
    Command { kind: Kind::Flush, ..write("flushall", -1, flush) },
];

const fn scanning(name: &'static str, arity: i8, run: Run) -> Command {
    Command { kind: Kind::Scan, ..read(name, arity, run) }
}

/// The arguments of a scan, from its cursor on.
pub(super) struct Options<'a> {
    cursor: u64,
    pattern: &'a [u8],
    count: usize,
    of_type: Option<&'a Bytes>,
    pub(super) has_values: bool,
}

impl<'a> Options<'a> {
    pub(super) fn parse(command: &str, mut rest: &'a [Bytes]) -> Result<Self> {
        let cursor = rest.split_off_first().and_then(|it| str::from_utf8(it).ok()?.parse().ok());
        let cursor = cursor.ok_or_else(|| Error::generic("invalid cursor"))?;
        let mut options =
            Self { cursor, pattern: b"*", count: 10, of_type: None, has_values: true };
        while let Some(option) = rest.split_off_first() {
            let mut value = || rest.split_off_first().ok_or_else(Error::syntax);
            match (&*word(option), command) {
                ("match", _) => options.pattern = checked(value()?)?,
                ("count", _) => {
                    let count = usize::try_from(integer(value()?)?).ok().filter(|it| *it > 0);
                    options.count = count.ok_or_else(Error::syntax)?.min(PAGE);
                }
                ("type", "scan") => options.of_type = Some(value()?),
                ("novalues", "hscan") => options.has_values = false,
                _ => return Err(Error::syntax()),
            }
        }
        Ok(options)
    }

    /// Returns the reply to a scan of a collection, which is small enough for one reply.
    pub(super) fn all_of(
        &self,
        keys: &Keyspace<'_>,
        members: impl Iterator<Item = (Bytes, Option<Bytes>)>,
    ) -> Result<Reply> {
        let mut found = Vec::new();
        for (member, value) in members {
            if matches(keys, self.pattern, &member)? {
                found.extend(Reply::bulks([member].into_iter().chain(value)));
            }
        }
        Ok(Reply::Array(vec![Reply::text(0), Reply::Array(found)]))
    }
}

fn checked(pattern: &[u8]) -> Result<&[u8]> {
    let too_large = || Error::too_large("the pattern", MAX_PATTERN_BYTES);
    (pattern.len() <= MAX_PATTERN_BYTES).then_some(pattern).ok_or_else(too_large)
}

fn matches(keys: &Keyspace<'_>, pattern: &[u8], text: &[u8]) -> Result<bool> {
    /// Bounds the time of one match against a long member of a collection.
    const MAX_STEPS: usize = 1 << 26;
    if pattern.len() * text.len() > MAX_STEPS {
        return Err(Error::generic("the pattern is too long for a member of this size"));
    }
    Ok(pattern == b"*" || keys.check_time().map(|()| glob::matches(pattern, text))?)
}

fn scan(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let Options { cursor, pattern, count, of_type, .. } = Options::parse("scan", &arguments[1..])?;
    let after = keys.resources.cursor(cursor);
    let (page, next) = keys.page(glob::literal_prefix(pattern), after.as_ref(), count)?;
    let mut found = Vec::new();
    for (key, record) in page {
        let has_type = of_type.is_none_or(|name| *word(name) == *Type::of(&record).name());
        if has_type && matches(keys, pattern, &key)? {
            found.push(Reply::Bulk(key));
        }
    }
    let cursor = next.map_or(0, |last| keys.resources.new_cursor(last));
    Ok(Reply::Array(vec![Reply::text(cursor), Reply::Array(found)]))
}

fn visit(
    keys: &mut Keyspace<'_>,
    pattern: &[u8],
    mut found: impl FnMut(Bytes) -> Result<()>,
) -> Result<()> {
    let mut after = None;
    loop {
        let (page, next) = keys.page(glob::literal_prefix(pattern), after.as_ref(), PAGE)?;
        for (key, _) in page {
            if matches(keys, pattern, &key)? {
                found(key)?;
            }
        }
        if next.is_none() {
            return Ok(());
        }
        after = next;
    }
}

fn list(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let (mut found, mut bytes) = (Vec::new(), 0);
    visit(keys, checked(&arguments[1])?, |key| {
        bytes += key.len() + ITEM_BYTES;
        found.push(Reply::Bulk(key));
        check_size(bytes)
    })?;
    Ok(Reply::Array(found))
}

pub(crate) fn flushed_databases(arguments: &[Bytes], selected: u8) -> Result<Range<u8>> {
    let is_mode = |option: &Bytes| matches!(&*word(option), "sync" | "async");
    if arguments.len() > 2 || !arguments[1..].iter().all(is_mode) {
        return Err(Error::syntax());
    }
    Ok(if *word(&arguments[0]) == *"flushall" { 0..DATABASES } else { selected..selected + 1 })
}

/// Deletes some keys, and returns the key after which the next call continues.
pub(crate) fn delete_page(keys: &mut Keyspace<'_>, after: Option<&Bytes>) -> Result<Option<Bytes>> {
    let (page, next) = keys.page(b"", after, PAGE)?;
    page.iter().try_for_each(|(key, _)| keys.change(key, None)).map(|()| next)
}

/// The atomic form, for transactions and scripts.
fn flush(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let selected = Arc::clone(&keys.context);
    let result = flushed_databases(arguments, selected.database)?.try_for_each(|database| {
        keys.context = Arc::new(Context { database, ..Context::clone(&selected) });
        let mut after = delete_page(keys, None)?;
        while after.is_some() {
            after = delete_page(keys, after.as_ref())?;
        }
        Ok(())
    });
    keys.context = selected;
    result.map(|()| Reply::OK)
}
