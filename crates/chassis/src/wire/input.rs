//! The bytes that a client has sent and the protocol has not consumed, and their memory.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::budget::{Budget, Charge};
use crate::chunk_reader::{CHUNK_BYTES, read_chunk};

/// Minimum free space for a read into a buffer that already has bytes.
const MIN_READ_BYTES: usize = 4 << 10;

/// A frame's buffer starts with at most this size, and then doubles as its bytes arrive. The declared
/// length alone thus takes little memory.
const FIRST_FRAME_BYTES: usize = 128 << 10;

/// The unconsumed input of a connection.
///
/// A protocol whose frames declare their length uses [`Self::peek`] and [`Self::take_frame`]. Any other
/// parses [`Self::buffer`].
#[derive(Debug)]
pub struct Input {
    buffer: BytesMut,
    /// The size, with its prefix, of the frame that [`Self::take_frame`] has found incomplete.
    awaited_frame: Option<usize>,
    /// The bytes that have arrived with the end of that frame. They are kept apart, so that the frame
    /// can take the whole buffer without a copy.
    after_frame: Bytes,
    charge: Charge,
    budget: Budget,
}

/// One complete frame.
#[derive(Debug)]
#[non_exhaustive]
pub struct Frame {
    /// The frame without its prefix.
    pub bytes: Bytes,
    /// The frame's share of the memory budget. Keep it for as long as the request holds the bytes.
    pub charge: Charge,
}

/// The result of [`Input::reserve`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capacity {
    Available,
    LimitReached,
    BudgetExhausted,
}

/// The result of [`Input::read_from`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Read {
    /// The read has filled its buffer, so more bytes have probably arrived.
    Full,
    Partial,
    End,
}

impl Read {
    const fn of(len: usize, space: usize) -> Self {
        match len {
            0 => Self::End,
            _ if len == space => Self::Full,
            _ => Self::Partial,
        }
    }
}

impl Input {
    pub(super) fn new(budget: Budget) -> Self {
        Self {
            buffer: BytesMut::new(),
            awaited_frame: None,
            after_frame: Bytes::new(),
            charge: budget.charge(),
            budget,
        }
    }

    /// Returns the first `N` bytes without consuming them, or `None` if fewer have arrived.
    #[must_use]
    pub fn peek<const N: usize>(&self) -> Option<[u8; N]> {
        self.buffer.first_chunk().copied()
    }

    /// Returns the input without consuming it, for a frame whose header has no fixed size.
    #[must_use]
    pub fn unconsumed(&self) -> &[u8] {
        &self.buffer
    }

    /// Returns the input to a parser, which removes the bytes that it has consumed.
    pub fn buffer(&mut self) -> &mut BytesMut {
        if self.awaited_frame.take().is_some() {
            self.buffer.extend_from_slice(&std::mem::take(&mut self.after_frame));
        }
        &mut self.buffer
    }

    /// Removes a prefix of `prefix_len` bytes and the `len` bytes after it. Returns `None` until all of
    /// them have arrived, which must happen within the transfer timeout.
    ///
    /// The protocol must check `len` against its limit first.
    pub fn take_frame(&mut self, prefix_len: usize, len: usize) -> Option<Frame> {
        let total = prefix_len.saturating_add(len);
        if self.awaited_frame == Some(total) && self.buffer.len() == total {
            self.awaited_frame = None;
            let rest = BytesMut::from(std::mem::take(&mut self.after_frame));
            let mut bytes = std::mem::replace(&mut self.buffer, rest).freeze();
            bytes.advance(prefix_len);
            let mut charge = std::mem::replace(&mut self.charge, self.budget.charge());
            charge.try_overdraw(len as u64);
            return Some(Frame { bytes, charge });
        }
        let buffer = self.buffer();
        let Some(content) = buffer.get(prefix_len..total) else {
            self.awaited_frame = Some(total);
            return None;
        };
        // A slice would keep the whole buffer alive for as long as the request holds the frame.
        let bytes = Bytes::copy_from_slice(content);
        buffer.advance(total);
        let mut charge = self.budget.charge();
        charge.try_overdraw(len as u64);
        Some(Frame { bytes, charge })
    }

    pub(super) fn len(&self) -> usize {
        self.buffer.len()
    }

    pub(super) const fn awaits_frame(&self) -> bool {
        self.awaited_frame.is_some()
    }

    /// Frees all input, for a connection that is closing.
    pub(super) fn clear(&mut self) {
        *self = Self::new(self.budget.clone());
    }

    /// Prepares the buffer for a read, unless it would then exceed `limit`. It also charges the
    /// `retained` bytes of the session.
    pub(super) fn reserve(&mut self, limit: usize, retained: usize) -> Capacity {
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
        }
        let capacity = match self.awaited_frame {
            Some(total) => self.reserve_for_frame(total, limit, retained),
            None => self.reserve_for_stream(limit, retained),
        };
        if capacity != Capacity::Available {
            self.charge.try_overdraw((retained + self.buffer.capacity()) as u64);
        }
        capacity
    }

    fn reserve_for_stream(&mut self, limit: usize, retained: usize) -> Capacity {
        let len = self.buffer.len();
        if len >= limit {
            return Capacity::LimitReached;
        }
        // The buffer doubles when it is full.
        if self.charge.resize((retained + 2 * len) as u64).is_err() {
            return Capacity::BudgetExhausted;
        }
        if len > 0 {
            self.buffer.reserve(MIN_READ_BYTES);
        }
        Capacity::Available
    }

    fn reserve_for_frame(&mut self, total: usize, limit: usize, retained: usize) -> Capacity {
        let len = self.buffer.len();
        if total > limit || len == total {
            return Capacity::LimitReached;
        }
        if self.buffer.capacity() >= total.min(len + CHUNK_BYTES) {
            return Capacity::Available;
        }
        let capacity = total.min(FIRST_FRAME_BYTES.max(2 * len));
        if self.charge.resize((retained + capacity) as u64).is_err() {
            return Capacity::BudgetExhausted;
        }
        // `reserve` could allocate nearly twice the size of the frame.
        let mut larger = BytesMut::with_capacity(capacity);
        larger.extend_from_slice(&self.buffer);
        self.buffer = larger;
        Capacity::Available
    }

    /// Reads once, after [`Self::reserve`] has found capacity. It is cancel-safe.
    pub(super) async fn read_from(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Read> {
        let missing = self.awaited_frame.map_or(usize::MAX, |total| total - self.buffer.len());
        if missing < CHUNK_BYTES {
            // One system call gets the end of the frame and the start of the next ones.
            let mut chunk = read_chunk(stream).await?;
            let read = Read::of(chunk.len(), CHUNK_BYTES);
            self.buffer.extend_from_slice(&chunk.split_to(missing.min(chunk.len())));
            self.after_frame = chunk;
            return Ok(read);
        }
        if self.buffer.capacity() == 0 {
            // The connection allocates nothing until bytes have arrived.
            self.buffer = read_chunk(stream).await?.into();
            return Ok(Read::of(self.buffer.len(), CHUNK_BYTES));
        }
        let space = missing.min(self.buffer.capacity() - self.buffer.len());
        let len = stream.read_buf(&mut (&mut self.buffer).limit(space)).await?;
        Ok(Read::of(len, space))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proptest::prelude::*;
    use telemetry::metrics::Registry;

    use super::*;

    fn next_frame(input: &mut Input) -> Option<Frame> {
        let len = u32::from_be_bytes(input.peek()?);
        input.take_frame(4, len as usize)
    }

    fn read(input: &mut Input, bytes: &mut &[u8]) {
        assert_eq!(input.reserve(usize::MAX, 0), Capacity::Available);
        input.read_from(bytes).now_or_never().unwrap().unwrap();
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn frames_are_complete_however_their_bytes_arrive(
            lens in prop::collection::vec(prop_oneof![0..40_usize, 0..300_000_usize], 1..6),
            segment_bytes in prop_oneof![100..200_usize, 200..100_000_usize],
        ) {
            let mut sent = Vec::new();
            let mut stream = Vec::new();
            for (index, len) in lens.into_iter().enumerate() {
                let frame = vec![index as u8 + 1; len];
                stream.extend_from_slice(&(len as u32).to_be_bytes());
                stream.extend_from_slice(&frame);
                sent.push(frame);
            }
            let budget = Budget::new(1 << 30, &Registry::default());
            let mut input = Input::new(budget.clone());
            let mut received = Vec::new();
            for mut segment in stream.chunks(segment_bytes) {
                while !segment.is_empty() {
                    read(&mut input, &mut segment);
                    while let Some(frame) = next_frame(&mut input) {
                        received.push(frame.bytes.to_vec());
                    }
                }
            }
            prop_assert!(received == sent);
            input.reserve(usize::MAX, 0);
            prop_assert_eq!(input.buffer.capacity(), 0);
            prop_assert_eq!(budget.used(), 0);
        }
    }

    #[test]
    fn declared_length_takes_only_first_buffer_from_budget() {
        let budget = Budget::new(1 << 30, &Registry::default());
        let mut input = Input::new(budget.clone());
        read(&mut input, &mut &(32_u32 << 20).to_be_bytes()[..]);
        assert!(next_frame(&mut input).is_none());
        assert_eq!(input.reserve(usize::MAX, 0), Capacity::Available);
        assert_eq!(budget.used(), FIRST_FRAME_BYTES as u64);
        assert_eq!(input.reserve(1 << 20, 0), Capacity::LimitReached);
    }
}
