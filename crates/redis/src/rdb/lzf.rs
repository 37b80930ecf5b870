//! Decompresses the LZF format of liblzf. The crate `lzf` is no longer maintained.

/// A control byte below this starts a run of literal bytes, and any other a copy of earlier output.
const FIRST_COPY: u8 = 0x20;
/// A copy with this length in its control byte adds a further byte to it.
const LONG_COPY: usize = 7;
const MIN_COPY_BYTES: usize = 2;

/// Returns `None` unless `input` yields exactly `len` bytes.
pub(super) fn decompress(mut input: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut output = Vec::new();
    while let Some(&control) = input.split_off_first() {
        if control < FIRST_COPY {
            output.extend_from_slice(input.split_off(..usize::from(control) + 1)?);
        } else {
            let mut copy_len = usize::from(control >> 5);
            if copy_len == LONG_COPY {
                copy_len += usize::from(*input.split_off_first()?);
            }
            let distance = u16::from_be_bytes([control & 0x1f, *input.split_off_first()?]);
            let start = output.len().checked_sub(usize::from(distance) + 1)?;
            // The copy may overlap its own output.
            for index in start..start + copy_len + MIN_COPY_BYTES {
                output.push(output[index]);
            }
        }
        if output.len() > len {
            return None;
        }
    }
    (output.len() == len).then_some(output)
}
