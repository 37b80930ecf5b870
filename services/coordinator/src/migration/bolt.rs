//! Sequential reader of the top-level buckets of a bbolt file (format version 2, little-endian).
//!
//! The `bbolt-rs` crate maps the file into memory and is a whole database, and `bolt-lite` loads the
//! whole file and does not validate its meta pages. An etcd snapshot can have 8 GiB, most of it
//! history, so this reader holds one B+tree node at a time and checks every offset.
//!
//! | Structure | Fields |
//! | --- | --- |
//! | Page header | page ID (8 bytes), flags (2), element count (2), overflow pages (4) |
//! | Meta, in pages 0 and 1 | magic, version, page size, flags (4 each); root bucket (16); freelist, page count, transaction ID, FNV-1a checksum (8 each) |
//! | Branch element | key offset (4), key length (4), child page ID (8) |
//! | Leaf element | flags, key offset, key length, value length (4 each) |
//! | Bucket | root page ID, sequence (8 each); if the ID is 0, a leaf page follows inline |
//!
//! A key offset is relative to its element, and a value follows its key.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use bytes::{Buf as _, Bytes};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The length of a page header, of an element and of a bucket header.
const HEADER_BYTES: usize = 16;
const META_BYTES: usize = 64;
const BRANCH_PAGE: u16 = 1;
const LEAF_PAGE: u16 = 2;
/// Limits the memory for one node. A leaf holds a few values, and etcd advises at most 10 MiB each.
const MAX_NODE_BYTES: u64 = 256 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BoltError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is not an etcd snapshot; create one with `etcdctl snapshot save`")]
    Foreign,
    #[error("the file is corrupt: {0}")]
    Corrupt(&'static str),
}

/// Returns true if `file` starts as a bbolt file does.
pub(crate) fn has_bolt_header(file: &[u8]) -> bool {
    file.get(HEADER_BYTES..).is_some_and(|meta| meta.starts_with(&MAGIC.to_le_bytes()))
}

pub(super) struct Database {
    file: File,
    meta: Meta,
}

#[derive(Clone, Copy)]
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl Meta {
    /// Reads the meta page at `offset`. Returns `None` if it is invalid.
    fn read(file: &File, offset: u64) -> io::Result<Option<Self>> {
        let mut bytes = [0; META_BYTES];
        match file.read_exact_at(&mut bytes, offset + HEADER_BYTES as u64) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let mut fields = &bytes[..];
        let magic = fields.get_u32_le();
        let version = fields.get_u32_le();
        let page_bytes = fields.get_u32_le();
        let _flags = fields.get_u32_le();
        let root = fields.get_u64_le();
        let _sequence = fields.get_u64_le();
        let _freelist = fields.get_u64_le();
        let pages = fields.get_u64_le();
        let transaction = fields.get_u64_le();
        let checksum = fields.get_u64_le();
        let is_valid = magic == MAGIC
            && version == VERSION
            && checksum == fnv1a(&bytes[..META_BYTES - size_of::<u64>()])
            && page_bytes >= 512;
        Ok(is_valid.then_some(Self { page_bytes: page_bytes.into(), root, pages, transaction }))
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

impl Database {
    pub(super) fn open(file: File) -> Result<Self, BoltError> {
        let first = Meta::read(&file, 0)?.ok_or(BoltError::Foreign)?;
        let second = Meta::read(&file, first.page_bytes)?;
        // bbolt writes the two meta pages alternately, so the newer valid one is current.
        let meta = second.filter(|second| second.transaction > first.transaction).unwrap_or(first);
        if meta.pages > file.metadata()?.len() / meta.page_bytes {
            return Err(BoltError::Corrupt("it is truncated"));
        }
        Ok(Self { file, meta })
    }

    /// Returns the entries of a top-level bucket, or `None` if it does not exist.
    pub(super) fn bucket(&self, name: &str) -> Result<Option<Cursor<'_>>, BoltError> {
        let mut buckets = Cursor::new(self, vec![self.meta.root]);
        while let Some(Entry { key, mut value }) = buckets.next_entry()? {
            if key != name {
                continue;
            }
            if value.len() < HEADER_BYTES {
                return Err(BoltError::Corrupt("a bucket header is truncated"));
            }
            let root = value.get_u64_le();
            let _sequence = value.get_u64_le();
            return Ok(Some(match root {
                0 => Cursor { leaf: Node::parse(value)?, ..Cursor::new(self, Vec::new()) },
                root => Cursor::new(self, vec![root]),
            }));
        }
        Ok(None)
    }

    /// Reads a page with its overflow pages.
    fn read_node(&self, id: u64) -> Result<Node, BoltError> {
        let Meta { page_bytes, pages, .. } = self.meta;
        if id >= pages {
            return Err(BoltError::Corrupt("a page is outside the file"));
        }
        let mut header = [0; HEADER_BYTES];
        self.file.read_exact_at(&mut header, id * page_bytes)?;
        let mut fields = &header[..];
        let stored_id = fields.get_u64_le();
        let _flags = fields.get_u16_le();
        let _element_count = fields.get_u16_le();
        let overflow_pages = fields.get_u32_le();
        let span = u64::from(overflow_pages) + 1;
        if stored_id != id || span > pages - id || span * page_bytes > MAX_NODE_BYTES {
            return Err(BoltError::Corrupt("a page header is invalid"));
        }
        let mut bytes = vec![0; (span * page_bytes) as usize];
        self.file.read_exact_at(&mut bytes, id * page_bytes)?;
        Node::parse(bytes.into())
    }
}

/// A key and its value. They keep their whole node in memory.
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

/// A B+tree node whose `count` elements lie within `bytes`.
#[derive(Default)]
struct Node {
    bytes: Bytes,
    is_branch: bool,
    count: usize,
}

impl Node {
    fn parse(bytes: Bytes) -> Result<Self, BoltError> {
        let invalid = BoltError::Corrupt("a page is neither a valid branch nor a valid leaf");
        let Some(mut fields) = bytes.get(8..HEADER_BYTES) else { return Err(invalid) };
        let flags = fields.get_u16_le();
        let count = usize::from(fields.get_u16_le());
        if !matches!(flags, BRANCH_PAGE | LEAF_PAGE) || (count + 1) * HEADER_BYTES > bytes.len() {
            return Err(invalid);
        }
        Ok(Self { bytes, is_branch: flags == BRANCH_PAGE, count })
    }

    fn child(&self, index: usize) -> u64 {
        (&self.bytes[(index + 1) * HEADER_BYTES + 8..]).get_u64_le()
    }

    fn entry(&self, index: usize) -> Option<Entry> {
        let element = (index + 1) * HEADER_BYTES;
        let mut fields = &self.bytes[element..];
        let _flags = fields.get_u32_le();
        let key_offset = fields.get_u32_le() as usize;
        let key_len = fields.get_u32_le() as usize;
        let value_len = fields.get_u32_le() as usize;
        let key_start = element.checked_add(key_offset)?;
        let value_start = key_start.checked_add(key_len)?;
        let value_end = value_start.checked_add(value_len)?;
        if value_end > self.bytes.len() {
            return None;
        }
        Some(Entry {
            key: self.bytes.slice(key_start..value_start),
            value: self.bytes.slice(value_start..value_end),
        })
    }
}

/// Iterates over a bucket in key order.
pub(super) struct Cursor<'a> {
    database: &'a Database,
    /// The unvisited pages, the next one last.
    pending: Vec<u64>,
    /// Counts the child pages found so far. Only a cycle can yield more than the file has.
    children: u64,
    leaf: Node,
    /// The next element of `leaf`.
    index: usize,
    previous_key: Option<Bytes>,
}

impl<'a> Cursor<'a> {
    fn new(database: &'a Database, pending: Vec<u64>) -> Self {
        Self { database, pending, children: 0, leaf: Node::default(), index: 0, previous_key: None }
    }

    pub(super) fn next_entry(&mut self) -> Result<Option<Entry>, BoltError> {
        while self.index == self.leaf.count {
            let Some(id) = self.pending.pop() else { return Ok(None) };
            let node = self.database.read_node(id)?;
            if !node.is_branch {
                self.leaf = node;
                self.index = 0;
                continue;
            }
            self.children += node.count as u64;
            if self.children > self.database.meta.pages {
                return Err(BoltError::Corrupt("the pages form a cycle"));
            }
            self.pending.extend((0..node.count).rev().map(|index| node.child(index)));
        }
        let entry = self.leaf.entry(self.index);
        let entry = entry.ok_or(BoltError::Corrupt("an entry is outside its page"))?;
        self.index += 1;
        let previous_key = self.previous_key.replace(entry.key.clone());
        if previous_key.is_some_and(|previous| previous >= entry.key) {
            return Err(BoltError::Corrupt("the keys are out of order"));
        }
        Ok(Some(entry))
    }
}
