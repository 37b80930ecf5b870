//! Low-overhead reader for endless chunked responses, such as SSE streams.
//!
//! All streams of a thread read into one shared buffer, which therefore stays in the CPU cache. The
//! data is processed in place.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::ready;

use anyhow::{Context, bail, ensure};
use bytes::{Bytes, BytesMut};
use http::Request;
use httparse::Status;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;

use super::connection::Endpoint;
use super::raw::{self, EncodedRequest, MAX_HEADERS};

const READ_BUFFER_BYTES: usize = 128 << 10;
/// Limit on a chunk-size line, including chunk extensions.
const MAX_SIZE_LINE_BYTES: usize = 256;

/// The read buffer that the streams of one thread share.
pub(crate) struct ReadBuffer(RefCell<Box<[u8]>>);

impl Default for ReadBuffer {
    fn default() -> Self {
        Self(RefCell::new(vec![0; READ_BUFFER_BYTES].into()))
    }
}

pub(crate) struct Stream {
    socket: TcpStream,
    chunks: ChunkDecoder,
    /// Body bytes that were read together with the headers.
    buffered: BytesMut,
}

impl Stream {
    /// Sends the request and waits for the response headers.
    pub(crate) async fn open(
        endpoint: &Endpoint,
        request: &Request<Bytes>,
    ) -> anyhow::Result<Self> {
        let mut socket = endpoint.connect().await?;
        let mut output = Vec::new();
        EncodedRequest::new(request).write(&raw::host_header(endpoint), &mut output);
        socket.write_all(&output).await.context("cannot send the request")?;
        let mut buffered = BytesMut::new();
        loop {
            let read = socket.read_buf(&mut buffered).await.context("cannot read the response")?;
            ensure!(read != 0, "the server closed the connection without a complete response");
            if let Some(head) = headers_len(&buffered)? {
                let _ = buffered.split_to(head);
                return Ok(Self { socket, chunks: ChunkDecoder::default(), buffered });
            }
        }
    }

    /// Waits for body data and passes it to `on_data`, possibly in several calls.
    pub(crate) async fn read(
        &mut self,
        shared: &ReadBuffer,
        mut on_data: impl FnMut(&[u8]),
    ) -> anyhow::Result<()> {
        if !self.buffered.is_empty() {
            return self.chunks.feed(&self.buffered.split(), on_data);
        }
        poll_fn(|cx| {
            let mut shared = shared.0.borrow_mut();
            let mut buffer = ReadBuf::new(&mut shared);
            let read = Pin::new(&mut self.socket).poll_read(cx, &mut buffer);
            let read = ready!(read).context("cannot read the stream").and_then(|()| {
                ensure!(!buffer.filled().is_empty(), "the server closed the connection mid-stream");
                self.chunks.feed(buffer.filled(), &mut on_data)
            });
            read.into()
        })
        .await
    }
}

/// Returns the length of the response headers, or `None` if they are incomplete. Fails unless the
/// response is a chunked 200.
fn headers_len(input: &[u8]) -> anyhow::Result<Option<usize>> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    let Status::Complete(len) = response.parse(input).context("invalid HTTP/1.1 response")? else {
        return Ok(None);
    };
    let code = response.code.unwrap_or(0);
    ensure!(code == 200, "the server returned {code}: {}", String::from_utf8_lossy(&input[len..]));
    let mut headers = response.headers.iter();
    let is_chunked = headers.any(|header| {
        header.name.eq_ignore_ascii_case("transfer-encoding")
            && header.value.eq_ignore_ascii_case(b"chunked")
    });
    ensure!(is_chunked, "the response is not a chunked stream");
    Ok(Some(len))
}

/// Incremental decoder for chunked transfer encoding.
#[derive(Debug, Default)]
struct ChunkDecoder {
    /// Bytes remaining in the current chunk.
    remaining: u64,
    /// The part of the next chunk-size line that has been read.
    size_line: Vec<u8>,
}

impl ChunkDecoder {
    fn feed(&mut self, mut input: &[u8], mut on_data: impl FnMut(&[u8])) -> anyhow::Result<()> {
        while !input.is_empty() {
            if self.remaining == 0 {
                input = self.read_size_line(input)?;
                continue;
            }
            let len = usize::try_from(self.remaining)
                .map_or(input.len(), |remaining| remaining.min(input.len()));
            let (data, rest) = input.split_at(len);
            on_data(data);
            self.remaining -= len as u64;
            input = rest;
        }
        Ok(())
    }

    /// Consumes input up to the end of a line, and returns the rest.
    fn read_size_line<'a>(&mut self, input: &'a [u8]) -> anyhow::Result<&'a [u8]> {
        let end = memchr::memchr(b'\n', input).map_or(input.len(), |end| end + 1);
        let (line, rest) = input.split_at(end);
        self.size_line.extend_from_slice(line);
        ensure!(self.size_line.len() <= MAX_SIZE_LINE_BYTES, "invalid chunk size");
        // The first CRLF terminates the previous chunk.
        if self.size_line.ends_with(b"\n") && self.size_line != b"\r\n" {
            match httparse::parse_chunk_size(self.size_line.trim_ascii_start()) {
                Ok(Status::Complete((_, 0))) => bail!("the server ended the stream"),
                Ok(Status::Complete((_, size))) => self.remaining = size,
                _ => bail!("invalid chunk size"),
            }
            self.size_line.clear();
        }
        Ok(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_framing_is_removed_at_any_read_boundary() {
        let body = b"5\r\nhello\r\na;x=y\r\n\r\n23456789\r\n001\r\n!\r\n";
        for part in 1..=body.len() {
            let mut chunks = ChunkDecoder::default();
            let mut data = Vec::new();
            for part in body.chunks(part) {
                chunks.feed(part, |bytes| data.extend_from_slice(bytes)).unwrap();
            }
            assert_eq!(data, b"hello\r\n23456789!", "in parts of {part}");
        }
    }

    #[test]
    fn last_chunk_or_invalid_size_ends_stream() {
        let error =
            |body: &[u8]| ChunkDecoder::default().feed(body, |_| ()).unwrap_err().to_string();
        assert_eq!(error(b"1\r\na\r\n0\r\n\r\n"), "the server ended the stream");
        assert_eq!(error(b"hello\r\n"), "invalid chunk size");
        assert_eq!(error(&[b'1'; MAX_SIZE_LINE_BYTES + 1]), "invalid chunk size");
    }

    #[test]
    fn stream_starts_after_headers_of_chunked_200() {
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(headers_len(&head.as_bytes()[..20]).unwrap(), None);
        assert_eq!(headers_len(format!("{head}5\r\n").as_bytes()).unwrap(), Some(head.len()));
        for bad in ["HTTP/1.1 200 OK\r\n\r\n", "HTTP/1.1 404 No\r\n\r\n", "SMTP\r\n\r\n"] {
            assert!(headers_len(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
