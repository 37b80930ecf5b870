//! Reads from a connection without holding a buffer while it is idle.
//!
//! Each read goes to the stack, and only the bytes that have arrived are copied to the heap.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};

/// The maximum size of a chunk.
pub const CHUNK_BYTES: usize = 16 * 1024;

/// Reads the bytes that have arrived. The chunk is empty at the end of the stream.
pub fn poll_chunk(
    reader: &mut (impl AsyncRead + Unpin),
    cx: &mut Context<'_>,
) -> Poll<io::Result<Bytes>> {
    let mut buffer = [MaybeUninit::uninit(); CHUNK_BYTES];
    let mut buffer = ReadBuf::uninit(&mut buffer);
    ready!(Pin::new(reader).poll_read(cx, &mut buffer))?;
    Poll::Ready(Ok(Bytes::copy_from_slice(buffer.filled())))
}

/// The asynchronous form of [`poll_chunk`].
pub async fn read_chunk(mut reader: impl AsyncRead + Unpin) -> io::Result<Bytes> {
    poll_fn(|cx| poll_chunk(&mut reader, cx)).await
}

/// Like tokio's `BufReader`, but it holds memory only for bytes that have not been consumed.
#[derive(Debug)]
pub struct ChunkReader<R> {
    inner: R,
    unread: Bytes,
}

impl<R> ChunkReader<R> {
    /// Wraps a reader.
    pub const fn new(inner: R) -> Self {
        Self { inner, unread: Bytes::new() }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for ChunkReader<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { inner, unread } = self.get_mut();
        if unread.is_empty() {
            if buffer.remaining() >= CHUNK_BYTES {
                return Pin::new(inner).poll_read(cx, buffer);
            }
            *unread = ready!(poll_chunk(inner, cx))?;
        }
        buffer.put_slice(&unread.split_to(unread.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn small_and_large_reads_return_every_byte_in_order() {
        let sent: Vec<u8> = (0..100_000_u32).flat_map(u32::to_be_bytes).collect();
        let mut reader = ChunkReader::new(&sent[..]);
        let mut received = Vec::new();
        for len in [4, 1, 3 * CHUNK_BYTES, 7, CHUNK_BYTES].into_iter().cycle() {
            let mut buffer = vec![0; len];
            match reader.read(&mut buffer).await.unwrap() {
                0 => break,
                read => received.extend_from_slice(&buffer[..read]),
            }
        }
        assert_eq!(received, sent);
    }
}
