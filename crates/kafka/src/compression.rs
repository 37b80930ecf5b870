//! Decompresses the records of a batch, up to a limit.

use std::io::Read;

use ruzstd::decoding::StreamingDecoder;

use crate::{Error, ErrorCode};

/// The numbers of the codecs in the attributes of a batch.
pub(crate) const UNCOMPRESSED: i16 = 0;
pub(crate) const GZIP: i16 = 1;
pub(crate) const SNAPPY: i16 = 2;
pub(crate) const LZ4: i16 = 3;
pub(crate) const ZSTD: i16 = 4;

/// The start of the framing in which the Java and Python clients send Snappy.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
/// The magic and two version numbers.
const XERIAL_HEADER_BYTES: usize = 16;
/// A Zstandard decoder holds its whole window in memory. Levels up to 20 stay within this size.
const MAX_ZSTD_WINDOW_BYTES: u64 = 32 << 20;

pub(crate) fn decompress(codec: i16, mut input: &[u8], max_bytes: usize) -> Result<Vec<u8>, Error> {
    let mut output = Output { bytes: Vec::new(), max_bytes };
    match codec {
        GZIP => output.read(flate2::bufread::MultiGzDecoder::new(input))?,
        SNAPPY if input.starts_with(XERIAL_MAGIC) => {
            let mut blocks = input.get(XERIAL_HEADER_BYTES..).ok_or_else(truncated)?;
            while !blocks.is_empty() {
                let (len, rest) = blocks.split_first_chunk().ok_or_else(truncated)?;
                blocks = rest;
                let len = u32::from_be_bytes(*len) as usize;
                output.snappy(blocks.split_off(..len).ok_or_else(truncated)?)?;
            }
        }
        SNAPPY => output.snappy(input)?,
        LZ4 => output.read(lz4_flex::frame::FrameDecoder::new(input))?,
        ZSTD => {
            while !input.is_empty() {
                let frame =
                    StreamingDecoder::new_with_max_window_size(&mut input, MAX_ZSTD_WINDOW_BYTES);
                output.read(frame.map_err(invalid)?)?;
            }
        }
        _ => return Err(ErrorCode::UnsupportedCompressionType.into()),
    }
    Ok(output.bytes)
}

struct Output {
    bytes: Vec<u8>,
    max_bytes: usize,
}

impl Output {
    fn read(&mut self, decoder: impl Read) -> Result<(), Error> {
        let allowed = self.max_bytes - self.bytes.len();
        decoder.take(allowed as u64 + 1).read_to_end(&mut self.bytes).map_err(invalid)?;
        self.check(self.bytes.len())
    }

    fn snappy(&mut self, block: &[u8]) -> Result<(), Error> {
        let start = self.bytes.len();
        let end = start + snap::raw::decompress_len(block).map_err(invalid)?;
        self.check(end)?;
        self.bytes.resize(end, 0);
        let output = &mut self.bytes[start..];
        snap::raw::Decoder::new().decompress(block, output).map(drop).map_err(invalid)
    }

    fn check(&self, len: usize) -> Result<(), Error> {
        let max = self.max_bytes;
        if len <= max {
            return Ok(());
        }
        Err(ErrorCode::MessageTooLarge
            .with(format_args!("the batch has more than {max} bytes after decompression")))
    }
}

fn truncated() -> Error {
    invalid("the data is truncated")
}

/// The checksum of the batch was correct, so a retry would fail too.
fn invalid(cause: impl std::fmt::Display) -> Error {
    ErrorCode::InvalidRecord.with(format_args!("cannot decompress the batch: {cause}"))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn compressed(plain: &[u8]) -> Vec<(i16, Vec<u8>)> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        gzip.write_all(plain).unwrap();
        lz4.write_all(plain).unwrap();
        let snappy = |plain| snap::raw::Encoder::new().compress_vec(plain).unwrap();
        let mut xerial = [XERIAL_MAGIC, &[0, 0, 0, 1, 0, 0, 0, 1]].concat();
        for block in plain.chunks(1000).map(snappy) {
            xerial.extend(u32::try_from(block.len()).unwrap().to_be_bytes().iter().chain(&block));
        }
        let level = ruzstd::encoding::CompressionLevel::Fastest;
        let zstd_frames =
            plain.chunks(3000).flat_map(|chunk| ruzstd::encoding::compress_to_vec(chunk, level));
        vec![
            (GZIP, gzip.finish().unwrap()),
            (SNAPPY, snappy(plain)),
            (SNAPPY, xerial),
            (LZ4, lz4.finish().unwrap()),
            (ZSTD, zstd_frames.collect()),
        ]
    }

    #[test]
    fn every_codec_stops_at_limit_and_rejects_truncated_input() {
        let plain = b"0123456789".repeat(500);
        for (codec, input) in compressed(&plain) {
            assert_eq!(decompress(codec, &input, 5000).unwrap(), plain, "{codec}");
            let code = |input, max| decompress(codec, input, max).unwrap_err().code;
            assert_eq!(code(&input, 4999), ErrorCode::MessageTooLarge, "{codec}");
            assert_eq!(code(&input[..input.len() - 9], 5000), ErrorCode::InvalidRecord, "{codec}");
        }
    }
}
