//! A RESP2 connection to Redis or to a replica node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::{Bytes, BytesMut};
use client::TlsConfig;
use percent_encoding::percent_decode_str;
use redis::Reply;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use url::Url;

use super::decoder::{Decoder, TOO_LARGE};

/// The timeout of connecting, and of sending one chunk.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The replica may spend a minute on a large write, and then replicates it.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(120);
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum size of a page of keys or of elements.
const MAX_PAGE_BYTES: usize = 32 << 20;
/// Maximum size of a reply that no command can split. No replica accepts a larger write.
const MAX_INDIVISIBLE_BYTES: usize = 2 << 30;
/// The start of the replica's error for a request or a reply that does not fit into its free memory.
const NO_MEMORY: &str = "OOM the node has no memory left";
const NO_SUCH_KEY: &str = "ERR no such key";

/// The reason why one key cannot be copied. The import continues with the others.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct KeyRejected(pub(super) String);

impl KeyRejected {
    /// The key was deleted between two commands.
    pub(super) fn deleted() -> Self {
        Self(NO_SUCH_KEY.to_owned())
    }

    /// Returns whether the key or one of its groups was deleted or replaced between two commands.
    pub(super) fn is_concurrent_change(&self) -> bool {
        [NO_SUCH_KEY, "NOGROUP", "WRONGTYPE"].iter().any(|start| self.0.starts_with(start))
    }
}

/// Turns an error reply into [`KeyRejected`] if it concerns only the key, and otherwise ends the import.
pub(super) fn expect_success(reply: Reply) -> anyhow::Result<Reply> {
    let Reply::Error(error) = reply else { return Ok(reply) };
    if matches!(error.code(), "ERR" | "NOGROUP" | "NOPERM" | "WRONGTYPE")
        || error.to_string().starts_with(NO_MEMORY)
    {
        return Err(KeyRejected(error.to_string()).into());
    }
    bail!("cannot copy a key: {error}; run the command again")
}

/// Returns whether a reply was too large for this client, or for the replica that built it.
pub(super) fn is_too_large(reply: &Reply) -> bool {
    let Reply::Error(error) = reply else { return false };
    let message = error.to_string();
    [TOO_LARGE, NO_MEMORY, "ERR the reply would exceed"]
        .iter()
        .any(|start| message.starts_with(start))
}

/// Returns whether the replica may close the connection after `error`, because a request was too large.
fn may_close_connection(error: &redis::Error) -> bool {
    let message = error.to_string();
    message.starts_with(NO_MEMORY) || message.starts_with("ERR Protocol error: the request exceeds")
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
        match self.receive(MAX_PAGE_BYTES).await? {
            Reply::Error(error) => bail!("{name} failed on {}: {error}", self.address),
            reply => Ok(reply),
        }
    }

    /// Returns one reply for each command. A reply that is larger than a collection that is stored as one
    /// value becomes an error reply.
    pub(super) async fn pipeline(&mut self, commands: &[Command]) -> anyhow::Result<Vec<Reply>> {
        self.exchange(commands, redis::MAX_COLLECTION_BYTES).await
    }

    /// Sends a read. A reply above [`MAX_PAGE_BYTES`] becomes an error reply.
    pub(super) async fn read_page(&mut self, command: Command) -> anyhow::Result<Reply> {
        Ok(self.exchange(&[command], MAX_PAGE_BYTES).await?.swap_remove(0))
    }

    /// Sends the read of a string or of a single element, and keeps a reply of any size that the replica
    /// could store.
    pub(super) async fn read_indivisible(&mut self, command: Command) -> anyhow::Result<Reply> {
        Ok(self.exchange(&[command], MAX_INDIVISIBLE_BYTES).await?.swap_remove(0))
    }

    /// Sends reads, and returns for each whether its reply is an empty array.
    pub(super) async fn are_replies_empty(
        &mut self,
        commands: &[Command],
    ) -> anyhow::Result<Vec<bool>> {
        let is_empty = |reply: &Reply| reply.items().is_some_and(<[Reply]>::is_empty);
        let replies = self.exchange(commands, b"*0\r\n".len()).await?;
        Ok(replies.iter().map(is_empty).collect())
    }

    /// Sends writes to one key, and returns one reply for each. If a request is too large for the replica,
    /// it replaces the connection and fails with [`KeyRejected`].
    pub(super) async fn write_key(&mut self, commands: &[Command]) -> anyhow::Result<Vec<Reply>> {
        // The replica may reply and close the connection before the request is complete.
        let sent = self.send(commands).await;
        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            match self.receive(MAX_PAGE_BYTES).await {
                Ok(Reply::Error(error)) if may_close_connection(&error) => {
                    *self = Self::open(self.address.clone()).await?;
                    bail!(KeyRejected(error.to_string()));
                }
                Ok(reply) => replies.push(reply),
                Err(error) => return Err(sent.err().unwrap_or(error)),
            }
        }
        sent?;
        Ok(replies)
    }

    /// Returns one reply for each command. An error reply takes the place of one above `max_bytes`.
    async fn exchange(
        &mut self,
        commands: &[Command],
        max_bytes: usize,
    ) -> anyhow::Result<Vec<Reply>> {
        self.send(commands).await?;
        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            replies.push(self.receive(max_bytes).await?);
        }
        Ok(replies)
    }

    /// Sends commands without copying their large arguments.
    async fn send(&mut self, commands: &[Command]) -> anyhow::Result<()> {
        let mut buffer = Vec::new();
        for command in commands {
            buffer.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
            for argument in command {
                buffer.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
                if argument.len() > CHUNK_BYTES {
                    self.send_bytes(&buffer).await?;
                    buffer.clear();
                    self.send_bytes(argument).await?;
                } else {
                    buffer.extend_from_slice(argument);
                }
                buffer.extend_from_slice(b"\r\n");
            }
        }
        self.send_bytes(&buffer).await
    }

    async fn send_bytes(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            let sent = timeout(TIMEOUT, async {
                self.stream.write_all(chunk).await.and(self.stream.flush().await)
            });
            let sent = sent.await.unwrap_or_else(|elapsed| Err(elapsed.into()));
            sent.with_context(|| format!("cannot send to {}", self.address))?;
        }
        Ok(())
    }

    async fn receive(&mut self, max_bytes: usize) -> anyhow::Result<Reply> {
        let mut decoder = Decoder::new(max_bytes);
        loop {
            let decoded = decoder.decode(&mut self.input);
            let decoded =
                decoded.with_context(|| format!("cannot receive from {}", self.address))?;
            if let Some(reply) = decoded {
                return Ok(reply);
            }
            self.input.reserve(CHUNK_BYTES);
            let read = timeout(RECEIVE_TIMEOUT, self.stream.read_buf(&mut self.input)).await;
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
