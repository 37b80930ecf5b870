//! Lists.
//!
//! Each element of a large list is a record under the tag `l` and a serial number. A [`Tree`] has the
//! order, as *runs* of consecutive serial numbers. Pushes at the left take falling numbers and all other
//! insertions rising ones, so a queue is one or two runs in the header, whatever its length. A change
//! in the middle splits a run, and moves no element.

use std::collections::VecDeque;
use std::ops::ControlFlow::Continue;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::tree::{Item, Root, Tree};
use super::{CollectedBytes, ElementStore, KeyRecord, Stored, Type, corrupt};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;

pub(super) const TAG: u8 = b'l';
const RUN_TREE: u32 = 0;
/// Leaves 2^55 serial numbers for pushes at the left.
const FIRST_SERIAL: u64 = 1 << 55;
/// A range scan costs about as much as this many point reads.
const MIN_SCANNED_ELEMENTS: usize = 16;
/// A removal deletes this many elements of a run, and leaves the others to the sweep. It thus frees more
/// bytes than it adds, as a full store demands.
const MAX_DELETED_ELEMENTS: usize = 64;
/// A search reads ranges of growing length, because most searches end near their start.
const FIRST_SEARCH_LEN: usize = 8;
const MAX_SEARCH_LEN: usize = 4096;

/// One end of a list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

/// The part of a header that describes a list.
#[derive(Serialize, Deserialize)]
struct Index {
    /// The serial numbers that were ever used.
    serials: Range<u64>,
    runs: Root,
}

/// An open list.
pub(crate) struct List {
    key: KeyRecord,
    form: Form,
    is_changed: bool,
}

enum Form {
    Compact(VecDeque<Bytes>),
    Large(LargeList),
}

impl List {
    pub(crate) fn open(keyspace: &mut Keyspace<'_>, name: &Bytes) -> Result<Self> {
        let (key, stored) = KeyRecord::open(keyspace, name, Type::List)?;
        let form = match stored {
            Stored::Compact(items) => Form::Compact(items.into()),
            Stored::Large(elements, Index { serials, runs }) => {
                let runs = Tree::open(elements, RUN_TREE, &runs)?;
                Form::Large(LargeList { elements, serials, runs })
            }
        };
        Ok(Self { key, form, is_changed: false })
    }

    /// Replaces a key of any type with a list that has no TTL.
    pub(crate) fn store(
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        items: Vec<Bytes>,
    ) -> Result<()> {
        let key = KeyRecord::replace(keyspace, name, Type::List)?;
        Self { key, form: Form::Compact(items.into()), is_changed: true }.save(keyspace)
    }

    pub(crate) fn len(&self) -> usize {
        match &self.form {
            Form::Compact(items) => items.len(),
            Form::Large(list) => list.runs.len(),
        }
    }

    /// Returns the length that the index of a header states.
    pub(crate) fn len_of_index(index: &[u8]) -> Result<usize> {
        let Index { runs, .. } = postcard::from_bytes(index).map_err(|_| corrupt())?;
        Ok(Tree::open(ElementStore::default(), RUN_TREE, &runs)?.len())
    }

    pub(crate) fn is_element_subkey(subkey: &[u8]) -> bool {
        subkey.first() == Some(&TAG)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn range(
        &self,
        keyspace: &mut Keyspace<'_>,
        indexes: Range<usize>,
    ) -> Result<Vec<Bytes>> {
        let mut found = Vec::new();
        let mut collected = CollectedBytes::within_budget(keyspace);
        self.visit(keyspace, indexes, |element| {
            collected.add(element.len())?;
            found.push(element);
            Ok(())
        })?;
        Ok(found)
    }

    /// Like [`Self::range`], but ends with the element with which the result exceeds `max_bytes`.
    pub(crate) fn range_within(
        &self,
        keyspace: &mut Keyspace<'_>,
        indexes: Range<usize>,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>> {
        let mut found = Vec::new();
        let mut bytes = 0;
        let visited = self.visit(keyspace, indexes, |element| {
            bytes += element.len();
            found.push(element);
            if bytes > max_bytes { Err(Error::too_large("the range", max_bytes)) } else { Ok(()) }
        });
        if bytes <= max_bytes {
            visited?;
        }
        Ok(found)
    }

    /// Estimates the size of all elements from that of the first `samples`.
    pub(crate) fn estimate_bytes(
        &self,
        keyspace: &mut Keyspace<'_>,
        samples: usize,
    ) -> Result<usize> {
        let sampled = self.at_end(End::Left, samples);
        let mut sampled_bytes = 0;
        self.visit(keyspace, sampled.clone(), |element| {
            sampled_bytes += element.len();
            Ok(())
        })?;
        Ok(sampled_bytes.saturating_mul(self.len()) / sampled.len().max(1))
    }

    fn visit(
        &self,
        keyspace: &mut Keyspace<'_>,
        indexes: Range<usize>,
        visitor: impl FnMut(Bytes) -> Result<()>,
    ) -> Result<()> {
        match &self.form {
            Form::Compact(items) => items.range(indexes).cloned().try_for_each(visitor),
            Form::Large(list) => list.visit(keyspace, indexes, visitor),
        }
    }

    /// Returns the indexes of the first `limit` occurrences of `element` among the first `max_len`
    /// elements, both counted from the end `from`.
    pub(crate) fn find(
        &self,
        keyspace: &mut Keyspace<'_>,
        element: &Bytes,
        from: End,
        max_len: usize,
        limit: usize,
    ) -> Result<Vec<usize>> {
        let mut unsearched = self.at_end(from, max_len);
        let mut search_len = FIRST_SEARCH_LEN;
        let mut found = Vec::new();
        let mut collected = CollectedBytes::within_budget(keyspace);
        while found.len() < limit && !unsearched.is_empty() {
            let searched = take_from_end(&mut unsearched, from, search_len);
            search_len = MAX_SEARCH_LEN.min(2 * search_len);
            let old_len = found.len();
            let mut index = searched.start;
            self.visit(keyspace, searched, |candidate| {
                if candidate == element {
                    collected.add(0)?;
                    found.push(index);
                }
                index += 1;
                Ok(())
            })?;
            if from == End::Right {
                found[old_len..].reverse();
            }
        }
        found.truncate(limit);
        Ok(found)
    }

    /// Returns the indexes of up to `count` elements at one end.
    fn at_end(&self, end: End, count: usize) -> Range<usize> {
        take_from_end(&mut (0..self.len()), end, count)
    }

    pub(crate) fn push(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        end: End,
        element: Bytes,
    ) -> Result<()> {
        let index = if end == End::Left { 0 } else { self.len() };
        self.insert(keyspace, index, element)
    }

    /// Removes up to `count` elements, and returns them from the outermost inwards.
    pub(crate) fn pop(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        end: End,
        count: usize,
    ) -> Result<Vec<Bytes>> {
        let indexes = self.at_end(end, count);
        let mut popped = self.range(keyspace, indexes.clone())?;
        self.remove_range(keyspace, indexes)?;
        if end == End::Right {
            popped.reverse();
        }
        Ok(popped)
    }

    pub(crate) fn insert(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        index: usize,
        element: Bytes,
    ) -> Result<()> {
        keyspace.check_element_size(&element)?;
        self.is_changed = true;
        match &mut self.form {
            Form::Compact(items) => items.insert(index, element),
            Form::Large(list) => list.insert(keyspace, index, element)?,
        }
        Ok(())
    }

    pub(crate) fn set(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        index: usize,
        element: Bytes,
    ) -> Result<()> {
        keyspace.check_element_size(&element)?;
        self.is_changed = true;
        match &mut self.form {
            Form::Compact(items) => items[index] = element,
            Form::Large(list) => {
                let serials = list.serials_at(keyspace, index..index + 1)?;
                let serial = serials.first().ok_or_else(corrupt)?.start;
                list.elements.put(keyspace, &subkey(serial), element)?;
            }
        }
        Ok(())
    }

    pub(crate) fn remove_range(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        indexes: Range<usize>,
    ) -> Result<()> {
        if indexes.is_empty() {
            return Ok(());
        }
        self.is_changed = true;
        match &mut self.form {
            Form::Compact(items) => drop(items.drain(indexes)),
            Form::Large(list) => list.remove_range(keyspace, indexes)?,
        }
        Ok(())
    }

    /// Removes the elements at distinct indexes.
    pub(crate) fn remove_each(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        mut indexes: Vec<usize>,
    ) -> Result<()> {
        self.is_changed |= !indexes.is_empty();
        indexes.sort_unstable();
        match &mut self.form {
            Form::Compact(items) => {
                let mut index = 0;
                items.retain(|_| {
                    index += 1;
                    indexes.binary_search(&(index - 1)).is_err()
                });
            }
            Form::Large(list) => {
                // From the right, so that no removal changes the indexes of the remaining ones.
                for adjacent in indexes.chunk_by(|left, right| left + 1 == *right).rev() {
                    list.remove_range(keyspace, adjacent[0]..adjacent[0] + adjacent.len())?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn save(self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        if !self.is_changed {
            return Ok(());
        }
        if self.is_empty() {
            return self.key.delete(keyspace);
        }
        let LargeList { mut elements, serials, runs } = match self.form {
            Form::Large(list) => list,
            Form::Compact(mut items) => {
                let content_bytes = items.iter().map(Bytes::len).sum();
                if self.key.stays_compact(keyspace, items.len(), content_bytes) {
                    return self.key.put_compact(keyspace, items.make_contiguous());
                }
                LargeList::from_items(keyspace, items)?
            }
        };
        let runs = runs.save(keyspace, &mut elements)?;
        self.key.put_header(keyspace, &elements, &Index { serials, runs })
    }
}

/// Removes up to `count` indexes from one end of `indexes`, and returns them.
fn take_from_end(indexes: &mut Range<usize>, end: End, count: usize) -> Range<usize> {
    let count = count.min(indexes.len());
    match end {
        End::Left => {
            indexes.start += count;
            indexes.start - count..indexes.start
        }
        End::Right => {
            indexes.end -= count;
            indexes.end..indexes.end + count
        }
    }
}

fn subkey(serial: u64) -> [u8; 1 + size_of::<u64>()] {
    let mut subkey = [TAG; _];
    subkey[1..].copy_from_slice(&serial.to_be_bytes());
    subkey
}

fn run(first_serial: u64, len: usize) -> Item {
    Item { number: first_serial, weight: len, ..Item::default() }
}

/// Makes a run start at `position`, and returns its index. That is after the last run at the end.
fn split_runs(runs: &mut Vec<Item>, mut position: usize) -> usize {
    for index in 0..runs.len() {
        if position == 0 {
            return index;
        }
        let Item { number: first_serial, weight: len, .. } = runs[index];
        if position < len {
            runs[index].weight = position;
            runs.insert(index + 1, run(first_serial + position as u64, len - position));
            return index + 1;
        }
        position -= len;
    }
    runs.len()
}

/// A list with one record per element.
struct LargeList {
    elements: ElementStore,
    serials: Range<u64>,
    runs: Tree,
}

impl LargeList {
    fn from_items(keyspace: &mut Keyspace<'_>, items: VecDeque<Bytes>) -> Result<Self> {
        let serials = FIRST_SERIAL..FIRST_SERIAL + items.len() as u64;
        let runs = Tree::from_items(RUN_TREE, vec![run(FIRST_SERIAL, items.len())]);
        let mut elements = ElementStore::default();
        for (serial, element) in serials.clone().zip(items) {
            elements.put(keyspace, &subkey(serial), element)?;
        }
        Ok(Self { elements, serials, runs })
    }

    /// Returns the serial numbers of the elements at `indexes`, in the order of the list.
    fn serials_at(
        &self,
        keyspace: &mut Keyspace<'_>,
        indexes: Range<usize>,
    ) -> Result<Vec<Range<u64>>> {
        let (runs, mut start) = self.runs.items(keyspace, indexes.clone())?;
        let mut serials = Vec::with_capacity(runs.len());
        for run in runs {
            let first_offset = indexes.start.saturating_sub(start);
            let end_offset = run.weight.min(indexes.end - start);
            serials.push(run.number + first_offset as u64..run.number + end_offset as u64);
            start += run.weight;
        }
        Ok(serials)
    }

    fn visit(
        &self,
        keyspace: &mut Keyspace<'_>,
        indexes: Range<usize>,
        mut visitor: impl FnMut(Bytes) -> Result<()>,
    ) -> Result<()> {
        for mut serials in self.serials_at(keyspace, indexes)? {
            let len = (serials.end - serials.start) as usize;
            if len >= MIN_SCANNED_ELEMENTS {
                // The scan leaves out the last element, or it would look for a further record among the
                // tombstones of all elements that were popped at this end.
                self.elements.scan(
                    keyspace,
                    &subkey(serials.start),
                    len - 1,
                    |found, element| {
                        if serials.next().is_none_or(|serial| subkey(serial) != *found) {
                            return Err(corrupt());
                        }
                        visitor(element).map(Continue)
                    },
                )?;
            }
            for serial in serials {
                visitor(self.elements.get(keyspace, &subkey(serial))?.ok_or_else(corrupt)?)?;
            }
        }
        Ok(())
    }

    fn insert(&mut self, keyspace: &mut Keyspace<'_>, index: usize, element: Bytes) -> Result<()> {
        let serial = if index == 0 {
            self.serials.start -= 1;
            self.serials.start
        } else {
            self.serials.end += 1;
            self.serials.end - 1
        };
        self.elements.put(keyspace, &subkey(serial), element)?;
        self.runs.edit_at(keyspace, index, |runs, position| {
            let next_index = split_runs(runs, position);
            let (before, after) = runs.split_at_mut(next_index);
            if let Some(previous) = before.last_mut()
                && previous.number + previous.weight as u64 == serial
            {
                previous.weight += 1;
            } else if let Some(next) = after.first_mut()
                && next.number == serial + 1
            {
                *next = run(serial, next.weight + 1);
            } else {
                runs.insert(next_index, run(serial, 1));
            }
        })
    }

    fn remove_range(&mut self, keyspace: &mut Keyspace<'_>, indexes: Range<usize>) -> Result<()> {
        for serials in self.serials_at(keyspace, indexes.clone())? {
            let deleted_end = serials.end.min(serials.start + MAX_DELETED_ELEMENTS as u64);
            for serial in serials.start..deleted_end {
                self.elements.delete(keyspace, &subkey(serial))?;
            }
            if deleted_end < serials.end {
                self.elements.discard(keyspace, &subkey(deleted_end), &subkey(serials.end))?;
            }
        }
        for index in [indexes.start, indexes.end] {
            if index > 0 && index < self.runs.len() {
                self.runs.edit_at(keyspace, index, |runs, position| {
                    split_runs(runs, position);
                })?;
            }
        }
        self.runs.remove_range(keyspace, indexes)
    }
}
