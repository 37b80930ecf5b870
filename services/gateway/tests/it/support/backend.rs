//! A fake upstream that records the exact bytes of each request and responds with scripted bytes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use serde_json::json;
use testkit::{eventually, reserved_address};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// A request as the backend received it.
#[derive(Clone, Debug)]
pub(crate) struct RecordedRequest {
    /// Position among the backend's requests, from 0.
    pub(crate) index: usize,
    /// The request line and headers, including the empty line.
    pub(crate) head: String,
    /// The body, including any chunk framing.
    pub(crate) body: Vec<u8>,
}

impl RecordedRequest {
    /// Returns the values of a header, in order.
    pub(crate) fn header(&self, name: &str) -> Vec<&str> {
        let lines = self.head.lines().skip(1);
        let headers = lines.filter_map(|line| line.split_once(':'));
        let named = headers.filter(|(header_name, _)| header_name.eq_ignore_ascii_case(name));
        named.map(|(_, value)| value.trim()).collect()
    }

    /// Returns the request line, such as `PUT /v1/kv/a HTTP/1.1`.
    pub(crate) fn request_line(&self) -> &str {
        self.head.lines().next().unwrap_or_default()
    }
}

/// The backend's reaction to a request.
pub(crate) enum Reply {
    /// Sends the bytes and waits for the next request.
    Bytes(Vec<u8>),
    /// Sends each chunk after its notification.
    Chunks(Vec<(Vec<u8>, Arc<Notify>)>),
    /// Sends the bytes and closes the connection.
    ThenClose(Vec<u8>),
    /// Sends nothing, and notifies when the gateway closes the connection.
    Hang(Arc<Notify>),
    /// Sends the bytes, then echoes everything that it receives.
    ThenEcho(Vec<u8>),
}

impl Reply {
    /// `200 OK` with a body.
    pub(crate) fn ok(body: &str) -> Self {
        Self::Bytes(response("200 OK", body))
    }

    /// Any status with a body.
    pub(crate) fn status(status: &str, body: &str) -> Self {
        Self::Bytes(response(status, body))
    }
}

pub(crate) fn response(status: &str, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

type Respond = Arc<dyn Fn(&RecordedRequest) -> Reply + Send + Sync>;

/// A running upstream. Dropping it closes all its sockets immediately, like a killed process.
/// Its port stays reserved, so that no server of another test responds in its place.
pub(crate) struct Backend {
    pub(crate) url: String,
    pub(crate) address: std::net::SocketAddr,
    received: Arc<Mutex<Vec<RecordedRequest>>>,
    connections: Arc<AtomicUsize>,
    cluster_id: Arc<OnceLock<&'static str>>,
    end: CancellationToken,
}

impl Backend {
    /// Starts a backend that responds to every request with 200 and `body`.
    pub(crate) async fn always(body: &'static str) -> Self {
        Self::start(move |_| Reply::ok(body)).await
    }

    /// Starts a backend that reads each request completely and then calls `respond`.
    pub(crate) async fn start(
        respond: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
    ) -> Self {
        Self::with_listener(TcpListener::bind(reserved_address()).await.unwrap(), respond, true)
    }

    /// Starts a backend that calls `respond` as soon as it has the headers, without reading the
    /// body.
    pub(crate) async fn start_early(
        respond: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
    ) -> Self {
        Self::with_listener(TcpListener::bind(reserved_address()).await.unwrap(), respond, false)
    }

    /// Starts a backend on the address of one that was dropped.
    pub(crate) async fn restart_at(
        address: std::net::SocketAddr,
        respond: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let bind = async || TcpListener::bind(address).await;
        let listener = eventually("the address is free again", bind).await;
        Self::with_listener(listener, respond, true)
    }

    /// Replaces the reported address without moving the listener.
    pub(crate) fn with_address(mut self, address: std::net::SocketAddr) -> Self {
        self.url = format!("http://{address}");
        self.address = address;
        self
    }

    fn with_listener(
        listener: TcpListener,
        respond: impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static,
        read_body: bool,
    ) -> Self {
        let address = listener.local_addr().unwrap();
        let backend = Self {
            url: format!("http://{address}"),
            address,
            received: Arc::default(),
            connections: Arc::default(),
            cluster_id: Arc::default(),
            end: CancellationToken::new(),
        };
        let server = Server {
            respond: Arc::new(respond),
            received: Arc::clone(&backend.received),
            connections: Arc::clone(&backend.connections),
            cluster_id: Arc::clone(&backend.cluster_id),
            end: backend.end.clone(),
            read_body,
        };
        spawn(server.accept(listener));
        backend
    }

    /// Sets the cluster id that this backend returns to the gateway's identity probes.
    pub(crate) fn set_cluster_id(&self, id: &'static str) {
        self.cluster_id.set(id).unwrap();
    }

    /// Returns every request so far, except identity probes.
    pub(crate) fn received(&self) -> Vec<RecordedRequest> {
        self.received.lock().unwrap().clone()
    }

    /// Returns the number of accepted connections.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    /// Asserts that exactly one request has arrived, and returns it.
    pub(crate) fn only_request(&self) -> RecordedRequest {
        let received = self.received();
        assert_eq!(received.len(), 1, "{received:?}");
        received[0].clone()
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.end.cancel();
    }
}

#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task);
}

#[derive(Clone)]
struct Server {
    respond: Respond,
    received: Arc<Mutex<Vec<RecordedRequest>>>,
    connections: Arc<AtomicUsize>,
    cluster_id: Arc<OnceLock<&'static str>>,
    end: CancellationToken,
    read_body: bool,
}

impl Server {
    async fn accept(self, listener: TcpListener) {
        loop {
            let accepted = tokio::select! {
                () = self.end.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            let Ok((stream, _)) = accepted else { return };
            let server = self.clone();
            self.connections.fetch_add(1, Ordering::SeqCst);
            spawn(async move {
                let end = server.end.clone();
                tokio::select! {
                    () = end.cancelled() => (),
                    _ = server.serve(stream) => (),
                }
            });
        }
    }

    async fn serve(self, mut stream: TcpStream) -> Option<()> {
        let mut buffer = Vec::new();
        loop {
            let head = read_head(&mut stream, &mut buffer).await?;
            if head.contains("identity probe") {
                let identity = self.cluster_id.get().map(|id| json!({ "cluster_id": id }));
                let header = identity.map(|identity| format!("x-quartet-cluster: {identity}\r\n"));
                let header = header.unwrap_or_default();
                let reply = format!("HTTP/1.1 200 OK\r\n{header}content-length: 0\r\n\r\n");
                stream.write_all(reply.as_bytes()).await.ok()?;
                continue;
            }
            let body = if self.read_body {
                read_body(&mut stream, &mut buffer, &head).await?
            } else {
                Vec::new()
            };
            let received = {
                let mut all = self.received.lock().unwrap();
                let received = RecordedRequest { index: all.len(), head, body };
                all.push(received.clone());
                received
            };
            match (self.respond)(&received) {
                Reply::Bytes(bytes) => stream.write_all(&bytes).await.ok()?,
                Reply::Chunks(chunks) => {
                    for (bytes, after) in chunks {
                        after.notified().await;
                        stream.write_all(&bytes).await.ok()?;
                    }
                }
                Reply::ThenClose(bytes) => {
                    stream.write_all(&bytes).await.ok()?;
                    return None;
                }
                Reply::Hang(closed) => {
                    let mut rest = Vec::new();
                    let _ = stream.read_to_end(&mut rest).await;
                    closed.notify_one();
                    return None;
                }
                Reply::ThenEcho(bytes) => {
                    stream.write_all(&bytes).await.ok()?;
                    stream.write_all(&buffer).await.ok()?;
                    let (mut from, mut to) = stream.split();
                    let _ = tokio::io::copy(&mut from, &mut to).await;
                    return None;
                }
            }
        }
    }
}

/// Reads the request line and headers. Any further bytes stay in `buffer`.
async fn read_head(stream: &mut TcpStream, buffer: &mut Vec<u8>) -> Option<String> {
    let end = read_until(stream, buffer, |bytes| find(bytes, b"\r\n\r\n").map(|at| at + 4)).await?;
    String::from_utf8(buffer.drain(..end).collect()).ok()
}

async fn read_body(stream: &mut TcpStream, buffer: &mut Vec<u8>, head: &str) -> Option<Vec<u8>> {
    let lower = head.to_ascii_lowercase();
    let len = if lower.contains("transfer-encoding: chunked") {
        read_until(stream, buffer, end_of_chunks).await?
    } else {
        let length = lower.split("content-length: ").nth(1);
        let length = length.and_then(|rest| rest.lines().next()?.trim().parse().ok());
        let length: usize = length.unwrap_or(0);
        read_until(stream, buffer, |bytes| (length <= bytes.len()).then_some(length)).await?
    };
    Some(buffer.drain(..len).collect())
}

async fn read_until(
    stream: &mut TcpStream,
    buffer: &mut Vec<u8>,
    end: impl Fn(&[u8]) -> Option<usize>,
) -> Option<usize> {
    loop {
        if let Some(end) = end(buffer) {
            return Some(end);
        }
        if !matches!(stream.read_buf(buffer).await, Ok(1..)) {
            return None;
        }
    }
}

/// Returns the length of a chunked body, including trailers, if it is complete.
fn end_of_chunks(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        let line = find(&bytes[at..], b"\r\n")?;
        let size = std::str::from_utf8(&bytes[at..at + line]).ok()?;
        let size = usize::from_str_radix(size.split(';').next()?.trim(), 16).ok()?;
        at += line + 2;
        if size == 0 {
            if bytes[at..].starts_with(b"\r\n") {
                return Some(at + 2);
            }
            return find(&bytes[at..], b"\r\n\r\n").map(|end| at + end + 4);
        }
        at += size + 2;
        if bytes.len() < at {
            return None;
        }
    }
}

pub(crate) fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}
