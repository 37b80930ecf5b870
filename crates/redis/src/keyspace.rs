//! The keys of one database as a command sees them: the store, plus the changes that are not logged
//! yet. Permissions and limits are enforced here, so they also hold inside scripts.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use bytes::Bytes;
use replication::command::{Change, Record, Space};

use crate::error::{Error, Result, excerpt};
use crate::reply::Protocol;
use crate::resources::Resources;
use crate::{MAX_KEY_BYTES, MAX_VALUE_BYTES, MAX_WRITE_BYTES};

/// The keys of databases other than 0 start with this. No token's prefix does, since it is not text.
const OTHER_DATABASES: &[u8] = b"\xffdb";
/// The size of a change in the log, besides its key and value.
const CHANGE_BYTES: usize = 16;

/// The records that commands run against. Keys include their key space.
pub trait Store {
    /// Returns the time in which records expire, and the wall clock, in Unix milliseconds.
    fn time_ms(&self) -> (u64, u64);

    /// Moves [`Self::time_ms`] to the present, before a further command of a batch.
    fn advance_time(&mut self) {}

    /// Reads the wall clock for `TIME`, in Unix microseconds.
    fn wall_clock_us(&self) -> u64 {
        let (_, wall_ms) = self.time_ms();
        wall_ms.saturating_mul(1000)
    }

    /// Returns whether the changes will be logged, which they are only on the primary.
    fn is_writable(&self) -> bool;

    /// Returns a record, unless it has expired.
    fn get(&mut self, key: &Bytes) -> Result<Option<Record>>;

    /// Lists up to `limit` records with `prefix` in order, and returns whether more follow. Their
    /// values may be omitted.
    fn list(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool)>;

    /// Returns a counter that each later put of `key` increments. Needs a writable store.
    fn watch(&mut self, key: &Bytes) -> Arc<AtomicU64>;

    /// Returns whether the node has memory for replies of this total size.
    fn reserve(&mut self, bytes: usize) -> bool;
}

/// The permissions of a connection.
#[derive(Clone, Debug, Default)]
pub struct Access {
    pub(crate) may_read: bool,
    pub(crate) may_write: bool,
    /// In order. None starts with another.
    prefixes: Vec<Bytes>,
}

impl Access {
    /// Without `prefixes`, the permissions apply to all keys. They apply to every database.
    #[must_use]
    pub fn new(may_read: bool, may_write: bool, prefixes: &[String]) -> Self {
        let mut prefixes: Vec<Bytes> = prefixes.iter().cloned().map(Bytes::from).collect();
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        prefixes.resize(prefixes.len().max(1), Bytes::new());
        Self { may_read, may_write, prefixes }
    }

    pub(crate) fn require(&self, read: bool, write: bool, command: &str) -> Result<()> {
        let role = match (read && !self.may_read, write && !self.may_write) {
            (false, false) => return Ok(()),
            (true, _) => "read",
            (_, true) => "write",
        };
        Err(Error::fatal(format_args!("NOPERM the token lacks the role `{role}` for '{command}'")))
    }
}

/// The settings of a connection at the time of a command.
#[derive(Clone, Debug, Default)]
pub(crate) struct Context {
    pub(crate) database: u8,
    pub(crate) protocol: Protocol,
    pub(crate) access: Access,
}

/// Changes by stored key. `None` is a deletion.
#[derive(Default)]
struct Layer {
    changes: BTreeMap<Bytes, Option<Record>>,
    bytes: usize,
}

impl Layer {
    fn insert(&mut self, key: Bytes, record: Option<Record>) {
        let key_bytes = key.len() + CHANGE_BYTES;
        let size = |record: &Option<Record>| {
            let len =
                |it: &Record| it.value.len() + it.content_type.as_ref().map_or(0, String::len);
            key_bytes + record.as_ref().map_or(0, len)
        };
        self.bytes += size(&record);
        self.bytes -= self.changes.insert(key, record).as_ref().map_or(0, size);
    }
}

pub(crate) struct Keyspace<'a> {
    pub(crate) store: &'a mut dyn Store,
    pub(crate) resources: &'a Resources,
    pub(crate) context: Arc<Context>,
    /// As in Redis, time does not advance during a command, a transaction or a script.
    pub(crate) now_ms: u64,
    pub(crate) wall_ms: u64,
    /// The result of the first `TIME` in the current command, transaction or script.
    reported_time_us: Option<u64>,
    /// The end of the time of the current command or transaction.
    pub(crate) deadline: Option<Instant>,
    /// The changes of the completed commands of the batch.
    complete: Layer,
    /// Those of each running transaction, script and command, outermost first.
    running: Vec<Layer>,
}

/// Keys without their database's prefix, and the key after which a scan continues.
pub(crate) type Page = (Vec<(Bytes, Record)>, Option<Bytes>);

pub(crate) fn record(value: Bytes, content_type: Option<&str>, expiry: Option<u64>) -> Record {
    let (version, content_type) = (Default::default(), content_type.map(str::to_owned));
    Record { version, expires_at_ms: expiry, content_type, value }
}

impl<'a> Keyspace<'a> {
    pub(crate) fn new(
        store: &'a mut dyn Store,
        resources: &'a Resources,
        context: Arc<Context>,
    ) -> Self {
        let (now_ms, wall_ms) = store.time_ms();
        Self {
            store,
            resources,
            context,
            now_ms,
            wall_ms,
            reported_time_us: None,
            deadline: None,
            complete: Layer::default(),
            running: Vec::new(),
        }
    }

    /// Gives the next command, transaction or script of a batch its own time.
    pub(crate) fn advance_time(&mut self) {
        self.store.advance_time();
        (self.now_ms, self.wall_ms) = self.store.time_ms();
        self.reported_time_us = None;
    }

    /// Returns the result of `TIME`, in Unix microseconds.
    pub(crate) fn time_us(&mut self) -> u64 {
        *self
            .reported_time_us
            .get_or_insert_with(|| self.resources.unique_time_us(self.store.wall_clock_us()))
    }

    fn stored_key(&self, name: &[u8]) -> Bytes {
        match self.context.database {
            0 => Space::User.key(name),
            number => {
                Space::User.key(&[OTHER_DATABASES, format!("{number}/").as_bytes(), name].concat())
            }
        }
    }

    fn is_reserved(&self, name: &[u8]) -> bool {
        self.context.database == 0 && name.starts_with(OTHER_DATABASES)
    }

    /// Returns the stored key, or `None` if no record can have this name.
    pub(crate) fn locate(&self, name: &[u8]) -> Result<Option<Bytes>> {
        if !self.context.access.prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            let key = excerpt(name);
            return Err(Error::fatal(format_args!(
                "NOPERM the token has no prefix for the key '{key}'"
            )));
        }
        let key = (!self.is_reserved(name)).then(|| self.stored_key(name));
        Ok(key.filter(|key| (1..=MAX_KEY_BYTES).contains(&(key.len() - 1))))
    }

    pub(crate) fn check_time(&self) -> Result<()> {
        match self.deadline {
            Some(deadline) if (self.resources.clock)() > deadline => {
                Err(Error::fatal("ERR the command exceeded its time limit; nothing was changed"))
            }
            _ => Ok(()),
        }
    }

    fn layers(&self) -> impl DoubleEndedIterator<Item = &Layer> {
        std::iter::once(&self.complete).chain(&self.running)
    }

    pub(crate) fn get(&mut self, name: &[u8]) -> Result<Option<Record>> {
        self.check_time()?;
        let Some(key) = self.locate(name)? else { return Ok(None) };
        let changed = self.layers().rev().find_map(|layer| layer.changes.get(&key)).cloned();
        let record = changed.map_or_else(|| self.store.get(&key), Ok)?;
        // The record may have expired since the start of the batch.
        Ok(record.filter(|record| record.is_live(self.now_ms)))
    }

    /// Stores a record, or deletes the key if the record has already expired.
    pub(crate) fn put(&mut self, name: &[u8], record: Record) -> Result<()> {
        if record.value.len() > MAX_VALUE_BYTES {
            return Err(Error::too_large("the value", MAX_VALUE_BYTES));
        }
        self.change(name, record.is_live(self.now_ms).then_some(record))
    }

    /// Deletes a key, and returns its record.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Result<Option<Record>> {
        let record = self.get(name)?;
        record.map(|record| self.change(name, None).map(|()| record)).transpose()
    }

    pub(crate) fn change(&mut self, name: &[u8], record: Option<Record>) -> Result<()> {
        let Some(key) = self.locate(name)? else {
            let max = MAX_KEY_BYTES + 1 - self.stored_key(b"").len();
            return Err(Error::fatal(match self.is_reserved(name) {
                true => "ERR keys that start with \"\\xffdb\" belong to other databases".to_owned(),
                false => format!("ERR a key must have 1 to {max} bytes"),
            }));
        };
        self.running.last_mut().unwrap_or(&mut self.complete).insert(key, record);
        match self.running.iter().map(|layer| layer.bytes).sum::<usize>() > MAX_WRITE_BYTES {
            true => Err(Error::too_large("the changes", MAX_WRITE_BYTES)),
            false => Ok(()),
        }
    }

    /// Runs `work`, and discards its changes if it fails.
    pub(crate) fn atomically<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.running.push(Layer::default());
        let depth = self.running.len();
        let result = work(self);
        // A panic that a script's caller has caught leaves layers behind.
        self.running.truncate(depth);
        let layer = self.running.pop().filter(|_| result.is_ok()).unwrap_or_default();
        match self.running.last_mut().unwrap_or(&mut self.complete) {
            outer if outer.changes.is_empty() => *outer = layer,
            outer => layer.changes.into_iter().for_each(|(key, record)| outer.insert(key, record)),
        }
        result
    }

    /// Lists about `limit` keys with `prefix` that the connection may see.
    pub(crate) fn page(
        &mut self,
        prefix: &[u8],
        after: Option<&Bytes>,
        limit: usize,
    ) -> Result<Page> {
        self.check_time()?;
        let (context, mut found) = (Arc::clone(&self.context), Vec::new());
        for allowed in context.access.prefixes.iter().map(|allowed| &allowed[..]) {
            let (shorter, longer) = (prefix.min(allowed), prefix.max(allowed));
            if !longer.starts_with(shorter) || longer.len() > MAX_KEY_BYTES {
                continue;
            }
            let (keys, next) = self.page_of_prefix(longer, after, limit)?;
            found.extend(keys);
            if next.is_some() || found.len() >= limit {
                let next = next.or_else(|| Some(found.last()?.0.clone()));
                return Ok((found, next));
            }
        }
        Ok((found, None))
    }

    fn page_of_prefix(
        &mut self,
        prefix: &[u8],
        after: Option<&Bytes>,
        limit: usize,
    ) -> Result<Page> {
        let start = match after.filter(|after| after[..] >= *prefix) {
            Some(after) => Bound::Excluded(self.stored_key(after)),
            None => Bound::Included(self.stored_key(prefix)),
        };
        let (prefix, skipped) = (self.stored_key(prefix), self.stored_key(b"").len());
        let (stored, has_more) = self.store.list(&prefix, start.clone(), limit)?;
        let last = stored.last().filter(|_| has_more).map(|(key, _)| key.clone());
        let mut merged: BTreeMap<_, _> =
            stored.into_iter().map(|(key, it)| (key, Some(it))).collect();
        for layer in self.layers() {
            let end = last.clone().map_or(Bound::Unbounded, Bound::Included);
            let changed = layer.changes.range((start.clone(), end));
            let changed = changed.take_while(|(key, _)| key.starts_with(&prefix));
            merged.extend(changed.map(|(key, record)| (key.clone(), record.clone())));
        }
        let keys = merged.into_iter().filter_map(|(key, it)| Some((key.slice(skipped..), it?)));
        let next = last.map(|key| match self.is_reserved(&key[skipped..]) {
            true => Bytes::from([OTHER_DATABASES, b"\xff"].concat()).max(key.slice(skipped..)),
            false => key.slice(skipped..),
        });
        let keys =
            keys.filter(|(name, record)| record.is_live(self.now_ms) && !self.is_reserved(name));
        Ok((keys.collect(), next))
    }

    /// Returns the size of the changes of the completed commands.
    pub(crate) const fn changed_bytes(&self) -> usize {
        self.complete.bytes
    }

    pub(crate) fn into_changes(self) -> Vec<Change> {
        let change = |(key, record)| match record {
            Some(Record { expires_at_ms, content_type, value, .. }) => {
                Change::Put { key, value, content_type, expires_at_ms }
            }
            None => Change::Delete { key },
        };
        self.complete.changes.into_iter().map(change).collect()
    }
}
