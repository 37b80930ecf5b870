//! The CRC-32C of Quartet's files and protocols.
//!
//! This crate is internal to Quartet, so any release may change its items.
//!
//! A node verifies every log entry that it reads. From 16 KiB on, `crc-fast` does that in half the
//! time of the crate `crc32c`, which the tests use as a second implementation.

use crc_fast::{CrcAlgorithm, Digest};

/// Returns the checksum of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Returns the checksum of some earlier bytes, whose checksum is `earlier`, followed by `bytes`.
#[must_use]
pub fn crc32c_append(earlier: u32, bytes: &[u8]) -> u32 {
    // A checksum is the inverted state.
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!earlier));
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_match_rfc_3720() {
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa);
        assert_eq!(crc32c(&[0xff; 32]), 0x62a8_ab43);
    }

    /// The library chooses its instructions by the length and the alignment of the input.
    #[test]
    fn every_length_and_alignment_matches_second_implementation() {
        let bytes: Vec<u8> = (0..70_000_u32).map(|at| (at * 31 + at / 251) as u8).collect();
        for len in (0..2_100).chain([16_383, 16_384, 65_537]) {
            for start in 0..16 {
                let input = &bytes[start..start + len];
                let expected = ::crc32c::crc32c(input);
                assert_eq!(crc32c(input), expected, "{len} bytes at {start}");
                let (head, tail) = input.split_at(len * start / 15);
                assert_eq!(crc32c_append(crc32c(head), tail), expected, "{len} bytes at {start}");
            }
        }
    }
}
