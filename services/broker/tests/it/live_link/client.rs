//! A minimal NATS client.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use runtime::net::TcpStream;
use testkit::TIMEOUT;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufStream};

use crate::cluster_fixture::Cluster;

static NEXT_INBOX: AtomicU64 = AtomicU64::new(0);

#[derive(Debug)]
pub(super) struct Message {
    pub(super) subject: String,
    reply: Option<String>,
    /// The header block, if any, and the payload.
    pub(super) payload: Vec<u8>,
}

/// Commands are buffered until the client next waits for the broker.
pub(super) struct Client {
    socket: BufStream<TcpStream>,
    unread: VecDeque<Message>,
}

impl Client {
    pub(super) async fn connect(cluster: &Cluster, node: usize) -> Self {
        let address = cluster.nodes[node].context().listeners().addresses("nats.listen")[0];
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let mut client = Self { socket: BufStream::new(socket), unread: VecDeque::new() };
        client.send(r#"CONNECT {"verbose":false,"headers":true,"no_responders":true}"#).await;
        client
    }

    /// Connects and subscribes.
    pub(super) async fn subscriber(cluster: &Cluster, node: usize, pattern: &str) -> Self {
        let mut client = Self::connect(cluster, node).await;
        client.send(&format!("SUB {pattern} 1")).await;
        client.flush().await;
        client
    }

    pub(super) async fn send(&mut self, line: &str) {
        self.socket.write_all(line.as_bytes()).await.unwrap();
        self.socket.write_all(b"\r\n").await.unwrap();
    }

    /// `subjects` is the subject, optionally followed by a space and the reply subject.
    pub(super) async fn publish(&mut self, subjects: &str, payload: &[u8]) {
        self.send(&format!("PUB {subjects} {}", payload.len())).await;
        self.socket.write_all(payload).await.unwrap();
        self.send("").await;
    }

    /// Sends a request with a new inbox. Returns false if the broker reports "no responders".
    pub(super) async fn try_request(&mut self, subject: &str) -> bool {
        let number = NEXT_INBOX.fetch_add(1, Ordering::Relaxed);
        let inbox = format!("_INBOX.{number:022}");
        self.send(&format!("SUB {inbox} inbox{number}")).await;
        self.publish(&format!("{subject} {inbox}"), b"ping").await;
        self.flush().await;
        let status = self.unread.pop_back_if(|last| last.payload.starts_with(b"NATS/1.0 503"));
        status.is_none()
    }

    /// Replies to the next message, which must be a request on `subject`.
    pub(super) async fn answer(&mut self, subject: &str) {
        let request = self.next().await;
        assert_eq!(request.subject, subject);
        self.publish(&request.reply.unwrap(), b"pong").await;
        self.flush().await;
    }

    /// Waits until the broker has processed all earlier commands.
    pub(super) async fn flush(&mut self) {
        self.send("PING").await;
        while self.read_line().await != "PONG" {}
    }

    pub(super) async fn next(&mut self) -> Message {
        loop {
            if let Some(message) = self.unread.pop_front() {
                return message;
            }
            self.read_line().await;
        }
    }

    /// Reads one line, and queues the message that it announces.
    async fn read_line(&mut self) -> String {
        self.socket.flush().await.unwrap();
        let mut line = String::new();
        let read = tokio::time::timeout(TIMEOUT, self.socket.read_line(&mut line)).await;
        assert_ne!(read.unwrap().unwrap(), 0, "the broker closed the connection");
        let (subject, reply, size) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["MSG", subject, _, size] | ["HMSG", subject, _, _, size] => (subject, None, size),
            ["MSG", subject, _, reply, size] | ["HMSG", subject, _, reply, _, size] => {
                (subject, Some(reply.to_owned()), size)
            }
            ["PING"] => {
                self.send("PONG").await;
                return line;
            }
            ["INFO" | "PONG", ..] => return line.trim_end().to_owned(),
            _ => panic!("unexpected line: {line}"),
        };
        let mut payload = vec![0; size.parse().unwrap()];
        self.socket.read_exact(&mut payload).await.unwrap();
        self.socket.read_exact(&mut [0; 2]).await.unwrap();
        self.unread.push_back(Message { subject: subject.to_owned(), reply, payload });
        line
    }
}
