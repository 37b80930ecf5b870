//! Readiness probes, one per protocol. A successful probe also returns the server's version.

use std::time::Duration;

use anyhow::{Context, bail, ensure};

use memchr::memmem;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::etcd_api;
use crate::load::{Endpoint, get};

/// Timeout of one probe.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const NO_VERSION: &str = "the response contains no server version";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// The etcd status response names a leader.
    Etcd,
    /// `/readyz` of a Quartet service succeeds.
    Quartet,
    /// The server starts the AMQP handshake, which it does once it has joined its cluster.
    Amqp,
    /// The broker responds to `ApiVersions`, which it does once it has joined its cluster. This
    /// probe returns an empty version.
    Kafka,
    /// The server sends the NATS `INFO` line.
    Nats,
    /// The server responds to `INFO`. A replica must also have synchronized with its primary.
    Redis,
    /// `GET` of this path succeeds. This probe returns an empty version.
    Http(&'static str),
}

impl Probe {
    pub(super) async fn version(self, endpoint: &Endpoint) -> anyhow::Result<String> {
        timeout(PROBE_TIMEOUT, self.run(endpoint)).await.context("the readiness check timed out")?
    }

    async fn run(self, endpoint: &Endpoint) -> anyhow::Result<String> {
        match self {
            Self::Etcd => {
                let status = etcd_api::status(endpoint).await?;
                status.leader.context("the node has no leader")?;
                Ok(status.version)
            }
            Self::Quartet => {
                endpoint.send(get("/readyz")).await?.success("/readyz")?;
                etcd_api::quartet_version(endpoint).await
            }
            Self::Http(path) => {
                endpoint.send(get(path)).await?.success(format!("GET {path}"))?;
                Ok(String::new())
            }
            Self::Amqp => {
                // The list of authentication mechanisms follows the server properties.
                amqp_version(&exchange(endpoint, b"AMQP\0\0\x09\x01", b"PLAIN").await?)
            }
            Self::Kafka => {
                // Length, API key 18, API version 0, a correlation ID and no client ID. The
                // response repeats the correlation ID.
                exchange(endpoint, b"\0\0\0\x0a\0\x12\0\0ping\xff\xff", b"ping").await?;
                Ok(String::new())
            }
            Self::Nats => {
                between(&exchange(endpoint, b"", b"\r\n").await?, b"\"version\":\"", b'"')
            }
            Self::Redis => {
                let info = exchange(endpoint, b"INFO\r\n", b"# Keyspace").await?;
                if memmem::find(&info, b"master_link_status:down").is_some() {
                    bail!("the Redis replica has not synchronized with its primary yet");
                }
                between(&info, b"redis_version:", b'\r')
            }
        }
    }
}

/// Sends `request` and reads until the response contains `end`.
async fn exchange(endpoint: &Endpoint, request: &[u8], end: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut stream = endpoint.connect().await?;
    stream.write_all(request).await.context("cannot send the request")?;
    let mut response = Vec::new();
    while memmem::find(&response, end).is_none() {
        let read = stream.read_buf(&mut response).await.context("cannot read the response")?;
        ensure!(read != 0, "the server closed the connection without a complete response");
        ensure!(
            response.len() <= MAX_RESPONSE_BYTES,
            "the response exceeds {MAX_RESPONSE_BYTES} bytes"
        );
    }
    Ok(response)
}

/// Returns the text between `before` and the next `after`.
fn between(text: &[u8], before: &[u8], after: u8) -> anyhow::Result<String> {
    let start = memmem::find(text, before).context(NO_VERSION)? + before.len();
    let end = memchr::memchr(after, &text[start..]).context(NO_VERSION)?;
    Ok(String::from_utf8_lossy(&text[start..start + end]).into_owned())
}

/// Reads the `version` entry of the AMQP server properties: a length-prefixed name, the type tag
/// `S`, and a length-prefixed string.
fn amqp_version(start: &[u8]) -> anyhow::Result<String> {
    const NAME: &[u8] = b"\x07versionS";
    let rest = memmem::find(start, NAME).and_then(|at| start.get(at + NAME.len()..));
    let (length, text) = rest.and_then(<[u8]>::split_first_chunk).context(NO_VERSION)?;
    let text = text.get(..u32::from_be_bytes(*length) as usize).context(NO_VERSION)?;
    Ok(String::from_utf8_lossy(text).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_parsed_from_amqp_and_nats_greetings() {
        let amqp = b"\x07productS\0\0\0\x08RabbitMQ\x07versionS\0\0\0\x063.10.8\0\0\0\x0eAMQPLAIN";
        assert_eq!(amqp_version(amqp).unwrap(), "3.10.8");
        assert!(amqp_version(&amqp[..30]).is_err());
        let nats = b"INFO {\"server_id\":\"X\",\"version\":\"2.15.2\",\"proto\":1}\r\n";
        assert_eq!(between(nats, b"\"version\":\"", b'"').unwrap(), "2.15.2");
        assert!(between(b"INFO {}", b"\"version\":\"", b'"').is_err());
    }
}
