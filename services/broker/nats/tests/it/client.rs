//! A client that sends and receives the text of the protocol, and so does not depend on the codec.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use runtime::net::TcpStream;
use serde_json::{Value, json};
use testkit::TIMEOUT;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

pub(crate) struct Client {
    stream: BufReader<TcpStream>,
    /// The most recent `INFO`.
    pub(crate) info: Value,
}

pub(crate) fn connect_urls(info: &Value) -> BTreeSet<SocketAddr> {
    let urls = info["connect_urls"].as_array().into_iter().flatten();
    urls.map(|url| url.as_str().unwrap().parse().unwrap()).collect()
}

/// Encodes a `PUB`. `subjects` is the subject, and optionally the reply subject.
pub(crate) fn publish(subjects: &str, payload: &str) -> String {
    format!("PUB {subjects} {}\r\n{payload}\r\n", payload.len())
}

/// Returns the message with which subscription `sid` learns that `subject` has no responders.
pub(crate) fn no_responders(subject: &str, reply: &str, sid: u32) -> String {
    let headers = format!("NATS/1.0 503\r\nNats-Subject: {subject}\r\n\r\n");
    format!("HMSG {reply} {sid} {0} {0}\r\n{headers}\r\n", headers.len())
}

impl Client {
    /// Connects, and reads the greeting.
    pub(crate) async fn open(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut client = Self { stream: BufReader::new(stream), info: Value::Null };
        client.next_info().await;
        client
    }

    /// Performs the handshake of current clients. `options` adds to theirs, or replaces some.
    pub(crate) async fn connect(address: SocketAddr, options: Value) -> Self {
        let mut connect = json!({
            "verbose": false, "pedantic": false, "headers": true, "no_responders": true, "protocol": 1,
        });
        connect.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
        let mut client = Self::open(address).await;
        client.send(format!("CONNECT {connect}\r\nPING\r\n")).await;
        assert_eq!(client.next_operation().await.unwrap(), "PONG\r\n");
        client
    }

    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        let written = timeout(TIMEOUT, self.stream.write_all(bytes.as_ref())).await;
        written.expect("the broker reads in time").unwrap();
    }

    /// Returns the next operation with its content, or `None` at the end of the connection.
    async fn next_operation(&mut self) -> Option<String> {
        let mut operation = String::new();
        let read = timeout(TIMEOUT, self.stream.read_line(&mut operation)).await;
        read.expect("the broker sends or closes in time").ok().filter(|len| *len > 0)?;
        if let Some(json) = operation.strip_prefix("INFO ") {
            self.info = serde_json::from_str(json).unwrap();
        }
        if operation.starts_with("MSG ") || operation.starts_with("HMSG ") {
            let size: usize = operation.split_whitespace().last()?.parse().unwrap();
            let mut content = vec![0; size + "\r\n".len()];
            timeout(TIMEOUT, self.stream.read_exact(&mut content)).await.unwrap().ok()?;
            operation.push_str(str::from_utf8(&content).unwrap());
        }
        Some(operation)
    }

    pub(crate) async fn next_info(&mut self) -> &Value {
        let operation = self.next_operation().await.unwrap();
        assert!(operation.starts_with("INFO "), "{operation:?}");
        &self.info
    }

    /// Returns the next operation other than `INFO`, or `None` at the end of the connection.
    pub(crate) async fn next(&mut self) -> Option<String> {
        loop {
            let operation = self.next_operation().await?;
            if !operation.starts_with("INFO ") {
                return Some(operation);
            }
        }
    }

    /// Sends `operations` and a `PING`, and returns everything that precedes the `PONG`.
    pub(crate) async fn exchange(&mut self, operations: impl AsRef<[u8]>) -> String {
        self.send([operations.as_ref(), b"PING\r\n"].concat()).await;
        let mut received = String::new();
        loop {
            match self.next().await {
                Some(operation) if operation == "PONG\r\n" => return received,
                Some(operation) => received.push_str(&operation),
                None => panic!("the broker has closed the connection after {received:?}"),
            }
        }
    }

    /// Executes operations that must have no response.
    pub(crate) async fn execute(&mut self, operations: impl AsRef<[u8]>) {
        assert_eq!(self.exchange(operations).await, "");
    }

    /// Returns what the broker has queued for this client.
    pub(crate) async fn received(&mut self) -> String {
        self.exchange("").await
    }

    /// Returns everything but `INFO` that arrives until the broker closes the connection.
    pub(crate) async fn closed(&mut self) -> String {
        let mut received = String::new();
        while let Some(operation) = self.next().await {
            received.push_str(&operation);
        }
        received
    }
}
