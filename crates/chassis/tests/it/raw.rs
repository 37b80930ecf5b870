//! A raw TCP client, for tests that need exact control over the bytes.

use std::time::Duration;

use chassis::testing::Running;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::service::Config;

/// The timeout for anything that a test waits for.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// A request whose response body is `7`.
pub(crate) const REQUEST: &[u8] = b"GET /items/7 HTTP/1.1\r\nhost: trial\r\n\r\n";

pub(crate) struct Raw(pub(crate) TcpStream);

/// A parsed HTTP/1 response.
#[derive(Debug)]
pub(crate) struct RawResponse {
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Raw {
    pub(crate) async fn connect(server: &Running<Config>) -> Self {
        let stream = TcpStream::connect(server.context.listen).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self(stream)
    }

    /// Sends bytes and ignores errors, because the server may close the connection early.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        let _ = self.0.write_all(bytes).await;
    }

    /// Reads until the server closes or resets the connection.
    pub(crate) async fn until_closed(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let _ = timeout(TIMEOUT, self.0.read_to_end(&mut bytes)).await.expect("closed in time");
        bytes
    }

    /// Reads one response with a `content-length`.
    #[track_caller]
    pub(crate) fn response(&mut self) -> impl Future<Output = RawResponse> {
        let location = std::panic::Location::caller();
        async move {
            let mut bytes = Vec::new();
            loop {
                if let Some(response) = RawResponse::parse(&bytes) {
                    return response;
                }
                let read = timeout(TIMEOUT, self.0.read_buf(&mut bytes)).await;
                let read = read.expect("the response arrives in time").unwrap();
                assert_ne!(read, 0, "{location}: {}", String::from_utf8_lossy(&bytes));
            }
        }
    }
}

impl RawResponse {
    /// Returns `None` if the response is incomplete.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(bytes);
        let (head, body) = text.split_once("\r\n\r\n")?;
        let response = Self { head: head.to_owned(), body: body.to_owned() };
        let len: usize = response.header("content-length").map_or(0, |len| len.parse().unwrap());
        (len <= body.len()).then_some(response)
    }

    pub(crate) fn status(&self) -> u16 {
        self.head.split(' ').nth(1).unwrap().parse().unwrap()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let fields = self.head.lines().skip(1).filter_map(|line| line.split_once(": "));
        fields.into_iter().find_map(|(n, value)| n.eq_ignore_ascii_case(name).then_some(value))
    }
}
