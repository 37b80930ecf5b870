//! Reads the numbers and strings of the RDB format.

use bytes::Bytes;

use super::{lzf, malformed};
use crate::collections::CollectedBytes;
use crate::error::Result;
use crate::number::decimal;

/// The first bytes of the long forms of a number.
pub(super) const NUMBER_OF_32_BITS: u8 = 0x80;
pub(super) const NUMBER_OF_64_BITS: u8 = 0x81;
/// The first bytes of the strings that do not start with their length.
const INTEGER_OF_8_BITS: u8 = 0xc0;
const INTEGER_OF_16_BITS: u8 = 0xc1;
const INTEGER_OF_32_BITS: u8 = 0xc2;
const COMPRESSED: u8 = 0xc3;

/// A cursor over a payload, or over one of its strings.
pub(super) struct Reader {
    unread: Bytes,
    /// The memory of the elements that were read, and of decompressed strings.
    collected: CollectedBytes,
}

impl Reader {
    pub(super) fn new(unread: Bytes) -> Self {
        Self::with_limit(unread, CollectedBytes::default())
    }

    pub(super) const fn with_limit(unread: Bytes, collected: CollectedBytes) -> Self {
        Self { unread, collected }
    }

    pub(super) const fn remaining(&self) -> usize {
        self.unread.len()
    }

    pub(super) const fn is_at_end(&self) -> bool {
        self.unread.is_empty()
    }

    pub(super) fn bytes(&mut self, len: usize) -> Result<Bytes> {
        if len > self.unread.len() {
            return Err(malformed());
        }
        Ok(self.unread.split_to(len))
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.bytes(N)?[..].try_into().map_err(|_| malformed())
    }

    pub(super) fn byte(&mut self) -> Result<u8> {
        self.array().map(u8::from_le_bytes)
    }

    /// Reads a signed little-endian integer of 1 to 8 bytes, and returns it as text.
    pub(super) fn integer_text(&mut self, len: usize) -> Result<Bytes> {
        let mut shifted = [0; 8];
        shifted[8 - len..].copy_from_slice(&self.bytes(len)?);
        Ok(decimal(i64::from_le_bytes(shifted) >> (8 * (8 - len))))
    }

    /// Reads a length or another number. The two high bits of its first byte select 6 bits, 14 bits, or
    /// a long form.
    pub(super) fn number(&mut self) -> Result<u64> {
        let first = self.byte()?;
        self.rest_of_number(first)
    }

    pub(super) fn rest_of_number(&mut self, first: u8) -> Result<u64> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            NUMBER_OF_32_BITS => u32::from_be_bytes(self.array()?).into(),
            NUMBER_OF_64_BITS => u64::from_be_bytes(self.array()?),
            _ => return Err(malformed()),
        })
    }

    pub(super) fn string(&mut self) -> Result<Bytes> {
        match self.byte()? {
            INTEGER_OF_8_BITS => self.integer_text(1),
            INTEGER_OF_16_BITS => self.integer_text(2),
            INTEGER_OF_32_BITS => self.integer_text(4),
            COMPRESSED => {
                let compressed_len = self.number()? as usize;
                let len = u32::try_from(self.number()?).map_err(|_| malformed())? as usize;
                let compressed = self.bytes(compressed_len)?;
                self.collected.reserve(len)?;
                lzf::decompress(&compressed, len).map(Bytes::from).ok_or_else(malformed)
            }
            first => {
                let len = self.rest_of_number(first)?;
                self.bytes(len as usize)
            }
        }
    }

    /// Reads a string that becomes part of the value.
    pub(super) fn element(&mut self) -> Result<Bytes> {
        let element = self.string()?;
        self.count(&element)?;
        Ok(element)
    }

    /// Counts an element against the limits.
    pub(super) fn count(&mut self, element: &Bytes) -> Result<()> {
        self.collected.add(element.len())
    }

    /// Reads a count, and then that many items.
    pub(super) fn repeat<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = Vec::new();
        for _ in 0..self.number()? {
            items.push(read(self)?);
            self.collected.add(0)?;
        }
        Ok(items)
    }
}
