//! A minimal Redis client, which never reconnects and never retries.

use std::net::SocketAddr;

use bytes::BytesMut;
use chassis::testing::{Options, Running};
use redis::{Protocol, Reply};
use replica::{Config, Failover};
use serde_json::json;
use tempfile::TempDir;
use testkit::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster_fixture::Cluster;
use crate::support;

/// A standalone node with a Redis listener.
pub(crate) struct RedisNode {
    pub(crate) running: Running<Config>,
    _dir: TempDir,
}

impl RedisNode {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    pub(crate) async fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = support::config(dir.path());
        change(&mut config);
        let mut options = Options::of::<Config>();
        let settings = json!({ "redis": { "listen": ["127.0.0.1:0"] } });
        options.extensions = options.extensions.with_service(&settings);
        let running = chassis::testing::start_with(config, options, replica::start).await.unwrap();
        Self { running, _dir: dir }
    }

    pub(crate) async fn connect(&self) -> RedisClient {
        RedisClient::connect(self.running.context.listeners().addresses("redis.listen")[0]).await
    }

    pub(crate) async fn stop(self) {
        self.running.stop().await;
    }
}

pub(crate) struct RedisClient {
    stream: TcpStream,
    input: BytesMut,
}

/// Prepares nodes with manual failover and Redis listeners, whose writes reach the level `ack`.
pub(crate) async fn prepare_cluster(count: usize, ack: &str) -> Cluster {
    let mut cluster =
        Cluster::prepare(count, |config| config.replication.failover = Failover::Manual).await;
    cluster.newer_settings = json!({ "redis": { "listen": ["127.0.0.1:0"], "ack": ack } });
    cluster
}

impl RedisClient {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self { stream: TcpStream::connect(address).await.unwrap(), input: BytesMut::new() }
    }

    /// Connects to the default listener of a node, and waits until the node has accepted the connection.
    pub(crate) async fn of_node(cluster: &Cluster, node: usize) -> Self {
        Self::of_listener(cluster, node, "redis.listen").await
    }

    /// Like [`Self::of_node`], for the listener whose setting is `key`.
    pub(crate) async fn of_listener(cluster: &Cluster, node: usize, key: &'static str) -> Self {
        let context = &cluster.nodes[node].as_ref().expect("the node is running").context;
        let address = context.listeners().addresses(key)[0];
        eventually("the node accepts a Redis connection", async || {
            let mut client = Self::connect(address).await;
            client.call("PING").await.map(|_| client)
        })
        .await
    }

    /// Sends inline commands in one write. Returns their replies, which end early if the
    /// connection closes.
    pub(crate) async fn pipeline(&mut self, commands: &[&str]) -> Vec<String> {
        let request: String = commands.iter().map(|command| format!("{command}\r\n")).collect();
        let mut replies = Vec::new();
        if self.stream.write_all(request.as_bytes()).await.is_err() {
            return replies;
        }
        while replies.len() < commands.len() {
            let Some(reply) = self.receive().await else { break };
            replies.push(reply);
        }
        replies
    }

    /// Returns the reply to one command, or `None` if the connection is closed.
    pub(crate) async fn call(&mut self, command: &str) -> Option<String> {
        self.pipeline(&[command]).await.pop()
    }

    /// Sends each command by itself, and compares its reply. An expected error may omit its end.
    pub(crate) async fn expect(&mut self, exchanges: &[(&str, &str)]) {
        for (command, expected) in exchanges {
            let reply = self.call(command).await.expect("the connection stays open");
            if expected.starts_with('-') {
                assert!(reply.starts_with(expected), "{command}: {reply}");
            } else {
                assert_eq!(reply, *expected, "{command}");
            }
        }
    }

    pub(crate) async fn send_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    /// Returns all bytes until the node closes the connection.
    pub(crate) async fn receive_to_end(mut self) -> Vec<u8> {
        let mut bytes = self.input.to_vec();
        let read = self.stream.read_to_end(&mut bytes);
        tokio::time::timeout(testkit::TIMEOUT, read).await.expect("the connection closes").unwrap();
        bytes
    }

    /// Returns the next reply in RESP2, with spaces for line ends.
    pub(crate) async fn receive(&mut self) -> Option<String> {
        loop {
            if let Some(reply) = Reply::decode(&mut self.input).unwrap() {
                let mut encoded = Vec::new();
                reply.encode(Protocol::Resp2, &mut encoded);
                return Some(String::from_utf8(encoded).unwrap().trim_end().replace("\r\n", " "));
            }
            let read = self.stream.read_buf(&mut self.input);
            let read = tokio::time::timeout(testkit::TIMEOUT, read).await.expect("a reply arrives");
            if !read.is_ok_and(|len| len > 0) {
                return None;
            }
        }
    }
}
