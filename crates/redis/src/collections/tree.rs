//! A counted B+ tree whose pages are element records. It orders sorted sets, lists and streams.
//!
//! Each item has a weight, and each branch knows the total weight below each of its children. An item
//! is therefore found in logarithmic time by its key and by its position. The root is stored by the
//! caller, usually in the header, so a small tree needs no record.
//!
//! A counted skip list in the engine's own order would write fewer bytes. Its reads are range scans,
//! however, which step over every old version and tombstone until a compaction removes them, and a
//! queue leaves many of both. This tree needs only point reads.
//!
//! A removal frees an empty page, and merges a sparse one with a sibling if both fit into one page. The
//! number of pages thus follows the current size of the tree.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use super::page::Item;
use super::page::{self, ItemRef, Page, Part, Slot};
use super::{CollectedBytes, ElementStore, corrupt};
use crate::error::Result;
use crate::keyspace::Keyspace;

/// The subkey of a page is this tag, the number of its tree in 4 bytes, and its own number in 5. The
/// stored key then has 20 bytes, which the engine keeps without an allocation of their own.
const TAG: u8 = b'p';
/// A page number from this one on is stored as 0xFF and 8 bytes, which keeps the order.
const FIRST_LONG_PAGE: u64 = 0xFF << 32;
const MAX_SUBKEY_BYTES: usize = 1 + size_of::<u32>() + 1 + size_of::<u64>();
const ROOT: u64 = 0;
/// A save deletes this many freed pages with consecutive numbers, and leaves the others to the sweep.
const MAX_DELETED_PAGES: usize = 16;

/// The part of a tree that its caller stores.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Root {
    last_page: u64,
    /// The root page. It is empty for a tree that has never been saved.
    page: Bytes,
}

/// The leaf that an operation looks for.
#[derive(Clone, Copy)]
enum Target<'a> {
    Key(&'a [u8]),
    /// A position after the end selects the last leaf.
    Position(usize),
}

/// The way from the root to a leaf.
struct Path {
    /// Each branch, with the offset of the child that the path takes.
    branches: Vec<(u64, usize)>,
    leaf: u64,
    /// The position of the first item of the leaf.
    start: usize,
}

/// An open tree. It keeps its changes in memory until [`Self::save`].
///
/// [`Self::insert`] and [`Self::remove`] are for items of weight 1. A caller of [`Self::edit_at`] uses items
/// without keys, or adds items only at the end.
pub(crate) struct Tree {
    elements: ElementStore,
    /// Tells the trees of one collection apart.
    number: u32,
    last_page: u64,
    /// The total weight of all items.
    len: usize,
    /// The root, and the pages that were searched or changed.
    pages: BTreeMap<u64, Page>,
    freed_pages: Vec<u64>,
}

impl Tree {
    pub(crate) fn open(elements: ElementStore, number: u32, root: &Root) -> Result<Self> {
        let page =
            if root.page.is_empty() { Page::new(0, &[]) } else { Page::open(root.page.clone())? };
        let len = page.weight()?;
        let pages = BTreeMap::from([(ROOT, page)]);
        let last_page = root.last_page;
        Ok(Self { elements, number, last_page, len, pages, freed_pages: Vec::new() })
    }

    /// Builds a new tree from items that are in order.
    pub(crate) fn from_items(number: u32, items: Vec<Item>) -> Self {
        let mut tree = Self {
            elements: ElementStore::default(),
            number,
            last_page: ROOT,
            len: weight_of(&items),
            pages: BTreeMap::new(),
            freed_pages: Vec::new(),
        };
        tree.set_root(0, items);
        tree
    }

    /// Writes the changed pages, and returns the new root.
    pub(crate) fn save(
        mut self,
        keyspace: &mut Keyspace<'_>,
        elements: &mut ElementStore,
    ) -> Result<Root> {
        self.delete_freed_pages(keyspace, *elements)?;
        let root = self.pages.remove(&ROOT).expect("a tree always has a root");
        for (number, page) in std::mem::take(&mut self.pages) {
            if page.is_changed {
                elements.put(keyspace, &self.subkey(number), page.into_stored())?;
            }
        }
        Ok(Root { last_page: self.last_page, page: root.into_stored() })
    }

    /// The pages of a tree that grows at its end have consecutive numbers, so removing any number of its
    /// oldest items takes few changes.
    fn delete_freed_pages(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        elements: ElementStore,
    ) -> Result<()> {
        self.freed_pages.sort_unstable();
        for run in self.freed_pages.chunk_by(|left, right| left + 1 == *right) {
            let (deleted, discarded) = run.split_at(run.len().min(MAX_DELETED_PAGES));
            for &number in deleted {
                elements.delete(keyspace, &self.subkey(number))?;
            }
            if let (Some(&first), Some(&last)) = (discarded.first(), discarded.last()) {
                elements.discard(keyspace, &self.subkey(first), &self.subkey(last + 1))?;
            }
        }
        Ok(())
    }

    /// Leaves all pages of the trees with these numbers to the sweep. The numbers are never used again.
    pub(crate) fn discard_trees(
        keyspace: &mut Keyspace<'_>,
        elements: ElementStore,
        numbers: Range<u32>,
    ) -> Result<()> {
        let prefix = |number: u32| [&[TAG][..], &number.to_be_bytes()].concat();
        elements.discard(keyspace, &prefix(numbers.start), &prefix(numbers.end))
    }

    /// Returns the total weight of all items.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the position of the first item whose key is not smaller than `key`.
    pub(crate) fn rank(&mut self, keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<usize> {
        let path = self.descend(keyspace, Target::Key(key))?;
        Ok(path.start + search(&self.pages[&path.leaf], key)?.position)
    }

    /// Returns the value of `key`.
    pub(crate) fn get(&mut self, keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Option<Bytes>> {
        let path = self.descend(keyspace, Target::Key(key))?;
        let leaf = &self.pages[&path.leaf];
        Ok(search(leaf, key)?.found.map(|item| leaf.share(item).value))
    }

    /// Sets the value of `key`, and returns its previous value.
    pub(crate) fn insert(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        key: Bytes,
        value: Bytes,
    ) -> Result<Option<Bytes>> {
        let path = self.descend(keyspace, Target::Key(&key))?;
        let leaf = &self.pages[&path.leaf];
        let Place { span, found, .. } = search(leaf, &key)?;
        let previous = found.map(|item| leaf.share(item).value);
        let edited = leaf.replaced(span, &[Item::keyed(key, value).borrowed()]);
        self.replace_leaf(keyspace, &path, edited, isize::from(previous.is_none()))?;
        Ok(previous)
    }

    /// Removes `key`, and returns its value.
    pub(crate) fn remove(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        key: &[u8],
    ) -> Result<Option<Bytes>> {
        let path = self.descend(keyspace, Target::Key(key))?;
        let leaf = &self.pages[&path.leaf];
        let Place { span, found: Some(item), .. } = search(leaf, key)? else { return Ok(None) };
        let removed = leaf.share(item);
        let edited = leaf.replaced(span, &[]);
        self.replace_leaf(keyspace, &path, edited, -1)?;
        Ok(Some(removed.value))
    }

    /// Calls `edit` with the items of the leaf that has `position`, and that position within the leaf.
    pub(crate) fn edit_at(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        position: usize,
        edit: impl FnOnce(&mut Vec<Item>, usize),
    ) -> Result<()> {
        let path = self.descend(keyspace, Target::Position(position))?;
        let mut items = self.pages[&path.leaf].items()?;
        let old_weight = weight_of(&items);
        edit(&mut items, position - path.start);
        let added_weight = weight_of(&items).cast_signed() - old_weight.cast_signed();
        self.replace_leaf(keyspace, &path, Page::from_items(0, &items), added_weight)
    }

    /// Returns the items that overlap `positions`, in order, and the position of the first.
    pub(crate) fn items(
        &self,
        keyspace: &mut Keyspace<'_>,
        positions: Range<usize>,
    ) -> Result<(Vec<Item>, usize)> {
        let mut items = Vec::new();
        let mut first_position = None;
        let mut collected = CollectedBytes::within_budget(keyspace);
        self.visit(keyspace, &self.pages[&ROOT], 0, &positions, &mut |position, item| {
            collected.add(item.key.len() + item.value.len())?;
            first_position.get_or_insert(position);
            items.push(item);
            Ok(())
        })?;
        Ok((items, first_position.unwrap_or(positions.start)))
    }

    /// Visits the items below `page`, whose first position is `start`. It keeps no page in memory.
    fn visit(
        &self,
        keyspace: &mut Keyspace<'_>,
        page: &Page,
        mut start: usize,
        positions: &Range<usize>,
        visitor: &mut dyn FnMut(usize, Item) -> Result<()>,
    ) -> Result<()> {
        for slot in page.slots() {
            if start >= positions.end {
                break;
            }
            let item = slot?.item;
            let item_start = start;
            start += item.weight;
            if positions.start.max(item_start) >= positions.end.min(start) {
                continue;
            }
            if page.height == 0 {
                visitor(item_start, page.share(item))?;
            } else if let Some(child) = self.pages.get(&item.number) {
                self.visit(keyspace, child, item_start, positions, visitor)?;
            } else {
                let child = self.read_page(keyspace, item.number, page.height - 1)?;
                self.visit(keyspace, &child, item_start, positions, visitor)?;
            }
        }
        Ok(())
    }

    /// Removes the items at `positions`, which must start and end between items. It reads only the
    /// branches, and the leaves at both ends.
    pub(crate) fn remove_range(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        positions: Range<usize>,
    ) -> Result<()> {
        if positions.is_empty() {
            return Ok(());
        }
        self.remove_below(keyspace, ROOT, &positions)?;
        self.len = self.pages[&ROOT].weight()?;
        self.shrink_root(keyspace)?;
        self.merge_sparse_pages(keyspace, positions.start.saturating_sub(1))?;
        self.merge_sparse_pages(keyspace, positions.start)
    }

    /// `positions` count from the start of the page.
    fn remove_below(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        number: u64,
        positions: &Range<usize>,
    ) -> Result<()> {
        let page = self.pages[&number].clone();
        let height = page.height;
        let items = page.borrowed_items()?;
        let mut kept = Vec::with_capacity(items.len());
        let mut end = 0;
        for mut item in items {
            let start = end;
            end += item.weight;
            let removed =
                positions.start.clamp(start, end) - start..positions.end.clamp(start, end) - start;
            if removed.len() == item.weight {
                if height > 0 {
                    self.free_subtree(keyspace, item.number, height - 1)?;
                }
                continue;
            }
            if !removed.is_empty() {
                let child_height = height.checked_sub(1).ok_or_else(corrupt)?;
                self.load(keyspace, item.number, child_height)?;
                self.remove_below(keyspace, item.number, &removed)?;
                item.weight -= removed.len();
            }
            kept.push(item);
        }
        self.pages.insert(number, Page::new(height, &kept));
        Ok(())
    }

    fn free_subtree(&mut self, keyspace: &mut Keyspace<'_>, number: u64, height: u8) -> Result<()> {
        if height > 0 {
            self.load(keyspace, number, height)?;
            for child in self.pages[&number].items()? {
                self.free_subtree(keyspace, child.number, height - 1)?;
            }
        }
        self.free_page(number);
        Ok(())
    }

    fn free_page(&mut self, number: u64) -> Option<Page> {
        self.freed_pages.push(number);
        self.pages.remove(&number)
    }

    /// Numbers a new page, and returns the item that points to it.
    fn add_page(&mut self, part: Part) -> Item {
        let Part { lower_bound, weight, page } = part;
        self.last_page += 1;
        self.pages.insert(self.last_page, page);
        Item { key: lower_bound, value: Bytes::new(), number: self.last_page, weight }
    }

    fn subkey(&self, page: u64) -> Vec<u8> {
        let mut subkey = Vec::with_capacity(MAX_SUBKEY_BYTES);
        subkey.push(TAG);
        subkey.extend_from_slice(&self.number.to_be_bytes());
        if page < FIRST_LONG_PAGE {
            subkey.extend_from_slice(&page.to_be_bytes()[3..]);
        } else {
            subkey.push(0xFF);
            subkey.extend_from_slice(&page.to_be_bytes());
        }
        subkey
    }

    /// Checking the height ends every descent, even through corrupt pages.
    fn read_page(&self, keyspace: &mut Keyspace<'_>, number: u64, height: u8) -> Result<Page> {
        let stored = self.elements.get(keyspace, &self.subkey(number))?.ok_or_else(corrupt)?;
        let page = Page::open(stored)?;
        if page.height == height { Ok(page) } else { Err(corrupt()) }
    }

    fn load(&mut self, keyspace: &mut Keyspace<'_>, number: u64, height: u8) -> Result<()> {
        match self.pages.get(&number) {
            Some(page) if page.height == height => Ok(()),
            Some(_) => Err(corrupt()),
            None => {
                let page = self.read_page(keyspace, number, height)?;
                self.pages.insert(number, page);
                Ok(())
            }
        }
    }

    fn descend(&mut self, keyspace: &mut Keyspace<'_>, target: Target<'_>) -> Result<Path> {
        let mut path = Path { branches: Vec::new(), leaf: ROOT, start: 0 };
        loop {
            let page = &self.pages[&path.leaf];
            let Some(child_height) = page.height.checked_sub(1) else { return Ok(path) };
            let mut slots = page.slots();
            let mut child = slots.next().ok_or_else(corrupt)??;
            for next in slots {
                let next = next?;
                let next_start = path.start + child.item.weight;
                let is_before_next = match target {
                    Target::Key(key) => compare_keys(key, next.item.key).is_lt(),
                    Target::Position(position) => position < next_start,
                };
                if is_before_next {
                    break;
                }
                path.start = next_start;
                child = next;
            }
            path.branches.push((path.leaf, child.span.start));
            path.leaf = child.item.number;
            self.load(keyspace, path.leaf, child_height)?;
        }
    }

    /// Stores the edited leaf of `path`, whose weight has grown by `added_weight`. Updates the weights
    /// above it, frees empty pages, merges sparse ones, and splits oversized ones.
    fn replace_leaf(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        path: &Path,
        leaf: Page,
        added_weight: isize,
    ) -> Result<()> {
        self.len = self.len.checked_add_signed(added_weight).ok_or_else(corrupt)?;
        let may_merge = added_weight < 0 && leaf.is_sparse();
        let mut number = path.leaf;
        let mut page = leaf;
        for &(parent, offset) in path.branches.iter().rev() {
            let mut new_siblings = Vec::new();
            let is_empty = page.len == 0;
            if is_empty {
                self.free_page(number);
            } else if page.needs_split() {
                new_siblings = self.split_page(number, &page)?;
            } else {
                self.pages.insert(number, page);
                if added_weight == 0 {
                    return Ok(());
                }
            }

            let branch = &self.pages[&parent];
            let Slot { item: child, span } = branch.slot_at(offset)?;
            let change = added_weight - weight_of(&new_siblings).cast_signed();
            let weight = child.weight.checked_add_signed(change).ok_or_else(corrupt)?;
            let child = ItemRef { weight, ..child };
            page = if is_empty {
                branch.replaced(span, &[])
            } else if new_siblings.is_empty() {
                branch.replaced(span, &[child])
            } else {
                let mut children = vec![child];
                children.extend(new_siblings.iter().map(Item::borrowed));
                branch.replaced(span, &children)
            };
            number = parent;
        }
        if fits_root(&page) {
            self.pages.insert(ROOT, page);
        } else {
            self.set_root(page.height, page.items()?);
        }
        self.shrink_root(keyspace)?;
        if may_merge { self.merge_sparse_pages(keyspace, path.start) } else { Ok(()) }
    }

    /// Merges each sparse page on the path to `position` with a sibling.
    fn merge_sparse_pages(&mut self, keyspace: &mut Keyspace<'_>, position: usize) -> Result<()> {
        // A queue soon empties the pages at its ends. In a full store, no record should grow.
        if position == 0 || position >= self.len || keyspace.store.is_full() {
            return Ok(());
        }
        let path = self.descend(keyspace, Target::Position(position))?;
        let mut number = path.leaf;
        for &(parent, _) in path.branches.iter().rev() {
            if self.pages[&number].is_sparse() {
                self.merge_with_sibling(keyspace, parent, number)?;
            }
            number = parent;
        }
        self.shrink_root(keyspace)
    }

    /// Merges the page `number` with its left or else its right sibling, if they fit into one page.
    fn merge_with_sibling(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        parent: u64,
        number: u64,
    ) -> Result<()> {
        let height = self.pages[&number].height;
        let branch = self.pages[&parent].clone();
        let mut children = branch.borrowed_items()?;
        let index = children.iter().position(|child| child.number == number).ok_or_else(corrupt)?;
        for right_index in index.max(1)..children.len().min(index + 2) {
            let left = children[right_index - 1].number;
            let right = children[right_index].number;
            if left == right {
                return Err(corrupt());
            }
            self.load(keyspace, left, height)?;
            self.load(keyspace, right, height)?;
            let separator = children[right_index].key;
            if let Some(merged) = self.pages[&left].merged(separator, &self.pages[&right])? {
                self.pages.insert(left, merged);
                self.free_page(right);
                let removed = children.remove(right_index);
                children[right_index - 1].weight += removed.weight;
                self.pages.insert(parent, Page::new(height + 1, &children));
                break;
            }
        }
        Ok(())
    }

    /// Stores the first part of `page` under `number`, and returns the items of the other parts.
    fn split_page(&mut self, number: u64, page: &Page) -> Result<Vec<Item>> {
        let mut parts = page::split(page.height, &mut page.borrowed_items()?).into_iter();
        let first = parts.next().expect("a split has at least one part");
        self.pages.insert(number, first.page);
        Ok(parts.map(|part| self.add_page(part)).collect())
    }

    /// Makes `items` the top level, and adds levels above them until the root fits.
    fn set_root(&mut self, mut height: u8, mut items: Vec<Item>) {
        loop {
            let root = Page::from_items(height, &items);
            if fits_root(&root) {
                self.pages.insert(ROOT, root);
                return;
            }
            let parts = page::split(height, &mut Vec::from_iter(items.iter().map(Item::borrowed)));
            items = parts.into_iter().map(|part| self.add_page(part)).collect();
            height += 1;
        }
    }

    /// Removes levels while the root is a branch with fewer than two children.
    fn shrink_root(&mut self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        loop {
            let root = &self.pages[&ROOT];
            if root.height == 0 || root.len >= 2 {
                return Ok(());
            }
            let child_height = root.height - 1;
            let mut new_root = None;
            if let Some(Item { number, .. }) = root.items()?.pop() {
                self.load(keyspace, number, child_height)?;
                if self.pages[&number].exceeds_size_limit() {
                    return Ok(());
                }
                new_root = self.free_page(number);
            }
            self.pages.insert(ROOT, new_root.unwrap_or_else(|| Page::new(0, &[])));
        }
    }
}

fn weight_of(items: &[Item]) -> usize {
    items.iter().map(|item| item.weight).sum()
}

/// The root is part of the header, so even a single large item moves into a page.
const fn fits_root(page: &Page) -> bool {
    if page.height == 0 { !page.exceeds_size_limit() } else { !page.needs_split() }
}

/// Orders keys by their bytes. Most differ in their leading score or time, which needs no call of `memcmp`.
#[inline]
fn compare_keys(left: &[u8], right: &[u8]) -> Ordering {
    let mut leading_bytes = left.iter().zip(right).take(size_of::<u64>());
    match leading_bytes.find(|(left, right)| left != right) {
        Some((left_byte, right_byte)) => left_byte.cmp(right_byte),
        None => left.cmp(right),
    }
}

/// The place of a key in a leaf.
struct Place<'a> {
    /// The total weight of the items with smaller keys.
    position: usize,
    /// The span of the key's item, or the empty span at which it would be inserted.
    span: Range<usize>,
    found: Option<ItemRef<'a>>,
}

fn search<'a>(leaf: &'a Page, key: &[u8]) -> Result<Place<'a>> {
    let mut position = 0_usize;
    for slot in leaf.slots() {
        let Slot { item, span } = slot?;
        match compare_keys(item.key, key) {
            Ordering::Less => position = position.saturating_add(item.weight),
            Ordering::Equal => return Ok(Place { position, span, found: Some(item) }),
            Ordering::Greater => {
                return Ok(Place { position, span: span.start..span.start, found: None });
            }
        }
    }
    Ok(Place { position, span: leaf.end()..leaf.end(), found: None })
}
