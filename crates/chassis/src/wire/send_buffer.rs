//! The bytes that wait for the socket.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::AsyncWrite;

use super::reply::Encoded;

/// A part up to this size is copied, so that small replies share one buffer and one TLS record.
const MAX_COPIED_BYTES: usize = 8 << 10;

/// The size up to which contiguous replies are joined.
const MAX_TAIL_BYTES: usize = 64 << 10;

/// Maximum number of parts in one system call.
const MAX_SLICES: usize = 64;

/// A queue of bytes that holds no buffer while it is empty.
#[derive(Debug, Default)]
pub(super) struct SendBuffer {
    parts: VecDeque<Bytes>,
    /// The bytes of the first part that the socket has taken.
    written: usize,
    /// The bytes after all parts, to which small replies are appended.
    tail: Vec<u8>,
    len: usize,
}

impl SendBuffer {
    /// Returns the bytes in memory. A part counts until all of it has been written.
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn append(&mut self, encoded: Encoded) {
        self.len += encoded.len();
        match encoded {
            Encoded::Contiguous(bytes) if self.tail.is_empty() => self.tail = bytes,
            // A backlog in one growing buffer would be copied again and again, and freed only at its end.
            Encoded::Contiguous(bytes) if self.tail.len() + bytes.len() > MAX_TAIL_BYTES => {
                self.seal_tail();
                self.tail = bytes;
            }
            Encoded::Contiguous(bytes) => self.tail.extend_from_slice(&bytes),
            Encoded::Parts(parts) => {
                let copied =
                    parts.iter().map(Bytes::len).take_while(|len| *len <= MAX_COPIED_BYTES);
                self.tail.reserve(copied.sum());
                for part in parts {
                    self.append_part(part);
                }
            }
        }
    }

    fn append_part(&mut self, part: Bytes) {
        if part.len() <= MAX_COPIED_BYTES {
            self.tail.extend_from_slice(&part);
        } else {
            self.seal_tail();
            self.parts.push_back(part);
        }
    }

    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            self.parts.push_back(std::mem::take(&mut self.tail).into());
        }
    }

    /// Offers the unwritten bytes to `socket`. The caller passes the result to [`Self::advance`].
    pub(super) fn poll_write(
        &self,
        socket: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let Some(first) = self.parts.front() else {
            return Pin::new(socket).poll_write(cx, &self.tail);
        };
        let later_parts = self.parts.iter().skip(1).map(|part| &part[..]);
        let unwritten =
            [&first[self.written..]].into_iter().chain(later_parts).chain([&*self.tail]);
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let mut count = 0;
        for (slice, bytes) in slices.iter_mut().zip(unwritten.filter(|bytes| !bytes.is_empty())) {
            *slice = IoSlice::new(bytes);
            count += 1;
        }
        Pin::new(socket).poll_write_vectored(cx, &slices[..count])
    }

    /// Returns the parts that are complete once the socket has taken `len` further bytes.
    pub(super) fn completed_by(&self, len: usize) -> impl Iterator<Item = &Bytes> {
        let written = self.written + len;
        let mut end = 0;
        self.parts.iter().take_while(move |part| {
            end += part.len();
            end <= written
        })
    }

    /// Records that the socket has taken `len` bytes, and frees the parts that are complete.
    pub(super) fn advance(&mut self, len: usize) {
        self.written += len;
        if self.written == self.len {
            *self = Self::default();
            return;
        }
        while let Some(first) = self.parts.front()
            && self.written >= first.len()
        {
            self.written -= first.len();
            self.len -= first.len();
            self.parts.pop_front();
        }
        // Appending to a tail that is partly written would keep its written bytes in memory forever.
        if self.parts.is_empty() {
            self.seal_tail();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use proptest::prelude::*;

    use super::*;

    /// Writes at most `max` bytes to `received`.
    fn write(buffer: &mut SendBuffer, received: &mut Vec<u8>, max: usize) {
        let mut offered = Vec::new();
        let polled = buffer.poll_write(&mut offered, &mut Context::from_waker(Waker::noop()));
        assert!(polled.is_ready());
        offered.truncate(max);
        buffer.advance(offered.len());
        received.extend_from_slice(&offered);
    }

    proptest! {
            #![proptest_config(ProptestConfig::with_cases(64))]

            #[test]
            fn partial_writes_between_appends_keep_every_byte_in_order(
                steps in prop::collection::vec((0..20_000_usize, any::<bool>(), 0..20_000_usize), 1..20),
            ) {
                let mut buffer = SendBuffer::default();
                let mut sent = Vec::new();
                let mut received = Vec::new();
                for (index, (len, is_part, written)) in steps.into_iter().enumerate() {
                    let bytes = vec![index as u8; len];
                    sent.extend_from_slice(&bytes);
                    buffer.append(if is_part {
    Encoded::Parts(vec![bytes.into()])
    } else {
    Encoded::Contiguous(bytes)
    });
                    write(&mut buffer, &mut received, written);
                }
                while buffer.len() > 0 {
                    write(&mut buffer, &mut received, 30_000);
                }
                prop_assert!(received == sent);
                prop_assert_eq!(buffer.tail.capacity() + buffer.parts.capacity(), 0);
            }
        }
}
