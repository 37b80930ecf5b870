//! Checks and rebuilds large collections whose records come from a backup or from a damaged store.
//!
//! The functions take the stored key of a header. Their store must not hide expired records.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use replication::command::{Change, Record};

use super::stream::{self, Counters, Direction, GroupOffset, Stream, StreamEntry};
use super::{Dictionary, End, Entry, List, Pair, ScanStep, SortedSet, Type, corrupt};
use super::{element_map, list, sorted_set};
use crate::access::{Access, Context};
use crate::database::{database_of, database_prefix};
use crate::error::Result;
use crate::keyspace::{Keyspace, Store};
use crate::resources::Resources;

/// The number of elements that a check reads at a time.
const PAGE_ELEMENTS: usize = 1024;
/// More than the size in a reply of all entries that a stream can keep in its first block.
const FIRST_ENTRIES_BYTES: usize = 256 << 10;

/// Runs `work` with the database and the name of the stored key `key`.
fn with_key<T>(
    store: &mut dyn Store,
    resources: &Resources,
    key: &Bytes,
    work: impl FnOnce(Keyspace<'_>, &Bytes) -> Result<T>,
) -> Result<T> {
    let full_name = key.get(1..).ok_or_else(corrupt)?;
    let database = database_of(full_name).ok_or_else(corrupt)?;
    let name = key.slice(1 + database_prefix(database).len()..);
    let context = Context { database, access: Access::new(true, true, &[]), ..Context::default() };
    work(Keyspace::new(store, resources, Arc::new(context)), &name)
}

/// Returns the type that the header `record` names.
fn type_of_header(record: &Record) -> Result<Type> {
    record.content_type.as_deref().and_then(Type::of_header).ok_or_else(corrupt)
}

/// Offline maintenance of collections.
pub struct CollectionRepair(Resources);

impl CollectionRepair {
    /// No operation has a time limit or a random result, so `clock` only has to be valid.
    #[must_use]
    pub fn new(clock: impl Fn() -> std::time::Instant + Send + Sync + 'static) -> Self {
        Self(Resources::new(Arc::new(clock), 0))
    }

    /// Reads the whole collection at `key`. Fails unless its records are what its header describes.
    pub fn check(&self, store: &mut dyn Store, key: &Bytes) -> Result<()> {
        with_key(store, &self.0, key, |mut keyspace, name| {
            let keyspace = &mut keyspace;
            match type_of_header(&keyspace.get(name)?.ok_or_else(corrupt)?)? {
                Type::Hash => check_dictionary(&Dictionary::open_hash(keyspace, name)?, keyspace),
                Type::Set => check_dictionary(&Dictionary::open_set(keyspace, name)?, keyspace),
                Type::List => check_list(&List::open(keyspace, name)?, keyspace),
                Type::SortedSet => {
                    check_sorted_set(&mut SortedSet::open(keyspace, name)?, keyspace)
                }
                Type::Stream => Stream::open(keyspace, name)?.ok_or_else(corrupt)?.check(keyspace),
                Type::String => Err(corrupt()),
            }
        })
    }

    /// Reads what the header of a damaged collection still tells, before the caller deletes it.
    pub fn describe(&self, store: &mut dyn Store, key: &Bytes) -> Result<DamagedCollection> {
        with_key(store, &self.0, key, |mut keyspace, name| {
            let header = keyspace.get(name)?.ok_or_else(corrupt)?;
            let collection_type = type_of_header(&header)?;
            let mut stream = DamagedStream::default();
            if collection_type == Type::Stream {
                stream = DamagedStream::read(&mut keyspace, name)?;
            }
            let expires_at_ms = header.expires_at_ms;
            Ok(DamagedCollection { key: key.clone(), collection_type, expires_at_ms, stream })
        })
    }

    /// Returns the changes that add remaining elements of `damaged` to a new collection at its key.
    ///
    /// `records` are its next subkeys and values, in order, and those that are not elements are ignored.
    /// A list gets the order of the serial numbers, which is its own unless elements were inserted in its
    /// middle. The groups of a stream start again at its first entry, so that no pending entry is lost.
    pub fn rebuild(
        &self,
        store: &mut dyn Store,
        damaged: &DamagedCollection,
        records: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<Change>> {
        with_key(store, &self.0, &damaged.key, |mut keyspace, name| {
            add_elements(&mut keyspace, name, damaged, records)?;
            if let Some(record) = keyspace.get(name)? {
                keyspace.put(name, Record { expires_at_ms: damaged.expires_at_ms, ..record })?;
            }
            Ok(keyspace.into_changes())
        })
    }
}

/// The properties of a collection that its rebuild keeps.
pub struct DamagedCollection {
    key: Bytes,
    collection_type: Type,
    expires_at_ms: Option<u64>,
    /// Empty for the other types.
    stream: DamagedStream,
}

#[derive(Default)]
struct DamagedStream {
    counters: Counters,
    /// They include the entries that have no record of their own.
    first_entries: Vec<StreamEntry>,
    group_names: Vec<Bytes>,
}

impl DamagedStream {
    fn read(keyspace: &mut Keyspace<'_>, name: &Bytes) -> Result<Self> {
        let mut stream = Stream::open(keyspace, name)?.ok_or_else(corrupt)?;
        stream.entries.accept_stale_tree(keyspace);
        let mut first_entries = Vec::new();
        let mut bytes = 0;
        while first_entries.len() < stream.entries.len() && bytes < FIRST_ENTRIES_BYTES {
            let position = first_entries.len()..first_entries.len() + 1;
            let read = stream.entries.read(keyspace, position, Direction::OldestFirst, 0);
            let Some(entry) = read.ok().and_then(|mut entries| entries.pop()) else { break };
            bytes += entry.reply_bytes();
            first_entries.push(entry);
        }
        let group_names = stream.group_names(keyspace).unwrap_or_default();
        Ok(Self { counters: stream.counters, first_entries, group_names })
    }

    fn add_entries(
        &self,
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        records: Vec<(Bytes, Bytes)>,
    ) -> Result<()> {
        let mut entries = Vec::new();
        let mut stream = match Stream::open(keyspace, name)? {
            Some(stream) => stream,
            None => {
                entries.clone_from(&self.first_entries);
                self.create(keyspace, name)?
            }
        };
        for (subkey, stored) in records {
            if subkey.first() == Some(&stream::ENTRY_TAG) {
                entries.push(StreamEntry::decode(&stored)?);
            }
        }
        let mut last_id = stream.entries.last_id(keyspace)?;
        for StreamEntry { id, fields } in entries {
            if Some(id) > last_id {
                stream.add(keyspace, id, &fields)?;
                last_id = Some(id);
            }
        }
        stream.counters = Counters {
            last_id: last_id.unwrap_or_default().max(self.counters.last_id),
            max_deleted_id: self.counters.max_deleted_id,
            entries_added: self.counters.entries_added.max(stream.entries.len() as u64),
        };
        stream.save(keyspace)
    }

    fn create(&self, keyspace: &mut Keyspace<'_>, name: &Bytes) -> Result<Stream> {
        let mut stream = Stream::create(keyspace, name)?;
        for group in &self.group_names {
            stream.create_group(keyspace, group, GroupOffset::default())?;
        }
        Ok(stream)
    }
}

fn ensure(condition: bool) -> Result<()> {
    if condition { Ok(()) } else { Err(corrupt()) }
}

/// Returns the number of elements in all steps of a scan.
fn count_scanned(mut scan: impl FnMut(u64) -> Result<ScanStep>) -> Result<usize> {
    let mut count = 0;
    let mut cursor = 0;
    loop {
        let step = scan(cursor)?;
        count += step.pairs.len();
        cursor = step.next_cursor;
        if cursor == 0 {
            return Ok(count);
        }
    }
}

/// Calls `read` for consecutive ranges that cover `len` indexes. It returns the number that it has read.
fn check_pages(len: usize, mut read: impl FnMut(Range<usize>) -> Result<usize>) -> Result<()> {
    for start in (0..len).step_by(PAGE_ELEMENTS) {
        let page = start..len.min(start.saturating_add(PAGE_ELEMENTS));
        if let Ok(count) = read(page.clone()) {
            ensure(count == page.len())?;
            continue;
        }
        // The elements may only be too large for one reply.
        for index in page {
            ensure(read(index..index + 1)? == 1)?;
        }
    }
    Ok(())
}

fn check_dictionary(dictionary: &Dictionary, keyspace: &mut Keyspace<'_>) -> Result<()> {
    let count = count_scanned(|cursor| dictionary.scan(keyspace, cursor, PAGE_ELEMENTS))?;
    ensure(count > 0 && count == dictionary.len())
}

fn check_list(list: &List, keyspace: &mut Keyspace<'_>) -> Result<()> {
    ensure(!list.is_empty())?;
    check_pages(list.len(), |indexes| Ok(list.range(keyspace, indexes)?.len()))
}

fn check_sorted_set(set: &mut SortedSet, keyspace: &mut Keyspace<'_>) -> Result<()> {
    let count = count_scanned(|cursor| set.scan(keyspace, cursor, PAGE_ELEMENTS))?;
    ensure(count > 0 && count == set.len())?;
    check_pages(count, |ranks| {
        let entries = set.range(keyspace, ranks)?;
        ensure(entries.is_sorted_by(|left, right| left.compare(right).is_lt()))?;
        for entry in &entries {
            ensure(set.score(keyspace, &entry.member)? == Some(entry.score))?;
        }
        Ok(entries.len())
    })
}

fn add_elements(
    keyspace: &mut Keyspace<'_>,
    name: &Bytes,
    damaged: &DamagedCollection,
    records: Vec<(Bytes, Bytes)>,
) -> Result<()> {
    match damaged.collection_type {
        Type::Hash => add_fields(Dictionary::open_hash(keyspace, name)?, keyspace, records),
        Type::Set => add_fields(Dictionary::open_set(keyspace, name)?, keyspace, records),
        Type::List => {
            let mut list = List::open(keyspace, name)?;
            for (subkey, element) in records {
                if subkey.first() == Some(&list::TAG) {
                    list.push(keyspace, End::Right, element)?;
                }
            }
            list.save(keyspace)
        }
        Type::SortedSet => {
            let mut set = SortedSet::open(keyspace, name)?;
            for Pair { field: member, value } in pairs(records)? {
                let score = sorted_set::decode_score(&value)?;
                set.set(keyspace, Entry { member, score }, None)?;
            }
            set.save(keyspace)
        }
        Type::Stream => damaged.stream.add_entries(keyspace, name, records),
        Type::String => Err(corrupt()),
    }
}

fn add_fields(
    mut dictionary: Dictionary,
    keyspace: &mut Keyspace<'_>,
    records: Vec<(Bytes, Bytes)>,
) -> Result<()> {
    for Pair { field, value } in pairs(records)? {
        dictionary.set(keyspace, &field, value)?;
    }
    dictionary.save(keyspace)
}

/// Decodes those of `records` that belong to a map.
fn pairs(mut records: Vec<(Bytes, Bytes)>) -> Result<Vec<Pair>> {
    records.retain(|(subkey, _)| subkey.first() == Some(&element_map::TAG));
    records.into_iter().map(|(subkey, stored)| Pair::decode(&subkey, stored)).collect()
}
