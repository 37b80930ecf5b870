//! A page of a [tree](super::tree), which is searched and edited in its stored form.
//!
//! The stored form is postcard's encoding of the height and of the sequence of items. A command changes
//! one or two of the dozens of items on each page of its path, so it does not decode the others into
//! values of their own. With postcard's deserializer, stepping over them took a third of the instructions
//! of a `ZADD`, so [`Reader`] parses the items.

use std::ops::Range;

use bytes::Bytes;
use serde::{Serialize, Serializer};

use super::{append, corrupt, encoded_len};
use crate::error::Result;

/// A change rewrites one page per level, so pages are small. A million UUIDs need four levels.
const MAX_PAGE_BYTES: usize = 1024;

/// An item of a leaf, or a child of a branch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Item {
    /// In a branch, no key below the child is smaller. The key of the first child is not used.
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// In a branch, the page of the child. In a leaf, it is the caller's.
    pub(crate) number: u64,
    /// The number of positions that it takes, which is at least 1.
    pub(crate) weight: usize,
}

impl Item {
    /// Returns an item that takes one position.
    pub(crate) const fn keyed(key: Bytes, value: Bytes) -> Self {
        Self { key, value, number: 0, weight: 1 }
    }

    pub(super) fn borrowed(&self) -> ItemRef<'_> {
        ItemRef { key: &self.key, value: &self.value, number: self.number, weight: self.weight }
    }
}

/// An [`Item`] that borrows its bytes, usually from a page.
#[derive(Clone, Copy, Serialize)]
pub(super) struct ItemRef<'a> {
    #[serde(serialize_with = "serialize_bytes")]
    pub(super) key: &'a [u8],
    #[serde(serialize_with = "serialize_bytes")]
    pub(super) value: &'a [u8],
    pub(super) number: u64,
    pub(super) weight: usize,
}

fn serialize_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// The unread bytes of a page. Its methods return `None` for a corrupt page.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Reads an unsigned LEB128 number.
    #[inline(always)]
    fn number(&mut self) -> Option<u64> {
        const HAS_MORE: u8 = 0x80;
        let first = *self.0.split_off_first()?;
        if first & HAS_MORE == 0 {
            return Some(u64::from(first));
        }
        let mut number = u64::from(first & !HAS_MORE);
        let mut shift = 7;
        loop {
            let byte = *self.0.split_off_first()?;
            number |= u64::from(byte & !HAS_MORE).checked_shl(shift)?;
            if byte & HAS_MORE == 0 {
                return Some(number);
            }
            shift += 7;
        }
    }

    #[inline(always)]
    fn size(&mut self) -> Option<usize> {
        self.number()?.try_into().ok()
    }

    #[inline(always)]
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.size()?;
        let (bytes, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(bytes)
    }

    #[inline(always)]
    fn item(&mut self) -> Option<ItemRef<'a>> {
        let key = self.bytes()?;
        let value = self.bytes()?;
        let number = self.number()?;
        let weight = self.size()?;
        Some(ItemRef { key, value, number, weight })
    }
}

/// An item with its place among the bytes of its page.
pub(super) struct Slot<'a> {
    pub(super) item: ItemRef<'a>,
    pub(super) span: Range<usize>,
}

/// One of the pages that result from a split.
pub(super) struct Part {
    /// It is empty for the first part.
    pub(super) lower_bound: Bytes,
    pub(super) weight: usize,
    pub(super) page: Page,
}

#[derive(Clone)]
pub(super) struct Page {
    /// It is 0 for a leaf.
    pub(super) height: u8,
    /// The number of items.
    pub(super) len: usize,
    stored: Bytes,
    /// The offset of the first item in `stored`.
    items_start: usize,
    pub(super) is_changed: bool,
}

impl Page {
    /// Reads only the start of a page. The other methods report corrupt items.
    pub(super) fn open(stored: Bytes) -> Result<Self> {
        let ((height, len), items) = postcard::take_from_bytes(&stored).map_err(|_| corrupt())?;
        let items_start = stored.len() - items.len();
        Ok(Self { height, len, stored, items_start, is_changed: false })
    }

    pub(super) fn new(height: u8, items: &[ItemRef<'_>]) -> Self {
        let items_start = encoded_len(&(height, items.len()));
        let buffer = Vec::with_capacity(items_start + bytes_of(items));
        let stored = append(buffer, &(height, items)).into();
        Self { height, len: items.len(), stored, items_start, is_changed: true }
    }

    pub(super) fn from_items(height: u8, items: &[Item]) -> Self {
        Self::new(height, &Vec::from_iter(items.iter().map(Item::borrowed)))
    }

    pub(super) fn into_stored(self) -> Bytes {
        self.stored
    }

    /// Returns the offset after the last item.
    pub(super) const fn end(&self) -> usize {
        self.stored.len()
    }

    #[inline(always)]
    pub(super) fn slot_at(&self, offset: usize) -> Result<Slot<'_>> {
        let mut reader = Reader(&self.stored[offset..]);
        let item = reader.item().ok_or_else(corrupt)?;
        Ok(Slot { item, span: offset..self.end() - reader.0.len() })
    }

    /// Returns the items in order. The caller must stop at the first error.
    pub(super) fn slots(&self) -> impl Iterator<Item = Result<Slot<'_>>> {
        let mut offset = self.items_start;
        (0..self.len).map(move |_| self.slot_at(offset).inspect(|slot| offset = slot.span.end))
    }

    pub(super) fn borrowed_items(&self) -> Result<Vec<ItemRef<'_>>> {
        // A corrupt page can state any length.
        let mut items = Vec::with_capacity(self.len.min(self.end()));
        for slot in self.slots() {
            items.push(slot?.item);
        }
        Ok(items)
    }

    pub(super) fn items(&self) -> Result<Vec<Item>> {
        self.slots().map(|slot| Ok(self.share(slot?.item))).collect()
    }

    /// Converts an item of this page without copying its bytes.
    pub(super) fn share(&self, item: ItemRef<'_>) -> Item {
        let ItemRef { key, value, number, weight } = item;
        Item {
            key: self.stored.slice_ref(key),
            value: self.stored.slice_ref(value),
            number,
            weight,
        }
    }

    pub(super) fn weight(&self) -> Result<usize> {
        let add = |total: usize, slot: Result<Slot<'_>>| {
            total.checked_add(slot?.item.weight).ok_or_else(corrupt)
        };
        self.slots().try_fold(0, add)
    }

    /// Returns the page with `items` in the place of `span`, which is empty or that of one item.
    pub(super) fn replaced(&self, span: Range<usize>, items: &[ItemRef<'_>]) -> Self {
        let len = self.len + items.len() - usize::from(!span.is_empty());
        let before = &self.stored[self.items_start..span.start];
        let after = &self.stored[span.end..];
        let items_start = encoded_len(&(self.height, len));
        let bytes = items_start + before.len() + bytes_of(items) + after.len();
        let mut buffer = append(Vec::with_capacity(bytes), &(self.height, len));
        buffer.extend_from_slice(before);
        for item in items {
            buffer = append(buffer, item);
        }
        buffer.extend_from_slice(after);
        Self { height: self.height, len, stored: buffer.into(), items_start, is_changed: true }
    }

    pub(super) const fn exceeds_size_limit(&self) -> bool {
        self.end() - self.items_start > MAX_PAGE_BYTES
    }

    /// Returns whether the page is less than 25% full. A split leaves about 50%.
    pub(super) const fn is_sparse(&self) -> bool {
        self.end() - self.items_start < MAX_PAGE_BYTES / 4
    }

    /// Returns the items of this page and of its right sibling as one page, if they fit. `separator`
    /// is the key of `right` in their parent.
    pub(super) fn merged(&self, separator: &[u8], right: &Self) -> Result<Option<Self>> {
        if self.end() + right.end() > MAX_PAGE_BYTES {
            return Ok(None);
        }
        let mut items = self.borrowed_items()?;
        items.extend(right.borrowed_items()?);
        if self.height > 0 {
            items.get_mut(self.len).ok_or_else(corrupt)?.key = separator;
        }
        let merged = Self::new(self.height, &items);
        Ok((!merged.exceeds_size_limit()).then_some(merged))
    }

    pub(super) const fn needs_split(&self) -> bool {
        self.exceeds_size_limit() && self.len >= 2 * min_items(self.height)
    }
}

/// A leaf keeps at least one item and a branch two, however long their keys are.
const fn min_items(height: u8) -> usize {
    if height == 0 { 1 } else { 2 }
}

fn bytes_of(items: &[ItemRef<'_>]) -> usize {
    items.iter().map(encoded_len).sum()
}

/// Halves a sequence of items until every part fits into a page.
pub(super) fn split(height: u8, items: &mut [ItemRef<'_>]) -> Vec<Part> {
    let mut parts = Vec::new();
    add_parts(height, Bytes::new(), items, &mut parts);
    parts
}

fn add_parts(height: u8, lower_bound: Bytes, items: &mut [ItemRef<'_>], parts: &mut Vec<Part>) {
    let bytes = bytes_of(items);
    let min_items = min_items(height);
    if bytes <= MAX_PAGE_BYTES || items.len() < 2 * min_items {
        let weight = items.iter().map(|item| item.weight).sum();
        parts.push(Part { lower_bound, weight, page: Page::new(height, items) });
        return;
    }
    let mut left_bytes = 0;
    let in_left_half = items.iter().take_while(|item| {
        left_bytes += encoded_len(item);
        left_bytes <= bytes / 2
    });
    let middle = in_left_half.count().clamp(min_items, items.len() - min_items);
    let separator = if height == 0 {
        shortest_separator(items[middle - 1].key, items[middle].key)
    } else {
        std::mem::take(&mut items[middle].key)
    };
    let (left, right) = items.split_at_mut(middle);
    add_parts(height, lower_bound, left, parts);
    add_parts(height, Bytes::copy_from_slice(separator), right, parts);
}

/// Returns the shortest prefix of `right` that is greater than `left`.
fn shortest_separator<'a>(left: &[u8], right: &'a [u8]) -> &'a [u8] {
    let common_len = left.iter().zip(right).take_while(|(left, right)| left == right).count();
    &right[..right.len().min(common_len + 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(key: &[u8], weight: usize) -> ItemRef<'_> {
        ItemRef { key, value: b"v", number: 300, weight }
    }

    #[test]
    fn stored_form_is_height_count_and_items() {
        let stored = Page::new(2, &[item(b"ab", 1), item(b"", 200)]).into_stored();
        assert_eq!(stored[..], *b"\x02\x02\x02ab\x01v\xac\x02\x01\x00\x01v\xac\x02\xc8\x01");
    }

    #[test]
    fn edited_page_equals_new_page_also_when_its_count_needs_another_byte() {
        let mut items = vec![item(b"a", 1); 127];
        let mut page = Page::new(0, &items);
        items.push(item(b"b", 200));
        page = page.replaced(page.end()..page.end(), &items[127..]);
        assert_eq!(page.stored, Page::new(0, &items).stored);
        assert_eq!(page.weight().unwrap(), 327);

        let first = page.slots().next().unwrap().unwrap().span;
        assert_eq!(page.replaced(first, &[]).stored, Page::new(0, &items[1..]).stored);
    }

    #[test]
    fn numbers_of_every_length_survive_encoding() {
        for number in (0..64).map(|bits| u64::MAX >> bits).chain([0]) {
            let page = Page::new(0, &[ItemRef { number, ..item(b"a", 1) }]);
            assert_eq!(page.items().unwrap()[0].number, number);
        }
    }

    #[test]
    fn truncated_page_is_reported_as_corrupt() {
        let stored = Page::new(0, &[item(b"ab", 1), item(b"cd", 1)]).into_stored();
        for len in 0..stored.len() {
            assert!(Page::open(stored.slice(..len)).and_then(|page| page.items()).is_err());
        }
    }
}
