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

    /// Returns one reply for each command. An oversized reply becomes an error reply.
    pub(super) async fn pipeline(&mut self, commands: &[Command]) -> anyhow::Result<Vec<Reply>> {
        let too_large = || Reply::Error(redis::Error::new("the value is too large"));
        let mut replies = Vec::new();
        self.send(commands).await?;
        while replies.len() < commands.len() {
            let Received { reply, encoded_bytes } = self.receive().await?;
            match reply {
                Ok(_) if encoded_bytes > MAX_REPLY_BYTES => replies.push(too_large()),
                Ok(reply) => replies.push(reply),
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
