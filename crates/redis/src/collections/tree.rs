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
//! A page is freed when it becomes empty, and is never merged with a neighbor. The height thus follows
//! the largest size that the tree has had (Johnson and Shasha, "B-trees with inserts and deletes").

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{CollectedBytes, ElementStore, corrupt};
use crate::error::Result;
use crate::keyspace::Keyspace;

/// The subkey of a page is this tag, the number of its tree in 4 bytes, and its own number in 8.
const TAG: u8 = b'p';
const ROOT: u64 = 0;
/// A change rewrites one page per level, so pages are small. A million UUIDs need four levels.
const MAX_PAGE_BYTES: usize = 1024;
/// The usual size of an item in a page, besides its key and value.
const ITEM_FRAMING_BYTES: usize = 8;

/// An item of a leaf, or a child of a branch.
#[derive(Clone, Debug, Default, Serialize)]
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

    fn bytes(&self) -> usize {
        self.key.len() + self.value.len() + ITEM_FRAMING_BYTES
    }
}

/// The stored form of an [`Item`], which borrows from the page.
#[derive(Deserialize)]
struct StoredItem<'a> {
    key: &'a [u8],
    value: &'a [u8],
    number: u64,
    weight: usize,
}

#[derive(Default, Serialize)]
struct Page {
    /// It is 0 for a leaf.
    height: u8,
    items: Vec<Item>,
    #[serde(skip)]
    is_changed: bool,
}

impl Page {
    fn decode(stored: &Bytes) -> Result<Self> {
        let (height, items): (u8, Vec<StoredItem<'_>>) =
            postcard::from_bytes(stored).map_err(|_| corrupt())?;
        let share = |item: StoredItem<'_>| Item {
            key: stored.slice_ref(item.key),
            value: stored.slice_ref(item.value),
            number: item.number,
            weight: item.weight,
        };
        Ok(Self { height, items: items.into_iter().map(share).collect(), is_changed: false })
    }

    fn encode(&self) -> Bytes {
        let buffer = Vec::with_capacity(self.bytes() + ITEM_FRAMING_BYTES);
        postcard::to_extend(self, buffer).expect("a page is always serializable").into()
    }

    fn bytes(&self) -> usize {
        self.items.iter().map(Item::bytes).sum()
    }

    fn weight(&self) -> usize {
        weight_of(&self.items)
    }

    /// A leaf keeps at least one item and a branch two, however long their keys are.
    const fn min_items(&self) -> usize {
        if self.height == 0 { 1 } else { 2 }
    }

    fn is_oversized(&self) -> bool {
        self.items.len() >= 2 * self.min_items() && self.bytes() > MAX_PAGE_BYTES
    }

    /// Halves the page until every part fits. Adds the parts after the first, each with its lower bound.
    fn split(&mut self, parts: &mut Vec<(Bytes, Self)>) {
        if !self.is_oversized() {
            return;
        }
        let half_bytes = self.bytes() / 2;
        let mut left_bytes = 0;
        let in_left_half = self.items.iter().take_while(|item| {
            left_bytes += item.bytes();
            left_bytes <= half_bytes
        });
        let middle =
            in_left_half.count().clamp(self.min_items(), self.items.len() - self.min_items());
        let lower_bound = if self.height == 0 {
            shortest_separator(&self.items[middle - 1].key, &self.items[middle].key)
        } else {
            std::mem::take(&mut self.items[middle].key)
        };
        let mut right =
            Self { height: self.height, items: self.items.split_off(middle), is_changed: true };
        self.items.shrink_to_fit();
        self.split(parts);
        let mut further_parts = Vec::new();
        right.split(&mut further_parts);
        parts.push((lower_bound, right));
        parts.append(&mut further_parts);
    }
}

fn weight_of(items: &[Item]) -> usize {
    items.iter().map(|item| item.weight).sum()
}

/// Returns the shortest prefix of `right` that is greater than `left`.
fn shortest_separator(left: &[u8], right: &Bytes) -> Bytes {
    let common_len = left.iter().zip(right).take_while(|(left, right)| left == right).count();
    right.slice(..right.len().min(common_len + 1))
}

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
    /// Each branch, with the index of the child that the path takes.
    branches: Vec<(u64, usize)>,
    leaf: u64,
    /// The position of the first item of the leaf.
    start: usize,
}

/// An open tree. It keeps its changes in memory until [`Self::save`].
///
/// A caller uses either the methods that take keys, or [`Self::edit_at`] with items that have none.
pub(crate) struct Tree {
    elements: ElementStore,
    /// Tells the trees of one collection apart.
    number: u32,
    last_page: u64,
    /// The root, and the pages that were searched or changed.
    pages: BTreeMap<u64, Page>,
    freed_pages: Vec<u64>,
}

impl Tree {
    pub(crate) fn open(elements: ElementStore, number: u32, root: &Root) -> Result<Self> {
        let page = if root.page.is_empty() { Page::default() } else { Page::decode(&root.page)? };
        let pages = BTreeMap::from([(ROOT, page)]);
        Ok(Self { elements, number, last_page: root.last_page, pages, freed_pages: Vec::new() })
    }

    /// Builds a new tree from items that are in order.
    pub(crate) fn from_items(number: u32, items: Vec<Item>) -> Self {
        let pages = BTreeMap::from([(ROOT, Page { height: 0, items, is_changed: true })]);
        let elements = ElementStore::default();
        let mut tree = Self { elements, number, last_page: ROOT, pages, freed_pages: Vec::new() };
        tree.grow_root();
        tree
    }

    /// Writes the changed pages, and returns the new root.
    pub(crate) fn save(
        self,
        keyspace: &mut Keyspace<'_>,
        elements: &mut ElementStore,
    ) -> Result<Root> {
        for &number in &self.freed_pages {
            elements.delete(keyspace, &self.subkey(number))?;
        }
        for (&number, page) in self.pages.range(ROOT + 1..) {
            if page.is_changed {
                elements.put(keyspace, &self.subkey(number), page.encode())?;
            }
        }
        Ok(Root { last_page: self.last_page, page: self.pages[&ROOT].encode() })
    }

    /// Returns the total weight of all items.
    pub(crate) fn len(&self) -> usize {
        self.pages[&ROOT].weight()
    }

    /// Returns the position of the first item whose key is not smaller than `key`.
    pub(crate) fn rank(&mut self, keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<usize> {
        let path = self.descend(keyspace, Target::Key(key))?;
        let items = &self.pages[&path.leaf].items;
        Ok(path.start + items.partition_point(|item| *item.key < *key))
    }

    /// Sets the value of `key`, and returns its previous value.
    pub(crate) fn insert(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        key: Bytes,
        value: Bytes,
    ) -> Result<Option<Bytes>> {
        let path = self.descend(keyspace, Target::Key(&key))?;
        let items = &mut self.change_page(path.leaf).items;
        let previous = match search(items, &key) {
            Ok(index) => Some(std::mem::replace(&mut items[index].value, value)),
            Err(index) => {
                items.insert(index, Item::keyed(key, value));
                None
            }
        };
        self.repair(keyspace, &path)?;
        Ok(previous)
    }

    /// Removes `key`, and returns its value.
    pub(crate) fn remove(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        key: &[u8],
    ) -> Result<Option<Bytes>> {
        let path = self.descend(keyspace, Target::Key(key))?;
        let Ok(index) = search(&self.pages[&path.leaf].items, key) else { return Ok(None) };
        let removed = self.change_page(path.leaf).items.remove(index);
        self.repair(keyspace, &path)?;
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
        edit(&mut self.change_page(path.leaf).items, position - path.start);
        self.repair(keyspace, &path)
    }

    /// Returns the items that overlap `positions`, in order, and the position of the first.
    pub(crate) fn items(
        &self,
        keyspace: &mut Keyspace<'_>,
        positions: Range<usize>,
    ) -> Result<(Vec<Item>, usize)> {
        let mut items = Vec::new();
        let mut first_position = None;
        let mut collected = CollectedBytes::default();
        self.visit(keyspace, &self.pages[&ROOT], 0, &positions, &mut |position, item| {
            collected.add(item.key.len() + item.value.len())?;
            first_position.get_or_insert(position);
            items.push(item.clone());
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
        visitor: &mut dyn FnMut(usize, &Item) -> Result<()>,
    ) -> Result<()> {
        for item in &page.items {
            let item_start = start;
            start += item.weight;
            if positions.start.max(item_start) >= positions.end.min(start) {
                continue;
            }
            if page.height == 0 {
                visitor(item_start, item)?;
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
        self.shrink_root(keyspace)
    }

    /// `positions` count from the start of the page.
    fn remove_below(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        number: u64,
        positions: &Range<usize>,
    ) -> Result<()> {
        let page = self.change_page(number);
        let height = page.height;
        let mut kept = Vec::new();
        let mut end = 0;
        for mut item in std::mem::take(&mut page.items) {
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
        self.change_page(number).items = kept;
        Ok(())
    }

    fn free_subtree(&mut self, keyspace: &mut Keyspace<'_>, number: u64, height: u8) -> Result<()> {
        if height > 0 {
            self.load(keyspace, number, height)?;
            for child in std::mem::take(&mut self.change_page(number).items) {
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

    fn add_page(&mut self, lower_bound: Bytes, page: Page) -> Item {
        self.last_page += 1;
        let number = self.last_page;
        let child = Item { key: lower_bound, value: Bytes::new(), number, weight: page.weight() };
        self.pages.insert(number, page);
        child
    }

    fn subkey(&self, page: u64) -> Vec<u8> {
        [&[TAG][..], &self.number.to_be_bytes(), &page.to_be_bytes()].concat()
    }

    /// Checking the height ends every descent, even through corrupt pages.
    fn read_page(&self, keyspace: &mut Keyspace<'_>, number: u64, height: u8) -> Result<Page> {
        let stored = self.elements.get(keyspace, &self.subkey(number))?.ok_or_else(corrupt)?;
        let page = Page::decode(&stored)?;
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

    fn change_page(&mut self, number: u64) -> &mut Page {
        let page = self.pages.get_mut(&number).expect("a page is loaded before it is changed");
        page.is_changed = true;
        page
    }

    fn descend(&mut self, keyspace: &mut Keyspace<'_>, target: Target<'_>) -> Result<Path> {
        let mut path = Path { branches: Vec::new(), leaf: ROOT, start: 0 };
        loop {
            let page = &self.pages[&path.leaf];
            let Some(child_height) = page.height.checked_sub(1) else { return Ok(path) };
            let (_, later_children) = page.items.split_first().ok_or_else(corrupt)?;
            let index = match target {
                Target::Key(key) => later_children.partition_point(|child| *child.key <= *key),
                Target::Position(position) => {
                    let mut end = path.start;
                    let before_position = page.items.iter().take_while(|child| {
                        end += child.weight;
                        end <= position
                    });
                    before_position.count().min(later_children.len())
                }
            };
            path.start += weight_of(&page.items[..index]);
            path.branches.push((path.leaf, index));
            path.leaf = page.items[index].number;
            self.load(keyspace, path.leaf, child_height)?;
        }
    }

    /// Updates the weights above a changed leaf, frees empty pages, and splits oversized ones.
    fn repair(&mut self, keyspace: &mut Keyspace<'_>, path: &Path) -> Result<()> {
        let mut number = path.leaf;
        for &(parent, index) in path.branches.iter().rev() {
            let page = self.change_page(number);
            let mut parts = Vec::new();
            page.split(&mut parts);
            let weight = page.weight();
            if parts.is_empty() && weight == self.pages[&parent].items[index].weight {
                return Ok(());
            }
            let new_children: Vec<Item> = parts
                .into_iter()
                .map(|(lower_bound, part)| self.add_page(lower_bound, part))
                .collect();
            let children = &mut self.change_page(parent).items;
            if weight == 0 {
                children.remove(index);
                self.free_page(number);
            } else {
                children[index].weight = weight;
                children.splice(index + 1..index + 1, new_children);
            }
            number = parent;
        }
        self.grow_root();
        self.shrink_root(keyspace)
    }

    /// Adds levels until the root fits. A single large item also moves into a page.
    fn grow_root(&mut self) {
        loop {
            let root = &self.pages[&ROOT];
            let is_large_leaf = root.height == 0 && root.bytes() > MAX_PAGE_BYTES;
            if !is_large_leaf && !root.is_oversized() {
                return;
            }
            let mut first = std::mem::take(self.change_page(ROOT));
            let height = first.height + 1;
            let mut parts = Vec::new();
            first.split(&mut parts);
            let mut items = vec![self.add_page(Bytes::new(), first)];
            for (lower_bound, part) in parts {
                items.push(self.add_page(lower_bound, part));
            }
            self.pages.insert(ROOT, Page { height, items, is_changed: true });
        }
    }

    /// Removes levels while the root is a branch with fewer than two children.
    fn shrink_root(&mut self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        loop {
            let root = &self.pages[&ROOT];
            let Some(child_height) = root.height.checked_sub(1) else { return Ok(()) };
            let new_root = match &root.items[..] {
                [] => None,
                [only_child] => {
                    let number = only_child.number;
                    self.load(keyspace, number, child_height)?;
                    if self.pages[&number].bytes() > MAX_PAGE_BYTES {
                        return Ok(());
                    }
                    self.free_page(number)
                }
                _ => return Ok(()),
            };
            self.pages.insert(ROOT, new_root.unwrap_or_default());
        }
    }
}

fn search(items: &[Item], key: &[u8]) -> Result<usize, usize> {
    items.binary_search_by(|item| item.key[..].cmp(key))
}
