//! Typed HTTP client of the four services. The CLI, the demo and the services themselves use it.
//!
//! ```
//! use client::coordinator::{Coordinator, GetOptions};
//! use client::http::{Client, Config};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
//! # let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
//! # let url = format!("http://{}", listener.local_addr()?).parse()?;
//! # tokio::spawn(async move {
//! #     let (mut socket, _) = listener.accept().await?;
//! #     socket.read(&mut [0; 4096]).await?;
//! #     socket.write_all(b"HTTP/1.1 200 OK\r\netag: \"7\"\r\ncontent-length: 2\r\n\r\non").await
//! # });
//! // Pass the URLs of all nodes: the client balances and retries across them.
//! let coordinator = Coordinator::new(Client::new(Config::default(), [url])?);
//!
//! let flag = coordinator.get(b"features/search", GetOptions::default()).await?;
//! let flag = flag.ok_or("the key does not exist")?;
//! assert_eq!(flag.value, "on");
//! assert_eq!(flag.mod_revision, 7);
//! # Ok(())
//! # }
//! ```
//!
//! # Modules
//!
//! - [`broker`], [`coordinator`], [`gateway`], [`replica`]: typed clients of the native APIs. They
//!   work directly and through the gateway's prefix (`http://host:8080/broker`).
//! - [`app`]: clients from the environment, tracing, metrics and a shutdown signal for an
//!   application. Its building blocks are [`broker::Consumer`], [`broker::Producer`],
//!   [`coordinator::Contender`], [`coordinator::Registration`] and [`coordinator::PrefixWatch`].
//! - [`request`]: the same operations as prepared requests, with more options.
//! - [`etcd`]: the etcd v3 JSON client and service discovery, for the coordinator or a real etcd.
//! - [`http`]: the client under all of these, with a concurrency limit, retries, load balancing and
//!   circuit breakers.
//! - [`resend`]: the writes that may be sent again after a lost response.
//! - [`endpoint`]: the syntax of `QUARTET_ENDPOINT`.
//! - [`webhook`]: signed requests to user-supplied URLs.
//! - [`peer`]: raw HTTP/1.1 connections between the nodes of a cluster.
//! - [`resolve`]: name lookups that outlast the timeout of a connection.
//! - [`descriptors`]: the file descriptor budget of a service's connections.
//! - Internal: `credentials` (checks and reloads) and `text_file` (encodings).
//! - Private: `transport` (connection pools), `tls`, `any_certificate`, `ssrf` (address filter),
//!   `span` (tracing), `outage` (retry loops), `scan` (paging), `update` (read-modify-write),
//!   `error` and `compat` (deprecated names).
//!
//! # Contract
//!
//! A failed call returns an [`Error`] with the service's problem code, a message and the trace ID.
//! Its [`Outcome`] states whether the request was certainly not applied or may have been.
//!
//! **Invariant:** a request is retried only if the earlier attempt certainly had no effect, or if a
//! second execution is deduplicated or harmless.
//!
//! **Invariant:** every buffered response has a size limit, and every wait has a timeout.
//!
//! **Invariant:** other crates refer to a service only by its URL.
//!
//! **Invariant:** nothing is sent over `https` before the server's certificate has been verified,
//! unless the caller has chosen [`TlsConfig::unverified`].

mod any_certificate;
mod compat;
mod error;
mod listed_certificate;
mod outage;
mod pinned_certificate;
mod scan;
mod span;
mod ssrf;
mod tls;
mod tls_remedy;
mod transport;
mod update;

#[doc(hidden)]
pub mod credentials;
pub mod descriptors;
pub mod endpoint;
pub mod http;
pub mod peer;
pub mod resend;
pub mod resolve;
#[doc(hidden)]
pub mod text_file;
pub mod webhook;

pub mod etcd;

pub mod app;
pub mod broker;
pub mod coordinator;
pub mod gateway;
pub mod replica;
pub mod request;

#[allow(deprecated)]
pub use compat::{Mutual, Trust};
pub use error::{Error, Outcome};
pub use tls::{ClientIdentity, TlsConfig};
pub use tokio_rustls::client::TlsStream;

/// Generates a random `Idempotency-Key` of 32 hex digits.
#[must_use]
pub fn idempotency_key() -> String {
    format!("{:016x}{:016x}", resilience::system_random(), resilience::system_random())
}

/// Re-exported because clients are created from URLs.
pub use url::Url;

/// Re-exported because their types appear in this crate's signatures.
pub use {api, bytes::Bytes, telemetry, tokio_util::sync::CancellationToken};

/// The error of a handler or a job. `?` converts any error to it.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Compiles the examples of the guide.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/rust-client.md")]
struct Guide;
