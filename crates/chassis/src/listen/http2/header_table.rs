//! The header fields that a client has added to the HPACK dynamic table (RFC 7541 §2.3.2).
//!
//! The fields stay Huffman-encoded, so their exact sizes are unknown, and this table may keep fields that
//! the client has evicted. That is harmless: an index counts from the newest field, and the client never
//! refers to an evicted one. For the same reason, the table ignores updates of its size.

use std::collections::VecDeque;

/// The table size that the server allows, which is the protocol's default.
pub(super) const TABLE_BYTES: u32 = 4096;

/// The index of the newest field in the dynamic table.
const FIRST_DYNAMIC_INDEX: usize = 62;

/// A literal field with incremental indexing, whose name does not refer to the dynamic table.
struct Field {
    encoded: Box<[u8]>,
    name_len: usize,
}

impl Field {
    /// Returns a lower bound on the field's size in the table, which is 32 plus its decoded length. A
    /// Huffman code has less than 4 bytes, and less than 16 bytes of the encoding are prefixes.
    fn min_size(&self) -> usize {
        28 + self.encoded.len() / 4
    }
}

#[derive(Default)]
pub(super) struct HeaderTable {
    /// The newest field is the first.
    fields: VecDeque<Field>,
    min_size: usize,
}

impl HeaderTable {
    /// Records the fields that a header block adds. Returns `None` if the block is malformed.
    pub(super) fn record(&mut self, mut block: &[u8]) -> Option<()> {
        while let Some(first) = block.first() {
            match first {
                // An indexed field.
                0x80.. => drop(integer(&mut block, 7)?),
                // A literal field with incremental indexing.
                0x40.. => {
                    let (index, mut name) = name(&mut block, 6)?;
                    if let Some(position) = index.checked_sub(FIRST_DYNAMIC_INDEX) {
                        let field = self.fields.get(position)?;
                        name = &field.encoded[..field.name_len];
                    }
                    let encoded = [name, string(&mut block)?].concat().into();
                    self.insert(Field { encoded, name_len: name.len() });
                }
                // An update of the table size.
                0x20.. => drop(integer(&mut block, 5)?),
                // A literal field without indexing.
                _ => {
                    name(&mut block, 4)?;
                    string(&mut block)?;
                }
            }
        }
        Some(())
    }

    fn insert(&mut self, field: Field) {
        self.min_size += field.min_size();
        self.fields.push_front(field);
        while self.min_size > TABLE_BYTES as usize
            && let Some(oldest) = self.fields.pop_back()
        {
            self.min_size -= oldest.min_size();
        }
    }

    /// Returns a header block that adds the fields to an empty table. It fits into one frame, because it
    /// has less than 4 times [`TABLE_BYTES`].
    pub(super) fn header_block(&self) -> Vec<u8> {
        self.fields.iter().rev().flat_map(|field| &field.encoded).copied().collect()
    }
}

/// Consumes the name of a literal field, and returns its index or 0, and its encoding.
fn name<'a>(block: &mut &'a [u8], prefix_bits: u32) -> Option<(usize, &'a [u8])> {
    let start = *block;
    let index = integer(block, prefix_bits)?;
    if index == 0 {
        string(block)?;
    }
    Some((index, &start[..start.len() - block.len()]))
}

/// Consumes a string literal (RFC 7541 §5.2), and returns its encoding.
fn string<'a>(block: &mut &'a [u8]) -> Option<&'a [u8]> {
    let start = *block;
    let len = integer(block, 7)?;
    *block = block.get(len..)?;
    Some(&start[..start.len() - block.len()])
}

/// Consumes an integer (RFC 7541 §5.1) of at most 5 bytes, which is also the limit of h2.
fn integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let max_prefix = (1 << prefix_bits) - 1;
    let mut value = usize::from(*block.split_off_first()?) & max_prefix;
    if value < max_prefix {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}
