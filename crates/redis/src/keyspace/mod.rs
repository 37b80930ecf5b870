//! The keys of one database as a command sees them: the store, plus the changes that are not logged
//! yet. Permissions and limits are enforced here, so they also hold inside scripts.

mod element_records;
mod layer;
mod memory;
mod messages;
mod no_store;
mod store;
mod value_size;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use replication::command::{Change, Record, Space};
use replication::growth::Growth;

pub(crate) use self::element_records::ReadBudget;
use self::layer::{Layer, merge_page};
use self::messages::Outbox;
pub(crate) use self::no_store::NoStore;
pub use self::store::Store;
use crate::access::Context;
use crate::allowance::Allowance;
use crate::database::{OTHER_DATABASES, database_prefix};
use crate::deadline::{Deadline, needs_own_thread};
use crate::error::{Error, Result, excerpt};
use crate::pubsub::EventFlags;
use crate::resources::Resources;
use crate::wait::Wait;
use crate::{MAX_ELEMENT_WRITE_BYTES, MAX_KEY_BYTES, MAX_WRITE_BYTES};

/// A stored key starts with its key space, which does not count against [`MAX_KEY_BYTES`].
const KEY_SPACE_BYTES: usize = 1;
/// The memory of a change, besides its size in the log.
const CHANGE_OVERHEAD_BYTES: usize = 64;

/// Returns the size of the value and the content type.
pub(crate) fn record_bytes(record: Option<&Record>) -> usize {
    let Some(record) = record else { return 0 };
    record.value.len() + record.content_type.as_ref().map_or(0, String::len)
}

/// The way in which a command uses the keys that it looks up, for eviction.
#[derive(Clone, Copy)]
pub(crate) enum KeyUse {
    /// It inspects or removes them, which is no use.
    None,
    Read,
    Update,
}

/// The keys that a batch reads and writes. Methods take a key by its name, as the client sends it.
/// The stored key also has a prefix for the key space and the database.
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
    pub(crate) deadline: Option<Deadline>,
    /// The batch or the hook of a script watches the time, so the next lookup reads no clock.
    pub(crate) is_time_checked: bool,
    /// The keys and the timeout of the latest blocking command.
    pub(crate) wait: Option<Box<Wait>>,
    /// A command has changed a key for which a blocking command waits.
    pub(crate) wakes_waiters: bool,
    /// The running command is read-only, so each key that it reads is a hit or a miss.
    pub(crate) counts_lookups: bool,
    pub(crate) key_use: KeyUse,
    pub(crate) read_budget: ReadBudget,
    pub(crate) allowance: Allowance,
    pub(crate) outbox: Outbox,
    event_flags: EventFlags,
    /// The keys whose watchers must fail once the running command, transaction or script has ended.
    touched_keys: BTreeSet<Bytes>,
    /// The keys that the running command has not found, if it reports them with the event `keymiss`.
    missed_keys: Option<BTreeSet<Bytes>>,
    /// The changes of the completed commands of the batch.
    complete: Layer,
    /// Those of each running transaction, script and command, outermost first.
    running: Vec<Layer>,
}

/// One step of a scan.
pub(crate) struct Page {
    /// The keys with their records.
    pub(crate) records: Vec<(Bytes, Record)>,
    /// The key after which the scan continues, or `None` at its end.
    pub(crate) continue_after: Option<Bytes>,
}

/// Returns a record without a TTL or a content type. The log assigns its version.
pub(crate) fn new_record(value: Bytes) -> Record {
    Record { version: Default::default(), expires_at_ms: None, content_type: None, value }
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
            is_time_checked: false,
            counts_lookups: false,
            key_use: KeyUse::None,
            wait: None,
            wakes_waiters: false,
            read_budget: ReadBudget::Unlimited,
            allowance: Allowance::default(),
            outbox: Outbox::default(),
            event_flags: resources.pubsub.event_flags(),
            touched_keys: BTreeSet::new(),
            missed_keys: None,
            complete: Layer::default(),
            running: Vec::new(),
        }
    }

    /// Gives the next command, transaction or script of a batch its own time.
    pub(crate) fn advance_time(&mut self) {
        self.store.advance_time();
        let (now_ms, wall_ms) = self.store.time_ms();
        self.now_ms = now_ms;
        self.wall_ms = wall_ms;
        self.reported_time_us = None;
    }

    /// Returns the result of `TIME`, in Unix microseconds.
    pub(crate) fn time_us(&mut self) -> u64 {
        *self
            .reported_time_us
            .get_or_insert_with(|| self.resources.unique_time_us(self.store.wall_clock_us()))
    }

    pub(crate) fn stored_key(&self, name: &[u8]) -> Bytes {
        match self.context.database {
            0 => Space::User.key(name),
            number => Space::User.key(&[&database_prefix(number)[..], name].concat()),
        }
    }

    /// Returns whether `name` would reach from database 0 into the keys of another database.
    fn is_reserved(&self, name: &[u8]) -> bool {
        self.context.database == 0 && name.starts_with(OTHER_DATABASES)
    }

    /// Returns the stored key, or `None` if no record can have this name.
    pub(crate) fn locate(&self, name: &[u8]) -> Result<Option<Bytes>> {
        // `memcmp` can be slow on the dangling pointer of the empty prefix, which most tokens have.
        let allows = |prefix: &Bytes| prefix.is_empty() || name.starts_with(prefix);
        if !self.context.access.prefixes.iter().any(allows) {
            let key = excerpt(name);
            return Err(Error::fatal(format_args!(
                "NOPERM the token has no prefix for the key '{key}'"
            )));
        }
        if self.is_reserved(name) {
            return Ok(None);
        }
        let stored_key = self.stored_key(name);
        let len = stored_key.len() - KEY_SPACE_BYTES;
        Ok((1..=MAX_KEY_BYTES).contains(&len).then_some(stored_key))
    }

    pub(crate) fn check_time(&self) -> Result<()> {
        match &self.deadline {
            Some(deadline) => deadline.check(self.resources.now()),
            None => Ok(()),
        }
    }

    /// Returns the layer that receives new changes.
    fn innermost_layer(&mut self) -> &mut Layer {
        self.running.last_mut().unwrap_or(&mut self.complete)
    }

    /// Returns all layers, oldest first.
    fn layers(&self) -> impl DoubleEndedIterator<Item = &Layer> {
        std::iter::once(&self.complete).chain(&self.running)
    }

    pub(crate) fn get(&mut self, name: &[u8]) -> Result<Option<Record>> {
        if !std::mem::take(&mut self.is_time_checked) {
            self.check_time()?;
        }
        let Some(key) = self.locate(name)? else { return Ok(None) };
        // The record may have expired since the start of the batch.
        let record = self.newest_record(&key)?.filter(|record| record.is_live(self.now_ms));
        match self.key_use {
            KeyUse::Read => self.store.record_read(&key),
            KeyUse::Update if record.is_some() => self.store.record_update(&key),
            KeyUse::Update | KeyUse::None => (),
        }
        if self.counts_lookups {
            self.resources.lookups.count(record.is_some());
        }
        if record.is_none() {
            self.notify_miss(name);
        }
        Ok(record)
    }

    fn newest_record(&mut self, key: &Bytes) -> Result<Option<Record>> {
        let changed = self.layers().rev().find_map(|layer| layer.changes.get(key)).cloned();
        match changed {
            Some(record) => Ok(record),
            None => self.store.get(key),
        }
    }

    /// Stores a record, or deletes the key if the record has already expired.
    pub(crate) fn put(&mut self, name: &[u8], record: Record) -> Result<()> {
        self.check_string_size(record.value.len())?;
        self.change(name, record.is_live(self.now_ms).then_some(record))
    }

    /// Deletes a key if it exists, and returns its record.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Result<Option<Record>> {
        let record = self.without_events(|keyspace| keyspace.get(name))?;
        if record.is_some() {
            self.delete(name)?;
        }
        Ok(record)
    }

    /// Deletes a key that is known to exist, without reading it again.
    pub(crate) fn delete(&mut self, name: &[u8]) -> Result<()> {
        self.change(name, None)
    }

    fn change(&mut self, name: &[u8], record: Option<Record>) -> Result<()> {
        let Some(key) = self.locate(name)? else { return Err(self.invalid_name(name)) };
        if record.is_some() {
            self.notify_if_new(name, &key)?;
        }
        self.wakes_waiters |= self.store.is_awaited(&key);
        // The log gets only the net effect, in which a key that came and went has no put.
        if record.is_none() && self.has_unlogged_put(&key) {
            self.abort_watchers_of(&key);
        }
        self.add_change(key, record)
    }

    fn add_change(&mut self, key: Bytes, record: Option<Record>) -> Result<()> {
        self.innermost_layer().insert(key, record);
        let all_bytes: usize = self.running.iter().map(|layer| layer.bytes).sum();
        let element_bytes: usize = self.running.iter().map(|layer| layer.element_bytes).sum();
        if all_bytes - element_bytes > MAX_WRITE_BYTES {
            return self.check_large_write(all_bytes, MAX_WRITE_BYTES);
        }
        if all_bytes > MAX_ELEMENT_WRITE_BYTES {
            return self.check_large_write(all_bytes, MAX_ELEMENT_WRITE_BYTES);
        }
        Ok(())
    }

    /// Fails unless the running write may change `bytes`, which exceed `entry_limit`, a limit of one
    /// log entry.
    pub(crate) fn check_large_write(&self, bytes: usize, entry_limit: usize) -> Result<()> {
        let budget = self.store.write_budget_bytes();
        if budget > entry_limit && self.deadline.as_ref().is_some_and(Deadline::is_provisional) {
            return Err(needs_own_thread());
        }
        if budget <= entry_limit {
            return Err(Error::too_large("the changes", entry_limit));
        }
        if !self.store.has_own_thread() {
            return Err(Error::lacks_memory(Error::too_large("the changes", entry_limit)));
        }
        if !self.store.supports_spanning_writes() {
            return Err(Error::fatal(format_args!(
                "ERR the changes would exceed {entry_limit} bytes; nothing was changed (upgrade \
                 every node of the group to raise this limit)"
            )));
        }
        let count: usize = self.running.iter().map(|layer| layer.changes.len()).sum();
        if bytes + count * CHANGE_OVERHEAD_BYTES > budget {
            return Err(Error::over_budget("the changes", budget));
        }
        Ok(())
    }

    fn has_unlogged_put(&self, key: &Bytes) -> bool {
        self.layers().any(|layer| matches!(layer.changes.get(key), Some(Some(_))))
    }

    /// Makes the transactions that watch a key fail, without writing the key.
    pub(crate) fn abort_watchers(&mut self, name: &[u8]) {
        let key = self.stored_key(name);
        self.abort_watchers_of(&key);
    }

    fn abort_watchers_of(&mut self, key: &Bytes) {
        self.touched_keys.insert(key.clone());
    }

    /// Tells the watchers about the keys that the latest command, transaction or script has touched.
    /// If it starts again instead, it must not find that it has changed its own watched keys.
    pub(crate) fn notify_watchers(&mut self) {
        while let Some(key) = self.touched_keys.pop_first() {
            self.store.watch(&key).fetch_add(1, Relaxed);
        }
    }

    /// Returns the error for a write to a name that no record can have.
    fn invalid_name(&self, name: &[u8]) -> Error {
        if self.is_reserved(name) {
            return Error::fatal("ERR keys that start with \"\\xffdb\" belong to other databases");
        }
        let database_prefix_len = self.stored_key(b"").len() - KEY_SPACE_BYTES;
        let max_len = MAX_KEY_BYTES - database_prefix_len;
        Error::fatal(format_args!("ERR a key must have 1 to {max_len} bytes"))
    }

    /// Fails if the store is full, and the running command, transaction or script does not shrink it.
    /// The other commands of the batch are not affected.
    pub(crate) fn check_growth(&mut self) -> Result<()> {
        let Some(running) = self.running.last().filter(|_| self.store.is_full()) else {
            return Ok(());
        };
        let mut growth = Growth::default();
        for (key, new) in &running.changes {
            let old = match self.complete.changes.get(key) {
                Some(record) => record.clone(),
                None => self.store.get(key)?,
            };
            let old = old.filter(|record| record.is_live(self.now_ms));
            growth.add(key, old.as_ref(), new.as_ref());
        }
        if growth.is_shrinking() {
            return Ok(());
        }
        Err(Error::disk_full())
    }

    /// Runs `work`, and discards its changes and messages if it fails.
    pub(crate) fn atomically<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.running.push(Layer::default());
        let depth = self.running.len();
        let earlier_messages = self.outbox.len();
        let result = work(self);
        // A panic that a script's caller has caught leaves layers behind.
        self.running.truncate(depth);
        let layer = self.running.pop().unwrap_or_default();
        if result.is_ok() {
            self.innermost_layer().merge(layer);
        } else {
            self.outbox.truncate(earlier_messages);
        }
        result
    }

    /// Runs `work` with the keys of `database`. The selected database stays, also after an error.
    pub(crate) fn in_database<T>(&mut self, database: u8, work: impl FnOnce(&mut Self) -> T) -> T {
        let other = Arc::new(Context { database, ..Context::clone(&self.context) });
        let selected = std::mem::replace(&mut self.context, other);
        let result = work(self);
        self.context = selected;
        result
    }

    /// Lists the names of about `limit` keys with `prefix` that the connection may see.
    pub(crate) fn page(
        &mut self,
        prefix: &[u8],
        after: Option<&Bytes>,
        limit: usize,
    ) -> Result<Page> {
        self.check_time()?;
        let context = Arc::clone(&self.context);
        let mut records = Vec::new();
        for allowed in &context.access.prefixes {
            let Some(visible_prefix) = narrower_prefix(prefix, allowed) else { continue };
            if visible_prefix.len() > MAX_KEY_BYTES {
                continue;
            }
            let page = self.page_of_prefix(visible_prefix, after, limit)?;
            records.extend(page.records);
            if page.continue_after.is_some() {
                return Ok(Page { records, continue_after: page.continue_after });
            }
            if records.len() >= limit {
                let continue_after = records.last().map(|(name, _)| name.clone());
                return Ok(Page { records, continue_after });
            }
        }
        Ok(Page { records, continue_after: None })
    }

    /// Lists one page of the store, with the unlogged changes in its range applied.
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
        let stored_prefix = self.stored_key(prefix);
        let stored = self.store.list(&stored_prefix, start.clone(), limit)?;
        let merged = merge_page(stored, self.layers(), &stored_prefix, &start, limit);

        let name_start = self.stored_key(b"").len();
        let mut records = Vec::new();
        for (key, record) in merged.records {
            let name = key.slice(name_start..);
            if record.is_live(self.now_ms) && !self.is_reserved(&name) {
                records.push((name, record));
            }
        }
        let continue_after =
            merged.continue_after.map(|key| self.skip_other_databases(key.slice(name_start..)));
        Ok(Page { records, continue_after })
    }

    /// Moves a scan of database 0 past the keys of the other databases, once it has reached them.
    fn skip_other_databases(&self, position: Bytes) -> Bytes {
        if !self.is_reserved(&position) {
            return position;
        }
        // The number of a database follows the prefix in digits, all of which are below 0xFF.
        let after_all_databases = Bytes::from([OTHER_DATABASES, b"\xff"].concat());
        position.max(after_all_databases)
    }

    /// Returns the size of the changes of the completed commands.
    pub(crate) const fn changed_bytes(&self) -> usize {
        self.complete.bytes
    }

    pub(crate) fn into_changes(self) -> Vec<Change> {
        // `collect` would reserve four elements for the single change of most batches.
        let mut changes = Vec::with_capacity(self.complete.changes.len());
        for (key, record) in self.complete.changes {
            changes.push(match record {
                Some(Record { expires_at_ms, content_type, value, .. }) => {
                    Change::Put { key, value, content_type, expires_at_ms }
                }
                None => Change::Delete { key },
            });
        }
        changes
    }
}

/// Returns the prefix of the keys that have both prefixes, or `None` if no key has both.
fn narrower_prefix<'a>(first: &'a [u8], second: &'a [u8]) -> Option<&'a [u8]> {
    if first.starts_with(second) {
        Some(first)
    } else if second.starts_with(first) {
        Some(second)
    } else {
        None
    }
}
