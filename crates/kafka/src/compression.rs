//! The codecs of record batches. Decompression stops at a limit.

use std::cell::Cell;
use std::io::{Read, Write as _};

use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use serde::{Deserialize, Serialize};
use zstd::zstd_safe::{DCtx, InBuffer, OutBuffer, ResetDirective, get_error_name};

use crate::{Error, ErrorCode};

/// The numbers of the codecs in the attributes of a batch.
pub(crate) const UNCOMPRESSED: i16 = 0;
pub(crate) const GZIP: i16 = 1;
pub(crate) const SNAPPY: i16 = 2;
pub(crate) const LZ4: i16 = 3;
pub(crate) const ZSTD: i16 = 4;

/// The start of the framing in which the Java and Python clients send Snappy.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
/// The version of that framing, and the oldest version that can read it.
const XERIAL_VERSIONS: [u8; 8] = [0, 0, 0, 1, 0, 0, 0, 1];
const XERIAL_HEADER_BYTES: usize = XERIAL_MAGIC.len() + XERIAL_VERSIONS.len();
/// A thread keeps its Zstandard decoder for the next batch unless the window has grown beyond this size.
const MAX_REUSED_ZSTD_BYTES: usize = 8 << 20;
/// The size of the blocks in that framing, as in the Java client.
const XERIAL_BLOCK_BYTES: usize = 32 << 10;
/// The flag of an LZ4 frame whose blocks do not refer to earlier ones, and its position.
const LZ4_INDEPENDENT_BLOCKS: u8 = 0x20;
const LZ4_FLAGS_AT: usize = 4;
/// The first size of the output, as a multiple of the input and in bytes.
const EXPECTED_RATIO: usize = 8;
const MIN_OUTPUT_BYTES: usize = 4 << 10;

thread_local! {
    /// Creating a decoder costs more than decompressing a small batch.
    static ZSTD_DECODER: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
}

/// A compression codec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Codec {
    #[default]
    Uncompressed,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// A codec with its level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Compression {
    pub codec: Codec,
    /// `None` is the codec's default. Snappy and LZ4 have only one level here.
    pub level: Option<i32>,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Self {
        Self { codec, level: None }
    }
}

impl Compression {
    /// Compresses `plain` in the framing that Kafka's clients expect.
    #[must_use]
    pub fn compress(self, plain: &[u8]) -> Vec<u8> {
        append_compressed(self, plain, Vec::new())
    }
}

impl Codec {
    /// The number in the attributes of a batch.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Reverses [`Self::number`].
    pub fn from_number(number: u8) -> Result<Self, Error> {
        let all = [Self::Uncompressed, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];
        let codec = all.get(usize::from(number)).copied();
        codec.ok_or_else(|| ErrorCode::UnsupportedCompressionType.into())
    }

    /// The value of `compression.type` that selects it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uncompressed => "uncompressed",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Fails if the result would have more than `max_bytes`.
    pub fn decompress(self, input: &[u8], max_bytes: usize) -> Result<Vec<u8>, Error> {
        decompress(self.number().into(), input, max_bytes)
    }

    /// Like [`Self::decompress`], but passes the size of the output to `reserve` before it grows.
    pub(crate) fn decompress_reserving(
        self,
        input: &[u8],
        max_bytes: usize,
        reserve: &mut dyn FnMut(usize) -> Result<(), Error>,
    ) -> Result<Vec<u8>, Error> {
        decompress_into(self.number().into(), input, Output::new(input, max_bytes, reserve))
    }

    /// Returns false for valid input that Kafka's Java client cannot decompress.
    pub(crate) fn is_portable(self, input: &[u8]) -> bool {
        let flags = input.get(LZ4_FLAGS_AT);
        self != Self::Lz4 || flags.is_some_and(|flags| flags & LZ4_INDEPENDENT_BLOCKS != 0)
    }
}

/// Appends the compressed form of `plain` to `output`.
pub(crate) fn append_compressed(
    compression: Compression,
    plain: &[u8],
    output: Vec<u8>,
) -> Vec<u8> {
    try_compress(compression, plain, output).expect("compressing into a Vec cannot fail")
}

fn try_compress(
    compression: Compression,
    plain: &[u8],
    mut output: Vec<u8>,
) -> std::io::Result<Vec<u8>> {
    match compression.codec {
        Codec::Uncompressed => output.extend_from_slice(plain),
        Codec::Gzip => {
            // Kafka's default level is -1.
            let level = compression.level.and_then(|level| u32::try_from(level.min(9)).ok());
            let level = level.map_or_else(flate2::Compression::default, flate2::Compression::new);
            let mut encoder = flate2::write::GzEncoder::new(output, level);
            encoder.write_all(plain)?;
            output = encoder.finish()?;
        }
        Codec::Snappy => {
            output.extend_from_slice(XERIAL_MAGIC);
            output.extend_from_slice(&XERIAL_VERSIONS);
            let mut encoder = snap::raw::Encoder::new();
            for block in plain.chunks(XERIAL_BLOCK_BYTES) {
                let compressed = encoder.compress_vec(block)?;
                output.extend_from_slice(&(compressed.len() as u32).to_be_bytes());
                output.extend_from_slice(&compressed);
            }
        }
        Codec::Lz4 => {
            let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
            let mut encoder = FrameEncoder::with_frame_info(frame, output);
            encoder.write_all(plain)?;
            output = encoder.finish()?;
        }
        Codec::Zstd => {
            let level = compression.level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
            output.extend_from_slice(&zstd::bulk::compress(plain, level)?);
        }
    }
    Ok(output)
}

pub(crate) fn decompress(codec: i16, input: &[u8], max_bytes: usize) -> Result<Vec<u8>, Error> {
    decompress_into(codec, input, Output::new(input, max_bytes, &mut |_| Ok(())))
}

fn decompress_into(codec: i16, input: &[u8], mut output: Output<'_>) -> Result<Vec<u8>, Error> {
    match codec {
        UNCOMPRESSED => output.read(input)?,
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
            let mut decoder = ZSTD_DECODER.take().unwrap_or_else(DCtx::create);
            let result = output.zstd(&mut decoder, input);
            let is_reset = decoder.reset(ResetDirective::SessionOnly).is_ok();
            if is_reset && decoder.sizeof() <= MAX_REUSED_ZSTD_BYTES {
                ZSTD_DECODER.set(Some(decoder));
            }
            result?;
        }
        _ => return Err(ErrorCode::UnsupportedCompressionType.into()),
    }
    Ok(output.bytes)
}

struct Output<'a> {
    bytes: Vec<u8>,
    max_bytes: usize,
    /// The size of the first allocation.
    expected_bytes: usize,
    reserve: &'a mut dyn FnMut(usize) -> Result<(), Error>,
}

impl<'a> Output<'a> {
    fn new(
        input: &[u8],
        max_bytes: usize,
        reserve: &'a mut dyn FnMut(usize) -> Result<(), Error>,
    ) -> Self {
        let expected_bytes = input.len().saturating_mul(EXPECTED_RATIO).max(MIN_OUTPUT_BYTES);
        Self { bytes: Vec::new(), max_bytes, expected_bytes, reserve }
    }

    /// Makes the capacity at least `needed`, which may exceed the limit by one byte to detect more input.
    fn grow_to(&mut self, needed: usize) -> Result<(), Error> {
        if needed > self.bytes.capacity() {
            let wanted = needed.max(2 * self.bytes.capacity()).max(self.expected_bytes);
            let capacity = wanted.min(self.max_bytes.saturating_add(1));
            (self.reserve)(capacity)?;
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        Ok(())
    }

    fn read(&mut self, mut decoder: impl Read) -> Result<(), Error> {
        loop {
            self.grow_to(self.bytes.len() + 1)?;
            let spare = self.bytes.capacity() - self.bytes.len();
            let mut step = decoder.by_ref().take(spare as u64);
            let count = step.read_to_end(&mut self.bytes).map_err(invalid)?;
            self.check(self.bytes.len())?;
            if count < spare {
                return Ok(());
            }
        }
    }

    /// Decodes any number of frames.
    fn zstd(&mut self, decoder: &mut DCtx<'_>, input: &[u8]) -> Result<(), Error> {
        let mut source = InBuffer::around(input);
        loop {
            let len = self.bytes.len();
            self.grow_to(len + 1)?;
            let mut target = OutBuffer::around_pos(&mut self.bytes, len);
            let step = decoder.decompress_stream(&mut target, &mut source);
            let is_frame_complete = step.map_err(|code| invalid(get_error_name(code)))? == 0;
            self.check(self.bytes.len())?;
            if source.pos() < input.len() {
                continue;
            }
            if is_frame_complete {
                return Ok(());
            }
            if self.bytes.len() < self.bytes.capacity() {
                return Err(truncated());
            }
        }
    }

    fn snappy(&mut self, block: &[u8]) -> Result<(), Error> {
        let start = self.bytes.len();
        let end = start + snap::raw::decompress_len(block).map_err(invalid)?;
        self.check(end)?;
        self.grow_to(end)?;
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
    use super::*;

    fn compressed(plain: &[u8]) -> Vec<(i16, Vec<u8>)> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let mut lz4 = FrameEncoder::new(Vec::new());
        gzip.write_all(plain).unwrap();
        lz4.write_all(plain).unwrap();
        let snappy = |plain| snap::raw::Encoder::new().compress_vec(plain).unwrap();
        let mut xerial = [XERIAL_MAGIC, &[0, 0, 0, 1, 0, 0, 0, 1]].concat();
        for block in plain.chunks(1000).map(snappy) {
            xerial.extend(u32::try_from(block.len()).unwrap().to_be_bytes().iter().chain(&block));
        }
        let zstd_frames =
            plain.chunks(3000).flat_map(|chunk| zstd::bulk::compress(chunk, 1).unwrap());
        vec![
            (GZIP, gzip.finish().unwrap()),
            (SNAPPY, snappy(plain)),
            (SNAPPY, xerial),
            (LZ4, lz4.finish().unwrap()),
            (ZSTD, zstd_frames.collect()),
        ]
    }

    #[test]
    fn output_of_every_codec_grows_only_after_its_reservation() {
        let plain = b"0123456789".repeat(50_000);
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let input = Compression::from(codec).compress(&plain);
            assert!(input.len() < plain.len() / 10 && codec.is_portable(&input), "{codec:?}");
            let mut reserved = 0;
            let mut reserve = |bytes| {
                reserved = bytes;
                Ok(())
            };
            let output = codec.decompress_reserving(&input, plain.len(), &mut reserve).unwrap();
            assert!(output == plain && output.capacity() == reserved, "{codec:?}");
            let mut reject = |_| Err(ErrorCode::NotEnoughReplicas.into());
            let error = codec.decompress_reserving(&input, plain.len(), &mut reject).unwrap_err();
            assert_eq!(error.code, ErrorCode::NotEnoughReplicas);
        }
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
