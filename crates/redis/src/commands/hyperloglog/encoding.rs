//! Redis's string representation of a HyperLogLog.
//!
//! The header is `HYLL`, the encoding, 3 unused bytes and a cached count of 8 bytes. The dense
//! encoding continues with all registers, least significant bit first. The sparse encoding continues
//! with runs of equal registers:
//!
//! | Bits | Run |
//! | --- | --- |
//! | `00llllll` | `l + 1` registers that are 0 |
//! | `01llllll llllllll` | `l + 1` registers that are 0 |
//! | `1rrrrrll` | `l + 1` registers with the rank `r + 1` |

use super::registers::{REGISTER_BITS, REGISTER_COUNT, Registers};
use crate::error::{Error, Result};

const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
/// The cached count with its highest bit set, which makes Redis compute the count again.
const STALE_COUNT: [u8; 8] = (1_u64 << 63).to_le_bytes();

/// Four dense registers fill three bytes.
const GROUP_REGISTERS: usize = 4;
const GROUP_BYTES: usize = 3;
const DENSE_BYTES: usize = REGISTER_COUNT / GROUP_REGISTERS * GROUP_BYTES;
const REGISTER_MASK: u32 = (1 << REGISTER_BITS) - 1;

/// Maximum size of a sparse string, which is the default of Redis's `hll-sparse-max-bytes`.
const MAX_SPARSE_BYTES: usize = 3000;
const LONG_ZERO_RUN_TAG: u8 = 0x40;
const RANK_RUN_TAG: u8 = 0x80;
const MAX_SHORT_ZERO_RUN: usize = 64;
const MAX_RANK_RUN: usize = 4;
const MAX_SPARSE_RANK: u8 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Dense = 0,
    Sparse = 1,
}

/// A decoded HyperLogLog.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sketch {
    pub(super) registers: Registers,
    /// A dense sketch stays dense. A sparse one stays sparse while its registers fit.
    encoding: Encoding,
}

impl Sketch {
    pub(super) fn empty() -> Self {
        Self { registers: Registers::empty(), encoding: Encoding::Sparse }
    }

    /// Ignores the cached count, which a client may have left inconsistent with the registers.
    pub(super) fn decode(value: &[u8]) -> Result<Self> {
        let invalid = || Error::new("WRONGTYPE Key is not a valid HyperLogLog string value.");
        let (header, body) = value.split_at_checked(HEADER_BYTES).ok_or_else(invalid)?;
        let Some([encoding, ..]) = header.strip_prefix(MAGIC) else { return Err(invalid()) };
        if *encoding == Encoding::Dense as u8 && body.len() == DENSE_BYTES {
            return Ok(Self { registers: decode_dense(body), encoding: Encoding::Dense });
        }
        if *encoding != Encoding::Sparse as u8 {
            return Err(invalid());
        }
        let registers = decode_sparse(body)
            .ok_or_else(|| Error::new("INVALIDOBJ Corrupted HLL object detected"))?;
        Ok(Self { registers, encoding: Encoding::Sparse })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        if self.encoding == Encoding::Sparse
            && let Some(value) = encode_sparse(&self.registers)
        {
            return value;
        }
        encode_dense(&self.registers)
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.registers.merge(&other.registers);
        if other.encoding == Encoding::Dense {
            self.encoding = Encoding::Dense;
        }
    }
}

fn header(encoding: Encoding) -> Vec<u8> {
    [MAGIC, &[encoding as u8, 0, 0, 0], &STALE_COUNT].concat()
}

fn decode_dense(body: &[u8]) -> Registers {
    let mut registers = Registers::empty();
    let (packed_groups, _) = body.as_chunks::<GROUP_BYTES>();
    let (groups, _) = registers.ranks.as_chunks_mut::<GROUP_REGISTERS>();
    for (group, &[low, middle, high]) in groups.iter_mut().zip(packed_groups) {
        let mut bits = u32::from_le_bytes([low, middle, high, 0]);
        for rank in group {
            *rank = (bits & REGISTER_MASK) as u8;
            bits >>= REGISTER_BITS;
        }
    }
    registers
}

fn encode_dense(registers: &Registers) -> Vec<u8> {
    let mut value = header(Encoding::Dense);
    value.reserve_exact(DENSE_BYTES);
    let (groups, _) = registers.ranks.as_chunks::<GROUP_REGISTERS>();
    for group in groups {
        let mut bits = 0;
        for rank in group.iter().rev() {
            bits = (bits << REGISTER_BITS) | u32::from(*rank);
        }
        value.extend_from_slice(&u32::to_le_bytes(bits)[..GROUP_BYTES]);
    }
    value
}

/// Returns `None` unless the runs cover exactly all registers.
fn decode_sparse(mut body: &[u8]) -> Option<Registers> {
    let mut registers = Registers::empty();
    let mut remaining = &mut registers.ranks[..];
    while let Some(&opcode) = body.split_off_first() {
        if opcode >= RANK_RUN_TAG {
            let fields = usize::from(opcode - RANK_RUN_TAG);
            let len = fields % MAX_RANK_RUN + 1;
            let rank = fields / MAX_RANK_RUN + 1;
            remaining.split_off_mut(..len)?.fill(rank as u8);
        } else if opcode >= LONG_ZERO_RUN_TAG {
            let low_byte = *body.split_off_first()?;
            let len = usize::from(u16::from_be_bytes([opcode - LONG_ZERO_RUN_TAG, low_byte])) + 1;
            remaining.split_off_mut(..len)?;
        } else {
            let len = usize::from(opcode) + 1;
            remaining.split_off_mut(..len)?;
        }
    }
    let is_complete = remaining.is_empty();
    is_complete.then_some(registers)
}

/// Returns `None` if the registers need the dense encoding.
fn encode_sparse(registers: &Registers) -> Option<Vec<u8>> {
    let mut value = header(Encoding::Sparse);
    for run in registers.ranks.chunk_by(|left, right| left == right) {
        match run[0] {
            0 if run.len() <= MAX_SHORT_ZERO_RUN => value.push((run.len() - 1) as u8),
            0 => {
                let [high_byte, low_byte] = ((run.len() - 1) as u16).to_be_bytes();
                value.extend([LONG_ZERO_RUN_TAG + high_byte, low_byte]);
            }
            rank @ 1..=MAX_SPARSE_RANK => {
                for part in run.chunks(MAX_RANK_RUN) {
                    let fields = usize::from(rank - 1) * MAX_RANK_RUN + (part.len() - 1);
                    value.push(RANK_RUN_TAG + fields as u8);
                }
            }
            _ => return None,
        }
    }
    (value.len() <= MAX_SPARSE_BYTES).then_some(value)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn registers_survive_both_encodings(
            runs in vec((0..REGISTER_COUNT - 9, 1..9_usize, 1..=MAX_SPARSE_RANK + 1), 0..40),
        ) {
            let mut registers = Registers::empty();
            for (start, len, rank) in runs {
                registers.ranks[start..start + len].fill(rank);
            }
            for encoding in [Encoding::Sparse, Encoding::Dense] {
                let value = Sketch { registers: registers.clone(), encoding }.encode();
                prop_assert_eq!(&Sketch::decode(&value).unwrap().registers, &registers);
            }
        }

        #[test]
        fn corrupt_value_is_rejected_or_usable(
            encoding in prop_oneof![Just(Encoding::Sparse), Just(Encoding::Dense)],
            changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
            suffix in vec(any::<u8>(), 0..2),
        ) {
            let mut sketch = Sketch { encoding, ..Sketch::empty() };
            for element in 0..30 {
                sketch.registers.add(&[element]);
            }
            let mut value = [sketch.encode(), suffix].concat();
            for (index, byte) in changes {
                *index.get_mut(&mut value) = byte;
            }
            match Sketch::decode(&value) {
                Ok(decoded) => prop_assert!(decoded.registers.estimate() > 0),
                Err(error) => prop_assert!(matches!(error.code(), "WRONGTYPE" | "INVALIDOBJ")),
            }
        }
    }

    #[test]
    fn runs_that_exceed_or_miss_registers_are_corrupt() {
        for body in
            [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xff\x80", b"\x7f\xfe\x83", &[0x7f; 1 << 20]]
        {
            let value = [&header(Encoding::Sparse)[..], body].concat();
            assert_eq!(Sketch::decode(&value).unwrap_err().code(), "INVALIDOBJ");
        }
    }

    #[test]
    fn registers_beyond_highest_rank_have_estimate() {
        let value = [header(Encoding::Dense), vec![u8::MAX; DENSE_BYTES]].concat();
        assert_eq!(Sketch::decode(&value).unwrap().registers.estimate(), i64::MAX);
    }
}
