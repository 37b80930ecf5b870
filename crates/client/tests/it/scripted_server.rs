//! An HTTP server that responds from a script and records the requests.

#![expect(clippy::disallowed_methods, reason = "the tasks end with the server")]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::Url;
use client::http::{Client, Config};
use client::webhook::WebhookRequest;
use http::HeaderMap;
use testkit::{VirtualTime, reserved_address};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The server's reaction to one request.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Send these bytes, then close the connection.
    Send(String),
    /// Send these bytes and keep the connection open.
    SendAndHang(String),
    /// Close the connection without responding.
    HangUp,
    /// Never respond.
    Hang,
}

/// A request as the server received it.
#[derive(Clone, Debug)]
pub(crate) struct RecordedRequest {
    pub(crate) line: String,
    head: String,
    pub(crate) body: String,
}

impl RecordedRequest {
    /// The header names, sorted.
    pub(crate) fn header_names(&self) -> Vec<&str> {
        let lines = self.head.lines().skip(1);
        let mut names: Vec<_> = lines.filter_map(|line| Some(line.split_once(':')?.0)).collect();
        names.sort_unstable();
        names
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let lines = self.head.lines().skip(1);
        lines
            .filter_map(|line| line.split_once(':'))
            .find_map(|(found, value)| found.eq_ignore_ascii_case(name).then(|| value.trim()))
    }
}

/// A scripted server, which runs until it is dropped. The last step applies to all further
/// requests.
pub(crate) struct ScriptedServer {
    url: Url,
    received: Arc<Mutex<Vec<RecordedRequest>>>,
    _tasks: JoinSet<()>,
}

impl ScriptedServer {
    /// Starts the server, and switches the test to [`VirtualTime`].
    pub(crate) async fn start(script: impl IntoIterator<Item = Step>) -> Self {
        VirtualTime::enable();
        let script: Vec<Step> = script.into_iter().collect();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let received = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = JoinSet::new();
        tasks.spawn(serve(listener, script, Arc::clone(&received)));
        Self { url, received, _tasks: tasks }
    }

    pub(crate) fn url(&self) -> Url {
        self.url.clone()
    }

    pub(crate) fn received(&self) -> Vec<RecordedRequest> {
        self.received.lock().unwrap().clone()
    }
}

async fn serve(
    listener: TcpListener,
    script: Vec<Step>,
    received: Arc<Mutex<Vec<RecordedRequest>>>,
) {
    let mut connections = JoinSet::new();
    let script = Arc::new(script);
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        connections.spawn(handle_connection(stream, Arc::clone(&script), Arc::clone(&received)));
    }
}

async fn handle_connection(
    mut stream: TcpStream,
    script: Arc<Vec<Step>>,
    received: Arc<Mutex<Vec<RecordedRequest>>>,
) {
    let Some(request) = read(&mut stream).await else { return };
    let number = {
        let mut received = received.lock().unwrap();
        received.push(request);
        received.len() - 1
    };
    match &script[number.min(script.len() - 1)] {
        Step::Send(text) => {
            let _ = stream.write_all(text.as_bytes()).await;
            let _ = stream.shutdown().await;
        }
        Step::SendAndHang(text) => {
            let _ = stream.write_all(text.as_bytes()).await;
            std::future::pending().await
        }
        Step::HangUp => (),
        Step::Hang => std::future::pending().await,
    }
}

/// Reads one request with a `Content-Length` body; `None` if the connection ends first.
async fn read(stream: &mut TcpStream) -> Option<RecordedRequest> {
    let mut bytes = Vec::new();
    let head_end = loop {
        if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            break at + 4;
        }
        if stream.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
    };
    let head = String::from_utf8(bytes[..head_end].to_vec()).unwrap();
    let mut request =
        RecordedRequest { line: head.lines().next()?.to_owned(), head, body: String::new() };
    let length = request.header("content-length").map_or(0, |length| length.parse().unwrap());
    while bytes.len() < head_end + length {
        if stream.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
    }
    request.body = String::from_utf8_lossy(&bytes[head_end..]).into_owned();
    Some(request)
}

/// Returns a step that sends a response with a `Content-Length` body.
pub(crate) fn respond_with(status: u16, headers: &str, body: &str) -> Step {
    let length = body.len();
    Step::Send(format!(
        "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n{headers}\r\n{body}"
    ))
}

pub(crate) fn ok(body: &str) -> Step {
    respond_with(200, "", body)
}

/// A problem document.
pub(crate) fn problem(status: u16, code: &str) -> Step {
    let body = format!(r#"{{"code":"{code}","detail":"because","status":{status}}}"#);
    respond_with(status, "content-type: application/problem+json\r\n", &body)
}

pub(crate) fn client(peers: &[&ScriptedServer]) -> Client {
    Client::new(Config::default(), peers.iter().map(|peer| peer.url())).unwrap()
}

/// A webhook request without headers.
pub(crate) fn webhook_request(url: Url) -> WebhookRequest {
    WebhookRequest {
        url,
        headers: HeaderMap::new(),
        body: "x".into(),
        timeout: Duration::from_secs(20),
    }
}

/// Returns a local URL with no listener, and switches the test to [`VirtualTime`].
pub(crate) fn closed_port_url() -> Url {
    VirtualTime::enable();
    format!("http://{}", reserved_address()).parse().unwrap()
}
