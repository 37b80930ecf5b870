//! Consul's keys: values with flags and advisory locks, changed by ordered transactions.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::draft::{Draft, to_json};
use super::error::{ConsulError, KvError};
use super::keys;
use super::timers::Timer;
use crate::store::auth::{Access, Denied};
use crate::store::ids::{KeyRange, Revision};
use crate::store::mvcc::{Mvcc, Record};

/// Every member collects the results of a transaction while it applies it.
const MAX_RESULTS: usize = 100_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KvEntry {
    /// The key as Consul's clients know it.
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) flags: u64,
    /// The number of times that a new holder has acquired the lock.
    pub(crate) lock_index: u64,
    pub(crate) session: Option<String>,
    pub(crate) create_index: Revision,
    pub(crate) modify_index: Revision,
}

/// The stored flags and lock of a key.
#[derive(Serialize, Deserialize)]
pub(super) struct Attributes {
    /// Identifies the key's incarnation, in case another API deletes and recreates the value.
    create_index: Revision,
    flags: u64,
    lock_index: u64,
    pub(super) session: Option<String>,
}

impl Attributes {
    pub(super) fn decode(record: &Record) -> Option<Self> {
        serde_json::from_slice(&record.value).ok()
    }
}

impl KvEntry {
    pub(crate) fn get(mvcc: &Mvcc, key: &[u8]) -> Option<Self> {
        mvcc.get(&keys::join(keys::KV, key)).map(|record| Self::of(mvcc, record))
    }

    /// Reads the entry of a record under [`keys::KV`].
    pub(crate) fn of(mvcc: &Mvcc, record: &Record) -> Self {
        let mut entry = Self {
            key: Bytes::copy_from_slice(&record.key[keys::KV.len()..]),
            value: record.value.clone(),
            create_index: record.create_revision,
            modify_index: record.mod_revision,
            ..Self::default()
        };
        let stored = mvcc.get(&keys::join(keys::ATTRIBUTES, &entry.key));
        if let Some(attributes) = stored.and_then(|record| Attributes::decode(record))
            && attributes.create_index == entry.create_index
        {
            entry.flags = attributes.flags;
            entry.lock_index = attributes.lock_index;
            entry.session = attributes.session;
        }
        entry
    }

    /// Appends the writes that store `entry` under `key`, or delete the key.
    pub(super) fn write(
        mvcc: &Mvcc,
        key: &[u8],
        entry: Option<Self>,
        writes: &mut Vec<(Bytes, Option<Bytes>)>,
    ) {
        let value_key = keys::join(keys::KV, key);
        let mut attributes = None;
        let stored = mvcc.get(&value_key).map(|record| record.create_revision);
        // A key that the transaction deletes and sets again gets a new create index.
        if stored.is_some() && stored != entry.as_ref().map(|entry| entry.create_index) {
            writes.push((value_key.clone(), None));
        }
        if let Some(Self { value, flags, lock_index, session, create_index, .. }) = entry {
            writes.push((value_key, Some(value)));
            if flags != 0 || lock_index != 0 {
                attributes =
                    Some(to_json(&Attributes { create_index, flags, lock_index, session }));
            }
        }
        let attributes_key = keys::join(keys::ATTRIBUTES, key);
        if attributes.as_ref() != mvcc.get(&attributes_key).map(|record| &record.value) {
            writes.push((attributes_key, attributes));
        }
    }

    fn without_value(self) -> Self {
        Self { value: Bytes::new(), ..self }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum KvVerb {
    Set,
    Cas,
    Lock,
    Unlock,
    Get,
    GetOrEmpty,
    GetTree,
    CheckIndex,
    CheckSession,
    CheckNotExists,
    Delete,
    DeleteTree,
    DeleteCas,
}

const VERB_NAMES: [(KvVerb, &str); 13] = [
    (KvVerb::Set, "set"),
    (KvVerb::Cas, "cas"),
    (KvVerb::Lock, "lock"),
    (KvVerb::Unlock, "unlock"),
    (KvVerb::Get, "get"),
    (KvVerb::GetOrEmpty, "get-or-empty"),
    (KvVerb::GetTree, "get-tree"),
    (KvVerb::CheckIndex, "check-index"),
    (KvVerb::CheckSession, "check-session"),
    (KvVerb::CheckNotExists, "check-not-exists"),
    (KvVerb::Delete, "delete"),
    (KvVerb::DeleteTree, "delete-tree"),
    (KvVerb::DeleteCas, "delete-cas"),
];

impl KvVerb {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        VERB_NAMES.iter().find(|(_, listed)| *listed == name).map(|(verb, _)| *verb)
    }

    pub(crate) fn name(self) -> &'static str {
        VERB_NAMES.iter().find(|(verb, _)| *verb == self).map_or("", |(_, name)| name)
    }

    pub(crate) const fn writes_value(self) -> bool {
        matches!(self, Self::Set | Self::Cas | Self::Lock | Self::Unlock)
    }

    pub(crate) const fn is_read(self) -> bool {
        !self.writes_value() && !matches!(self, Self::Delete | Self::DeleteTree | Self::DeleteCas)
    }
}

/// An operation of a transaction. Each verb ignores the fields that it does not need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KvOp {
    pub(crate) verb: KvVerb,
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) flags: u64,
    pub(crate) index: Revision,
    pub(crate) session: String,
}

impl KvOp {
    pub(crate) const fn new(verb: KvVerb, key: Bytes) -> Self {
        Self {
            verb,
            key,
            value: Bytes::new(),
            flags: 0,
            index: Revision(0),
            session: String::new(),
        }
    }
}

impl Draft<'_> {
    /// As in Consul, the operations after a failed one still run, so that all errors are reported.
    pub(super) fn run_txn(&mut self, ops: Vec<KvOp>) -> Result<Vec<KvEntry>, ConsulError> {
        for op in &ops {
            self.authorize_op(op)?;
        }
        let mut results = Vec::new();
        let mut errors = Vec::new();
        for (index, op) in ops.into_iter().enumerate() {
            if op.verb == KvVerb::GetTree {
                let keys = self.keys_below(&op.key);
                if results.len() + keys.len() > MAX_RESULTS {
                    return Err(ConsulError::TooManyResults(MAX_RESULTS));
                }
                results.extend(keys.iter().filter_map(|key| self.entry(key)));
                continue;
            }
            match self.run_op(op) {
                Ok(Some(entry)) => results.push(entry),
                Ok(None) => {}
                Err(error) => errors.push((index, error)),
            }
        }
        if errors.is_empty() { Ok(results) } else { Err(ConsulError::RolledBack(errors)) }
    }

    fn authorize_op(&self, KvOp { verb, key, .. }: &KvOp) -> Result<(), Denied> {
        let access = if verb.is_read() { Access::Read } else { Access::Write };
        self.authorize(access, || match verb {
            KvVerb::GetTree | KvVerb::DeleteTree => KeyRange::prefix(keys::join(keys::KV, key)),
            _ => KeyRange::One(keys::join(keys::KV, key)),
        })
    }

    fn run_op(&mut self, op: KvOp) -> Result<Option<KvEntry>, KvError> {
        if op.verb == KvVerb::DeleteTree {
            let keys = self.keys_below(&op.key);
            self.entries.extend(keys.into_iter().map(|key| (key, None)));
            return Ok(None);
        }
        if op.key.is_empty() {
            return Err(KvError::MissingKey);
        }
        let current = self.entry(&op.key);
        if op.verb.is_read() {
            return read(op, current);
        }
        let index = current.as_ref().map_or(Revision(0), |entry| entry.modify_index);
        match op.verb {
            KvVerb::Cas if op.index != index => Err(KvError::StaleSet(op.key)),
            KvVerb::DeleteCas if current.is_some() && op.index != index => {
                Err(KvError::StaleDelete(op.key))
            }
            KvVerb::Delete | KvVerb::DeleteCas => {
                self.entries.insert(op.key, None);
                Ok(None)
            }
            _ => self.write(op, current.as_ref()).map(|entry| Some(entry.without_value())),
        }
    }

    fn write(&mut self, op: KvOp, current: Option<&KvEntry>) -> Result<KvEntry, KvError> {
        let KvOp { verb, key, value, flags, session, .. } = op;
        let created = || KvEntry { create_index: self.revision, ..KvEntry::default() };
        let mut entry = KvEntry { key, value, flags, ..current.cloned().unwrap_or_else(created) };
        let is_holder = entry.session.as_ref() == Some(&session);
        match verb {
            KvVerb::Lock | KvVerb::Unlock if session.is_empty() => {
                return Err(KvError::MissingSession);
            }
            KvVerb::Lock if !is_holder => {
                self.check_lock(&entry, &session)?;
                entry.session = Some(session);
                entry.lock_index += 1;
            }
            KvVerb::Unlock if is_holder => entry.session = None,
            KvVerb::Unlock => return Err(KvError::NotHolder(entry.key)),
            _ => {}
        }
        // Writing the same again changes no index.
        if current != Some(&entry) {
            entry.modify_index = self.revision;
            self.entries.insert(entry.key.clone(), Some(entry.clone()));
        }
        Ok(entry)
    }

    fn check_lock(&self, entry: &KvEntry, session: &str) -> Result<(), KvError> {
        let delay = self.deadline_ms(&Timer::LockDelay(entry.key.clone()));
        if delay.is_some_and(|until_ms| self.store.now_ms() < until_ms) {
            return Err(KvError::LockDelay(entry.key.clone()));
        }
        if self.catalog().session(session).is_none() {
            return Err(KvError::InvalidSession(session.to_owned()));
        }
        // The holder is missing only if another API has deleted its session's key.
        match entry.session.as_ref().and_then(|holder| self.catalog().session(holder)) {
            Some(_) => Err(KvError::LockHeld(entry.key.clone())),
            None => Ok(()),
        }
    }

    pub(super) fn entry(&self, key: &Bytes) -> Option<KvEntry> {
        self.entries.get(key).cloned().unwrap_or_else(|| KvEntry::get(&self.store.mvcc, key))
    }

    /// Returns the stored and the pending keys with this prefix.
    fn keys_below(&self, prefix: &Bytes) -> BTreeSet<Bytes> {
        let range = KeyRange::prefix(keys::join(keys::KV, prefix));
        let stored = self.store.mvcc.scan(&range, None);
        let stored = stored.map(|record| Bytes::copy_from_slice(&record.key[keys::KV.len()..]));
        let pending = self.entries.range::<Bytes, _>((Bound::Included(prefix), Bound::Unbounded));
        let pending = pending.map(|(key, _)| key.clone()).take_while(|key| key.starts_with(prefix));
        stored.chain(pending).collect()
    }
}

/// Runs an operation that reads or checks one key.
fn read(op: KvOp, current: Option<KvEntry>) -> Result<Option<KvEntry>, KvError> {
    let KvOp { verb, key, index, session, .. } = op;
    let Some(entry) = current else {
        return match verb {
            KvVerb::CheckNotExists => Ok(None),
            KvVerb::GetOrEmpty => Ok(Some(KvEntry { key, ..KvEntry::default() })),
            KvVerb::CheckIndex => Err(KvError::AbsentInCheck { key, subject: "index" }),
            KvVerb::CheckSession => Err(KvError::AbsentInCheck { key, subject: "session" }),
            _ => Err(KvError::Absent(key)),
        };
    };
    let holder = entry.session.as_deref().unwrap_or_default();
    match verb {
        KvVerb::CheckNotExists => Err(KvError::Exists(key)),
        KvVerb::CheckIndex if entry.modify_index != index => {
            Err(KvError::OtherIndex { key, found: entry.modify_index, expected: index })
        }
        KvVerb::CheckSession if holder != session => {
            Err(KvError::OtherSession { key, found: holder.to_owned(), expected: session })
        }
        KvVerb::CheckIndex | KvVerb::CheckSession => Ok(Some(entry.without_value())),
        _ => Ok(Some(entry)),
    }
}
