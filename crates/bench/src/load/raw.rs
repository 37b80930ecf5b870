//! Minimal HTTP/1.1 client for measured requests: pre-encoded requests and reused buffers.
//!
//! A client library uses as much CPU time as the kernel does, and takes it from the servers on the
//! same machine. This client parses only the status and the framing of a response.

use anyhow::{Context, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use http::{Request, StatusCode};
use httparse::Status;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::connection::{Endpoint, Response};

pub(super) const MAX_HEADERS: usize = 64;
/// Initial capacity of the read buffer.
const READ_BUFFER_BYTES: usize = 8 << 10;

/// A request in wire format, except for the Host header.
#[derive(Clone, Debug)]
pub(crate) struct EncodedRequest {
    head: Vec<u8>,
    body: Bytes,
}

impl EncodedRequest {
    pub(crate) fn new(request: &Request<Bytes>) -> Self {
        let mut head = format!("{} {} HTTP/1.1\r\n", request.method(), request.uri()).into_bytes();
        for (name, value) in request.headers() {
            for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
                head.extend_from_slice(part);
            }
        }
        let body = request.body().clone();
        if !body.is_empty() {
            head.extend_from_slice(format!("content-length: {}\r\n", body.len()).as_bytes());
        }
        Self { head, body }
    }

    /// Appends the request to `output`. `host` is the result of [`host_header`].
    pub(super) fn write(&self, host: &str, output: &mut Vec<u8>) {
        for part in [&self.head, host.as_bytes(), &self.body] {
            output.extend_from_slice(part);
        }
    }
}

/// Returns the Host header and the blank line that ends the headers.
pub(super) fn host_header(endpoint: &Endpoint) -> String {
    format!("host: {endpoint}\r\n\r\n")
}

/// A keep-alive connection that carries one request at a time.
pub(crate) struct RawConnection {
    stream: TcpStream,
    host: String,
    output: Vec<u8>,
    input: BytesMut,
    /// Set by a response with `Connection: close`.
    pub(super) is_closing: bool,
}

impl RawConnection {
    pub(crate) async fn open(endpoint: &Endpoint) -> anyhow::Result<Self> {
        let input = BytesMut::with_capacity(READ_BUFFER_BYTES);
        let stream = endpoint.connect().await?;
        Ok(Self {
            stream,
            host: host_header(endpoint),
            output: Vec::new(),
            input,
            is_closing: false,
        })
    }

    /// Sends one request and reads the complete response.
    pub(crate) async fn send(&mut self, request: &EncodedRequest) -> anyhow::Result<Response> {
        self.output.clear();
        request.write(&self.host, &mut self.output);
        self.stream.write_all(&self.output).await.context("cannot send the request")?;
        loop {
            self.input.reserve(1);
            let read =
                self.stream.read_buf(&mut self.input).await.context("cannot read the response")?;
            ensure!(read != 0, "the server closed the connection without a complete response");
            if let Some(frame) = parse(&self.input)? {
                ensure!(
                    frame.end == self.input.len(),
                    "the server sent extra bytes after the response"
                );
                self.is_closing = frame.closes;
                let mut body = self.input.split();
                body.advance(frame.body);
                return Ok(Response { status: frame.status, body: body.freeze() });
            }
        }
    }
}

/// The status and extent of a complete response in the read buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ResponseFrame {
    status: StatusCode,
    /// Index of the body. A chunked body keeps its framing.
    body: usize,
    end: usize,
    closes: bool,
}

/// Returns `None` if the response is incomplete.
fn parse(input: &[u8]) -> anyhow::Result<Option<ResponseFrame>> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    let Status::Complete(body) = response.parse(input).context("invalid HTTP/1.1 response")? else {
        return Ok(None);
    };
    let status =
        StatusCode::from_u16(response.code.unwrap_or(0)).context("invalid HTTP status code")?;
    let header = |name: &str| {
        let found = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        found.map(|header| header.value)
    };
    let is_chunked = || {
        header("transfer-encoding").is_some_and(|coding| coding.eq_ignore_ascii_case(b"chunked"))
    };
    let length = match header("content-length") {
        Some(length) => {
            let length = std::str::from_utf8(length).ok().and_then(|text| text.parse().ok());
            Some(length.context("invalid Content-Length header")?)
        }
        None if is_chunked() => chunks_end(&input[body..])?,
        None if status == StatusCode::NO_CONTENT => Some(0),
        None => bail!("the response has neither Content-Length nor chunked encoding"),
    };
    let end = length.map(|length: usize| body + length).filter(|end| *end <= input.len());
    let closes = header("connection").is_some_and(|value| value.eq_ignore_ascii_case(b"close"));
    Ok(end.map(|end| ResponseFrame { status, body, end, closes }))
}

/// Returns the length of a chunked body including its framing. Trailers are not supported.
fn chunks_end(input: &[u8]) -> anyhow::Result<Option<usize>> {
    const LINE_END: usize = 2;
    let mut at = 0;
    while let Some(rest) = input.get(at..) {
        let size = httparse::parse_chunk_size(rest).ok().context("invalid chunk size")?;
        let Status::Complete((size_line, size)) = size else { return Ok(None) };
        at += size_line + usize::try_from(size).context("the chunk size is too large")? + LINE_END;
        if size == 0 {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the response is parsed only once its last byte has arrived.
    fn check(response: &str, status: u16, body: &str) {
        for part in 0..response.len() {
            assert_eq!(parse(&response.as_bytes()[..part]).unwrap(), None, "after {part} bytes");
        }
        let frame = parse(response.as_bytes()).unwrap().unwrap();
        assert_eq!((frame.status.as_u16(), frame.end), (status, response.len()));
        assert_eq!(&response[frame.body..], body);
    }

    #[test]
    fn response_ends_at_content_length() {
        check("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", 200, "hello");
        check("HTTP/1.1 204 No Content\r\n\r\n", 204, "");
    }

    #[test]
    fn chunked_response_ends_with_empty_chunk() {
        let body = "5\r\nhello\r\na\r\n0123456789\r\n0\r\n\r\n";
        check(&format!("HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n{body}"), 503, body);
    }

    #[test]
    fn response_without_framing_is_rejected() {
        assert!(parse(b"HTTP/1.1 200 OK\r\n\r\n").is_err());
        assert!(parse(b"SMTP\r\n\r\n").is_err());
    }

    #[test]
    fn encoded_request_includes_content_length() {
        let request = Request::put("/v1/kv/a").body(Bytes::from_static(b"value")).unwrap();
        let encoded = EncodedRequest::new(&request);
        assert_eq!(encoded.head, b"PUT /v1/kv/a HTTP/1.1\r\ncontent-length: 5\r\n");
    }
}
