//! A RESP2 connection to Redis or to a replica node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::{Bytes, BytesMut};
use client::TlsConfig;
use percent_encoding::percent_decode_str;
use redis::{Protocol, Reply};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use url::Url;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The size of a reply beyond which its value cannot be stored, and is not kept.
const MAX_REPLY_BYTES: usize = 2 * redis::MAX_VALUE_BYTES;
/// The error that stands for a reply that was not kept.
const TOO_LARGE: &str = "ERR the value or one of its elements is too large";

/// The reason why one key cannot be copied. The import continues with the others.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct KeyRejected(pub(super) String);

impl KeyRejected {
    /// Returns whether the key or one of its groups was deleted or replaced between two commands.
    pub(super) fn is_concurrent_change(&self) -> bool {
        ["ERR no such key", "NOGROUP", "WRONGTYPE"].iter().any(|start| self.0.starts_with(start))
    }
}

/// Turns an error reply into [`KeyRejected`] if it concerns only the key, and otherwise ends the import.
pub(super) fn expect_success(reply: Reply) -> anyhow::Result<Reply> {
    let Reply::Error(error) = reply else { return Ok(reply) };
    if matches!(error.code(), "ERR" | "NOGROUP" | "NOPERM" | "WRONGTYPE") {
        return Err(KeyRejected(error.to_string()).into());
    }
    bail!("cannot copy a key: {error}; run the command again")
}

/// Returns whether a reply was too large for this client, or for the replica that built it.
pub(super) fn is_too_large(reply: &Reply) -> bool {
    let Reply::Error(error) = reply else { return false };
    let message = error.to_string();
    message == TOO_LARGE || message.starts_with("ERR the reply would exceed")
}

pub(super) type Command = Vec<Bytes>;

pub(super) fn command(name: &'static str, arguments: impl IntoIterator<Item = Bytes>) -> Command {
    name.split(' ').map(Bytes::from).chain(arguments).collect()
}

/// The parts of `redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]`.
#[derive(Clone)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) database: Option<u32>,
    /// The arguments of `AUTH`.
    pub(super) credentials: Vec<Bytes>,
    trust: Option<Arc<TlsConfig>>,
}

impl Address {
    /// No error repeats the text, which may contain a password.
    pub(super) fn parse(text: &str, trust: &Arc<TlsConfig>) -> anyhow::Result<Self> {
        let scheme = if text.contains("://") { "" } else { "redis://" };
        let url = Url::parse(&format!("{scheme}{}", text.trim()))?;
        ensure!(
            matches!(url.scheme(), "redis" | "rediss"),
            "the URL must start with redis:// or rediss://"
        );
        ensure!(url.query().is_none(), "the URL must have no query");
        let host = url.host_str().context("the URL has no host")?;
        let database = match url.path().trim_matches('/') {
            "" => None,
            number => Some(number.parse().context("the path must be the number of a database")?),
        };
        // These are the arguments of AUTH: a password, or a user and a password.
        let credentials = [url.username(), url.password().unwrap_or_default()]
            .into_iter()
            .filter(|credential| !credential.is_empty())
            .map(|credential| percent_decode_str(credential).collect())
            .collect();
        Ok(Self {
            // An IPv6 address is in brackets.
            host: host.trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(6379),
            database,
            credentials,
            trust: (url.scheme() == "rediss").then(|| Arc::clone(trust)),
        })
    }

    async fn connect(&self) -> anyhow::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect((&*self.host, self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(match &self.trust {
            Some(trust) => Box::new(trust.secure(&self.host, None, stream).await?),
            None => Box::new(stream),
        })
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

pub(super) struct Connection {
    address: Address,
    stream: Box<dyn Stream>,
    input: BytesMut,
}

struct Received {
    /// The error is the reason why the reply cannot be decoded.
    reply: Result<Reply, redis::Error>,
    encoded_bytes: usize,
}

impl Connection {
    pub(super) async fn open(address: Address) -> anyhow::Result<Self> {
        let stream = async { timeout(TIMEOUT, address.connect()).await? };
        let stream = stream.await.with_context(|| format!("cannot connect to {address}"))?;
        let mut connection = Self { address, stream, input: BytesMut::new() };
        let Address { credentials, database, .. } = connection.address.clone();
        if !credentials.is_empty() {
            connection.call(command("AUTH", credentials)).await?;
        }
        if let Some(database) = database {
            connection.select(database).await?;
        }
        Ok(connection)
    }

    pub(super) async fn select(&mut self, database: u32) -> anyhow::Result<()> {
        self.address.database = Some(database);
        self.call(command("SELECT", [database.to_string().into()])).await.map(drop)
    }

    /// Sends a command that must succeed.
    pub(super) async fn call(&mut self, command: Command) -> anyhow::Result<Reply> {
        let name = command[0].escape_ascii().to_string();
        self.send(&[command]).await?;
        match self.receive().await?.reply {
            Ok(Reply::Error(error)) | Err(error) => {
                bail!("{name} failed on {}: {error}", self.address)
            }
            Ok(reply) => Ok(reply),
        }
    }

    /// Returns one reply for each command. An oversized reply becomes an error reply, as does an array
    /// that is larger than a collection that is stored as one value.
    pub(super) async fn pipeline(&mut self, commands: &[Command]) -> anyhow::Result<Vec<Reply>> {
        let keep = |reply: &Reply, bytes| match reply {
            Reply::Array(_) => bytes <= redis::MAX_COLLECTION_BYTES,
            _ => bytes <= MAX_REPLY_BYTES,
        };
        self.exchange(commands, keep).await
    }

    /// Sends a read, and keeps a reply of any size that can be decoded.
    pub(super) async fn read_page(&mut self, command: Command) -> anyhow::Result<Reply> {
        Ok(self.exchange(&[command], |_, _| true).await?.swap_remove(0))
    }

    /// Sends reads, and returns for each whether its reply is an empty array.
    pub(super) async fn are_replies_empty(
        &mut self,
        commands: &[Command],
    ) -> anyhow::Result<Vec<bool>> {
        let is_empty = |reply: &Reply| reply.items().is_some_and(<[Reply]>::is_empty);
        let replies = self.exchange(commands, |reply, _| is_empty(reply)).await?;
        Ok(replies.iter().map(is_empty).collect())
    }

    /// Returns one reply for each command. `keep` gets a reply with its encoded size, and an error
    /// reply takes the place of one that it rejects.
    async fn exchange(
        &mut self,
        commands: &[Command],
        keep: impl Fn(&Reply, usize) -> bool,
    ) -> anyhow::Result<Vec<Reply>> {
        let too_large = || Reply::Error(redis::Error::new(TOO_LARGE));
        let mut replies = Vec::new();
        self.send(commands).await?;
        while replies.len() < commands.len() {
            let Received { reply, encoded_bytes } = self.receive().await?;
            match reply {
                Ok(reply) if keep(&reply, encoded_bytes) => replies.push(reply),
                Ok(_) => replies.push(too_large()),
                // The rest of the reply cannot be skipped, so the connection is replaced. Only a read
                // has such a reply, so the remaining commands can be sent again.
                Err(_) => {
                    replies.push(too_large());
                    *self = Self::open(self.address.clone()).await?;
                    self.send(&commands[replies.len()..]).await?;
                }
            }
        }
        Ok(replies)
    }

    async fn send(&mut self, commands: &[Command]) -> anyhow::Result<()> {
        let mut request = Vec::new();
        for command in commands {
            Reply::Array(command.iter().cloned().map(Reply::Bulk).collect())
                .encode(Protocol::Resp2, &mut request);
        }
        let sent = timeout(TIMEOUT, async {
            self.stream.write_all(&request).await.and(self.stream.flush().await)
        });
        let sent = sent.await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        sent.with_context(|| format!("cannot send to {}", self.address))
    }

    async fn receive(&mut self) -> anyhow::Result<Received> {
        loop {
            let before = self.input.len();
            if let Some(reply) = Reply::decode(&mut self.input).transpose() {
                return Ok(Received { reply, encoded_bytes: before - self.input.len() });
            }
            self.input.reserve(1 << 16);
            let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.input)).await;
            let read = read.unwrap_or_else(|elapsed| Err(elapsed.into()));
            let len = read.with_context(|| format!("cannot receive from {}", self.address))?;
            ensure!(
                len > 0,
                "{} closed the connection; if it uses TLS, write rediss://",
                self.address
            );
        }
    }
}
