//! A minimal Redis client, which never reconnects and never retries.

use std::net::SocketAddr;

use bytes::BytesMut;
use redis::{Protocol, Reply};
use replica::Failover;
use serde_json::json;
use testkit::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster_fixture::Cluster;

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

    /// Connects to a node, and waits until the node has accepted the connection.
    pub(crate) async fn of_node(cluster: &Cluster, node: usize) -> Self {
        let context = &cluster.nodes[node].as_ref().expect("the node is running").context;
        let address = context.listeners().addresses("redis.listen")[0];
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
