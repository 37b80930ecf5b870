//! Hashes and sets. A set is a hash whose values are empty.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use indexmap::IndexMap;

use super::compact::{self, paired};
use super::element_map::{self, ElementMap};
use super::key_record::MAX_COMPACT_ELEMENTS;
use super::{ElementStore, KeyRecord, Pair, ScanStep, Stored, Type, corrupt};
use crate::error::Result;
use crate::keyspace::Keyspace;

/// A dictionary moves to new records once it has had this many removals per remaining field, because
/// each scan steps over their tombstones. The other limits keep that write small and rare.
const REWRITE_REMOVALS_PER_FIELD: usize = 16;
const MIN_REWRITE_REMOVALS: usize = 1024;
const MAX_REWRITE_FIELDS: usize = 1024;
const MAX_REWRITE_BYTES: usize = 512 << 10;

/// An open hash or set.
pub(crate) struct Dictionary {
    key: KeyRecord,
    form: Form,
    is_changed: bool,
}

enum Form {
    /// The fields of a hash keep the order of their insertion, as in a small hash of Redis.
    Compact(IndexMap<Bytes, Bytes>),
    Large(ElementStore, ElementMap),
}

impl Dictionary {
    pub(crate) fn open_hash(keyspace: &mut Keyspace<'_>, name: &Bytes) -> Result<Self> {
        Self::open(keyspace, name, Type::Hash)
    }

    pub(crate) fn open_set(keyspace: &mut Keyspace<'_>, name: &Bytes) -> Result<Self> {
        Self::open(keyspace, name, Type::Set)
    }

    /// `collection_type` is that of a hash or a set.
    pub(crate) fn open(
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        collection_type: Type,
    ) -> Result<Self> {
        let (key, stored) = KeyRecord::open(keyspace, name, collection_type)?;
        let form = match stored {
            Stored::Large(elements, map) => Form::Large(elements, map),
            Stored::Compact(items) if collection_type == Type::Hash => {
                let mut fields = IndexMap::with_capacity(items.len() / 2);
                fields.extend(paired(items).ok_or_else(compact::malformed)?);
                Form::Compact(fields)
            }
            Stored::Compact(mut members) => {
                // A value from the REST API can have any order.
                members.sort_unstable();
                Form::Compact(members.into_iter().map(|member| (member, Bytes::new())).collect())
            }
        };
        Ok(Self { key, form, is_changed: false })
    }

    /// Replaces a key of any type with a set that has no TTL.
    pub(crate) fn store_set(
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        members: impl IntoIterator<Item = Bytes>,
    ) -> Result<()> {
        let pairs = members.into_iter().map(|field| Pair { field, value: Bytes::new() });
        Self::store(keyspace, name, Type::Set, pairs)
    }

    /// Replaces a key of any type with a hash or a set that has no TTL.
    pub(crate) fn store(
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        collection_type: Type,
        pairs: impl IntoIterator<Item = Pair>,
    ) -> Result<()> {
        let key = KeyRecord::replace(keyspace, name, collection_type)?;
        let fields = pairs.into_iter().map(|pair| (pair.field, pair.value)).collect();
        Self { key, form: Form::Compact(fields), is_changed: true }.save(keyspace)
    }

    pub(crate) fn len(&self) -> usize {
        match &self.form {
            Form::Compact(fields) => fields.len(),
            Form::Large(_, map) => map.len,
        }
    }

    /// Returns the length that the index of a header states.
    pub(crate) fn len_of_index(index: &[u8]) -> Result<usize> {
        let map: ElementMap = postcard::from_bytes(index).map_err(|_| corrupt())?;
        Ok(map.len)
    }

    /// Returns whether a subkey can be that of a field, or of a member of a sorted set.
    pub(crate) fn is_subkey(subkey: &[u8]) -> bool {
        subkey.first() == Some(&element_map::TAG) && subkey.len() <= element_map::MAX_SUBKEY_BYTES
    }

    /// Returns the size of all fields and values.
    pub(crate) fn content_bytes(&self) -> usize {
        match &self.form {
            Form::Compact(fields) => {
                fields.iter().map(|(field, value)| field.len() + value.len()).sum()
            }
            Form::Large(_, map) => map.bytes,
        }
    }

    pub(crate) fn get(&self, keyspace: &mut Keyspace<'_>, field: &[u8]) -> Result<Option<Bytes>> {
        match &self.form {
            Form::Compact(fields) => Ok(fields.get(field).cloned()),
            Form::Large(elements, _) => ElementMap::get(keyspace, elements, field),
        }
    }

    pub(crate) fn contains(&self, keyspace: &mut Keyspace<'_>, field: &[u8]) -> Result<bool> {
        Ok(self.get(keyspace, field)?.is_some())
    }

    /// Sets a field, and returns whether it is new. The same value again also counts as a change.
    pub(crate) fn set(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        field: &Bytes,
        value: Bytes,
    ) -> Result<bool> {
        let old_len = self.get(keyspace, field)?.map(|old| old.len());
        self.put(keyspace, Pair { field: field.clone(), value }, old_len)?;
        Ok(old_len.is_none())
    }

    /// Adds a field unless it exists, and returns whether it is new.
    pub(crate) fn add(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        field: &Bytes,
        value: Bytes,
    ) -> Result<bool> {
        let is_new = !self.contains(keyspace, field)?;
        if is_new {
            self.put(keyspace, Pair { field: field.clone(), value }, None)?;
        }
        Ok(is_new)
    }

    fn put(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        pair: Pair,
        old_len: Option<usize>,
    ) -> Result<()> {
        keyspace.check_element_size(&pair.field)?;
        keyspace.check_element_size(&pair.value)?;
        self.is_changed = true;
        match &mut self.form {
            Form::Compact(fields) => {
                fields.insert(pair.field, pair.value);
                Ok(())
            }
            Form::Large(elements, map) => map.put(keyspace, elements, pair, old_len),
        }
    }

    /// Removes fields, and returns the number that existed.
    pub(crate) fn remove(&mut self, keyspace: &mut Keyspace<'_>, names: &[Bytes]) -> Result<usize> {
        let old_len = self.len();
        match &mut self.form {
            Form::Compact(fields) => {
                let names = BTreeSet::from_iter(names);
                fields.retain(|field, _| !names.contains(field));
            }
            Form::Large(elements, map) => {
                for name in names {
                    if let Some(value) = ElementMap::get(keyspace, elements, name)? {
                        map.delete(keyspace, elements, name, value.len())?;
                    }
                }
            }
        }
        let removed = old_len - self.len();
        self.is_changed |= removed > 0;
        Ok(removed)
    }

    pub(crate) fn all(&self, keyspace: &mut Keyspace<'_>) -> Result<Vec<Pair>> {
        match &self.form {
            Form::Compact(fields) => Ok(fields
                .iter()
                .map(|(field, value)| Pair { field: field.clone(), value: value.clone() })
                .collect()),
            Form::Large(elements, _) => ElementMap::all(keyspace, elements),
        }
    }

    /// Returns about `count` fields from `cursor` on. A compact dictionary needs only one step.
    pub(crate) fn scan(
        &self,
        keyspace: &mut Keyspace<'_>,
        cursor: u64,
        count: usize,
    ) -> Result<ScanStep> {
        match &self.form {
            Form::Compact(_) => Ok(ScanStep { pairs: self.all(keyspace)?, next_cursor: 0 }),
            Form::Large(elements, map) => map.scan(keyspace, elements, cursor, count),
        }
    }

    /// Visits up to `limit` fields in the order of their subkeys, from `start` on. A field of a compact
    /// dictionary has the subkey that a conversion would give it.
    pub(crate) fn visit_by_subkey(
        &self,
        keyspace: &mut Keyspace<'_>,
        start: Option<&[u8]>,
        limit: usize,
        mut visitor: impl FnMut(&[u8], Pair) -> ControlFlow<()>,
    ) -> Result<()> {
        let start = start.unwrap_or(&[element_map::TAG]);
        if let Form::Large(elements, _) = &self.form {
            return elements.scan(keyspace, start, limit, |subkey, stored| {
                Ok(visitor(&subkey, Pair::decode(&subkey, stored)?))
            });
        }
        let mut by_subkey = BTreeMap::new();
        for pair in self.all(keyspace)? {
            by_subkey.insert(element_map::subkey(&pair.field), pair);
        }
        for (subkey, pair) in by_subkey.split_off(start).into_iter().take(limit) {
            if visitor(&subkey, pair).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Returns up to `count` distinct random fields.
    pub(crate) fn sample(&self, keyspace: &mut Keyspace<'_>, count: usize) -> Result<Vec<Pair>> {
        match &self.form {
            _ if count == 0 => Ok(Vec::new()),
            Form::Large(elements, _) if self.is_much_larger_than(count) => {
                ElementMap::sample(keyspace, elements, count)
            }
            _ => {
                let all = self.all(keyspace)?;
                Ok(keyspace.resources.choose_distinct(all, count))
            }
        }
    }

    /// Returns `count` random fields, among which a field may appear several times.
    pub(crate) fn sample_with_repeats(
        &self,
        keyspace: &mut Keyspace<'_>,
        count: usize,
    ) -> Result<Vec<Pair>> {
        if self.is_much_larger_than(count) {
            return self.sample(keyspace, count);
        }
        let all = self.all(keyspace)?;
        Ok(keyspace.resources.choose_with_repeats(&all, count))
    }

    /// Returns whether a sample of `count` fields is worth more than reading all of them.
    fn is_much_larger_than(&self, count: usize) -> bool {
        self.len() > MAX_COMPACT_ELEMENTS && self.len() / 4 >= count
    }

    pub(crate) fn save(mut self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        if !self.is_changed {
            return Ok(());
        }
        if self.len() == 0 {
            return self.key.delete(keyspace);
        }
        if self.needs_rewrite() && !keyspace.store.is_full() {
            let pairs = self.all(keyspace)?;
            self.form =
                Form::Compact(pairs.into_iter().map(|pair| (pair.field, pair.value)).collect());
        }
        let stays_compact = self.key.stays_compact(keyspace, self.len(), self.content_bytes());
        match self.form {
            Form::Large(elements, map) => self.key.put_header(keyspace, &elements, &map),
            Form::Compact(fields) if stays_compact => {
                let items = compact_items(fields, self.key.collection_type());
                self.key.put_compact(keyspace, &items)
            }
            Form::Compact(fields) => {
                let mut elements = ElementStore::default();
                let mut map = ElementMap::default();
                for (field, value) in fields {
                    map.put(keyspace, &mut elements, Pair { field, value }, None)?;
                }
                self.key.put_header(keyspace, &elements, &map)
            }
        }
    }

    fn needs_rewrite(&self) -> bool {
        let Form::Large(_, map) = &self.form else { return false };
        let is_small = map.len <= MAX_REWRITE_FIELDS && map.bytes <= MAX_REWRITE_BYTES;
        is_small && map.removals >= MIN_REWRITE_REMOVALS.max(map.len * REWRITE_REMOVALS_PER_FIELD)
    }
}

/// Returns the fields and values of a hash in turn, or the members of a set in the order of their bytes.
fn compact_items(fields: IndexMap<Bytes, Bytes>, collection_type: Type) -> Vec<Bytes> {
    if collection_type == Type::Hash {
        return fields.into_iter().flat_map(|(field, value)| [field, value]).collect();
    }
    let mut members: Vec<Bytes> = fields.into_keys().collect();
    members.sort();
    members
}
