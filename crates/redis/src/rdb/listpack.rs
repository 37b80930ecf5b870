//! The listpack, which Redis 7 uses for small collections and for the nodes of lists and streams.
//!
//! It has its size in 4 bytes, its count in 2, the items, and an end mark. An item has a first byte that
//! selects its form, its content, and its own size for reading backwards.

use bytes::{BufMut as _, Bytes};

use super::malformed;
use super::reader::Reader;
use crate::error::Result;
use crate::number::decimal;

const HEADER_BYTES: usize = 6;
const UNKNOWN_COUNT: u16 = u16::MAX;
const SHORT_STRING: u8 = 0x80;
const LONG_STRING: u8 = 0xf0;
const INTEGER_OF_64_BITS: u8 = 0xf4;
const END: u8 = 0xff;

/// Reads a string that holds a listpack, and returns its items. Integers become text.
pub(super) fn read(payload: &mut Reader) -> Result<Vec<Bytes>> {
    let mut reader = Reader::new(payload.string()?);
    let size = reader.remaining();
    let announced_size = u32::from_le_bytes(reader.array()?);
    let count = u16::from_le_bytes(reader.array()?);
    let mut items = Vec::new();
    while let Some(item) = read_item(&mut reader)? {
        payload.count(&item)?;
        items.push(item);
    }
    let has_count = count == UNKNOWN_COUNT || items.len() == usize::from(count);
    if has_count && reader.is_at_end() && announced_size as usize == size {
        Ok(items)
    } else {
        Err(malformed())
    }
}

fn read_item(reader: &mut Reader) -> Result<Option<Bytes>> {
    let remaining = reader.remaining();
    let first = reader.byte()?;
    let item = match first {
        0..SHORT_STRING => decimal(first.into()),
        SHORT_STRING..0xc0 => reader.bytes(usize::from(first & 0x3f))?,
        0xc0..0xe0 => {
            let signed_13_bits = i16::from_be_bytes([first, reader.byte()?]) << 3 >> 3;
            decimal(signed_13_bits.into())
        }
        0xe0..LONG_STRING => {
            let len = u16::from_be_bytes([first & 0x0f, reader.byte()?]);
            reader.bytes(len.into())?
        }
        LONG_STRING => {
            let len = u32::from_le_bytes(reader.array()?);
            reader.bytes(len as usize)?
        }
        0xf1 => reader.integer_text(2)?,
        0xf2 => reader.integer_text(3)?,
        0xf3 => reader.integer_text(4)?,
        INTEGER_OF_64_BITS => reader.integer_text(8)?,
        END => return Ok(None),
        _ => return Err(malformed()),
    };
    reader.bytes(backward_size_bytes(remaining - reader.remaining()))?;
    Ok(Some(item))
}

/// Returns the bytes that the size of an item takes, at 7 bits each. Redis changes to the next form one
/// number early, except at the first.
const fn backward_size_bytes(size: usize) -> usize {
    match size {
        0..0x80 => 1,
        0x80..0x3fff => 2,
        0x3fff..0x1f_ffff => 3,
        0x1f_ffff..0x0fff_ffff => 4,
        _ => 5,
    }
}

/// Builds a listpack.
#[derive(Default)]
pub(super) struct Listpack {
    items: Vec<u8>,
    count: usize,
}

impl Listpack {
    pub(super) fn push_integer(&mut self, number: i64) {
        match u8::try_from(number) {
            Ok(small) if small < SHORT_STRING => self.push(small, &[]),
            _ => self.push(INTEGER_OF_64_BITS, &[&number.to_le_bytes()]),
        }
    }

    pub(super) fn push_string(&mut self, text: &[u8]) {
        if text.len() < 0x40 {
            self.push(SHORT_STRING | text.len() as u8, &[text]);
        } else {
            self.push(LONG_STRING, &[&(text.len() as u32).to_le_bytes(), text]);
        }
    }

    fn push(&mut self, first: u8, parts: &[&[u8]]) {
        let start = self.items.len();
        self.items.push(first);
        for part in parts {
            self.items.extend_from_slice(part);
        }
        let size = self.items.len() - start;
        let size_bytes = backward_size_bytes(size);
        for index in 0..size_bytes {
            let bits = (size >> (7 * (size_bytes - 1 - index))) as u8 & 0x7f;
            // Read backwards, the high bit announces a further byte.
            self.items.push(if index == 0 { bits } else { bits | 0x80 });
        }
        self.count += 1;
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let size = HEADER_BYTES + self.items.len() + 1;
        let mut out = Vec::with_capacity(size);
        out.put_u32_le(size as u32);
        out.put_u16_le(u16::try_from(self.count).unwrap_or(UNKNOWN_COUNT));
        out.extend_from_slice(&self.items);
        out.push(END);
        out
    }
}
