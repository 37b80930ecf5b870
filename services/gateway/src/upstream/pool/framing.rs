//! Detects an HTTP/1 response that has both `Content-Length` and `Transfer-Encoding`.
//!
//! hyper follows the chunked encoding and removes `Content-Length`, so only the bytes on the socket
//! show the conflict. Its connection must not be reused: if the endpoint meant the other length, the
//! rest of this response would become the next one (RFC 9112 §6.3).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use mutex::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::dial::Socket;

const CONTENT_LENGTH: &[u8] = b"content-length:";
const TRANSFER_ENCODING: &[u8] = b"transfer-encoding:";
/// The position of the status code in a status line.
const STATUS_OFFSET: usize = "HTTP/1.1 ".len();

/// Finds the framing headers in the head of one response. hyper validates the head.
#[derive(Default)]
pub(super) struct HeadScanner {
    section: Section,
    /// The first bytes of the current line, which may arrive in several reads.
    line: [u8; TRANSFER_ENCODING.len()],
    line_len: usize,
    has_content_length: bool,
    has_transfer_encoding: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Section {
    #[default]
    StatusLine,
    /// The headers of a 1xx response, which another response follows.
    InterimHeaders,
    Headers,
    Body,
}

impl HeadScanner {
    pub(super) const fn has_two_framings(&self) -> bool {
        self.has_content_length && self.has_transfer_encoding
    }

    fn scan(&mut self, mut bytes: &[u8]) {
        while self.section != Section::Body {
            let Some(end) = memchr::memchr(b'\n', bytes) else { return self.extend_line(bytes) };
            self.extend_line(&bytes[..end]);
            self.end_line();
            bytes = &bytes[end + 1..];
        }
    }

    fn extend_line(&mut self, bytes: &[u8]) {
        let free = &mut self.line[self.line_len..];
        let len = free.len().min(bytes.len());
        free[..len].copy_from_slice(&bytes[..len]);
        self.line_len += len;
    }

    fn end_line(&mut self) {
        let line = &self.line[..std::mem::take(&mut self.line_len)];
        let is_blank = matches!(line, b"" | b"\r");
        self.section = match self.section {
            Section::StatusLine | Section::InterimHeaders if is_blank => Section::StatusLine,
            Section::StatusLine if is_interim(line) => Section::InterimHeaders,
            Section::StatusLine => Section::Headers,
            Section::InterimHeaders => Section::InterimHeaders,
            Section::Headers if !is_blank => {
                self.has_content_length |= has_name(line, CONTENT_LENGTH);
                self.has_transfer_encoding |= has_name(line, TRANSFER_ENCODING);
                Section::Headers
            }
            Section::Headers | Section::Body => Section::Body,
        };
    }
}

/// 101 is the last response on its connection.
fn is_interim(status_line: &[u8]) -> bool {
    let status = status_line.get(STATUS_OFFSET..).unwrap_or_default();
    status.starts_with(b"1") && !status.starts_with(b"101")
}

fn has_name(line: &[u8], name: &[u8]) -> bool {
    line.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name))
}

/// A socket that shows the bytes it reads to a [`HeadScanner`].
pub(super) struct ScannedSocket {
    pub socket: Socket,
    pub scanner: Arc<Mutex<HeadScanner>>,
}

impl AsyncRead for ScannedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, buffer))?;
        self.scanner.lock().scan(&buffer.filled()[start..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ScannedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: &str = "HTTP/1.1 200 OK\r\n";
    const LENGTH: &str = "Content-Length: 3\r\n";
    const CHUNKED: &str = "transfer-encoding: chunked\r\n";

    #[test]
    fn only_final_head_with_both_headers_has_two_framings() {
        for (response, expected) in [
            (format!("{OK}{LENGTH}{CHUNKED}\r\n"), true),
            (format!("\r\n{OK}{CHUNKED}x: y\r\n{LENGTH}\r\n"), true),
            (format!("{OK}{LENGTH}{CHUNKED}\r\n").replace('\r', ""), true),
            (format!("HTTP/1.1 100 Continue\r\n\r\n{OK}{LENGTH}{CHUNKED}\r\n"), true),
            (format!("HTTP/1.1 103 Early Hints\r\n{LENGTH}\r\n{OK}{CHUNKED}\r\n"), false),
            (format!("HTTP/1.1 101 Switching\r\n\r\n{OK}{LENGTH}{CHUNKED}\r\n"), false),
            (format!("{OK}{CHUNKED}\r\n13\r\n{LENGTH}\r\n"), false),
            (format!("{OK}{CHUNKED}x-{LENGTH}content-length-hint: 3\r\n\r\n"), false),
            (format!("{OK}{LENGTH}\r\n"), false),
        ] {
            for read_len in 1..=response.len() {
                let mut scanner = HeadScanner::default();
                for read in response.as_bytes().chunks(read_len) {
                    scanner.scan(read);
                }
                assert_eq!(scanner.has_two_framings(), expected, "{response:?} by {read_len}");
            }
        }
    }
}
