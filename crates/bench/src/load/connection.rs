//! Server addresses, and a hyper connection for requests whose client-side cost does not matter.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use http::header::HOST;
use http::{HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use memchr::memmem;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// A server address, as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    authority: String,
    host: HeaderValue,
}

impl Endpoint {
    /// Parses `http://host:port`.
    pub(crate) fn parse(url: &str) -> anyhow::Result<Self> {
        let Some(rest) = url.strip_prefix("http://") else {
            bail!("invalid URL `{url}`: the load generator supports only http://host:port");
        };
        let authority = rest.trim_end_matches('/');
        if authority.contains('/') || !authority.contains(':') {
            bail!("invalid URL `{url}`: expected http://host:port, without a path");
        }
        let host = HeaderValue::from_bytes(authority.as_bytes())
            .with_context(|| format!("invalid URL `{url}`: not a valid Host header"))?;
        Ok(Self { authority: authority.to_owned(), host })
    }

    pub(crate) fn host_and_port(&self) -> (&str, &str) {
        self.authority.rsplit_once(':').expect("`parse` requires a colon")
    }

    /// Sends one request on a new connection.
    pub(crate) async fn send(&self, request: Request<Bytes>) -> anyhow::Result<Response> {
        Connection::open(self).await?.send(request).await
    }

    pub(crate) async fn connect(&self) -> anyhow::Result<TcpStream> {
        let stream = TcpStream::connect(&self.authority)
            .await
            .with_context(|| format!("cannot connect to {self}"))?;
        stream.set_nodelay(true).context("cannot set TCP_NODELAY")?;
        Ok(stream)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.authority)
    }
}

/// An HTTP/1.1 connection that carries one request at a time and closes on drop.
pub(crate) struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    host: HeaderValue,
    /// Performs the socket I/O. Aborted on drop.
    _driver: JoinSet<()>,
}

/// A response with its complete body.
#[derive(Clone, Debug)]
pub(crate) struct Response {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
}

impl Connection {
    #[expect(clippy::disallowed_methods, reason = "the tasks end with their `JoinSet`")]
    pub(crate) async fn open(endpoint: &Endpoint) -> anyhow::Result<Self> {
        let stream = TokioIo::new(endpoint.connect().await?);
        let (sender, connection) =
            http1::handshake(stream).await.context("the HTTP/1.1 handshake failed")?;
        let mut driver = JoinSet::new();
        driver.spawn(async move {
            // The pending request reports the error as well.
            let _ = connection.await;
        });
        Ok(Self { sender, host: endpoint.host.clone(), _driver: driver })
    }

    /// Sends one request and reads the complete response.
    pub(crate) async fn send(&mut self, request: Request<Bytes>) -> anyhow::Result<Response> {
        let mut request = request.map(Full::new);
        request.headers_mut().insert(HOST, self.host.clone());
        self.sender.ready().await.context("the connection is closed")?;
        let response = self.sender.send_request(request).await.context("the request failed")?;
        let status = response.status();
        let body = response.into_body().collect().await.context("cannot read the response body")?;
        Ok(Response { status, body: body.to_bytes() })
    }

    /// Sends a request that must succeed, and parses its JSON response.
    pub(crate) async fn call<T: DeserializeOwned>(
        &mut self,
        request: Request<Bytes>,
    ) -> anyhow::Result<T> {
        let name = format!("{} {}", request.method(), request.uri());
        let body = self.send(request).await?.success(&name)?;
        serde_json::from_slice(&body).with_context(|| format!("{name} returned invalid JSON"))
    }

    /// Sends a request that must succeed, and retries it while the server is overloaded.
    pub(crate) async fn send_with_retry(
        &mut self,
        request: &Request<Bytes>,
        policy: &RetryPolicy,
    ) -> anyhow::Result<()> {
        let start = Instant::now();
        loop {
            let response = self.send(request.clone()).await?;
            if !policy.statuses.contains(&response.status) || start.elapsed() > policy.timeout {
                return response
                    .success(format_args!("{} {}", request.method(), request.uri()))
                    .map(drop);
            }
            sleep(policy.delay).await;
        }
    }
}

/// The responses that signal overload, and the timing of the retries.
pub(crate) struct RetryPolicy {
    pub(crate) statuses: &'static [StatusCode],
    pub(crate) delay: Duration,
    pub(crate) timeout: Duration,
}

impl Response {
    /// Returns true for backpressure: 429, or 503 with the problem code `overloaded`.
    pub(super) fn is_overload(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS
            || self.status == StatusCode::SERVICE_UNAVAILABLE
                && memmem::find(&self.body, b"\"overloaded\"").is_some()
    }

    /// Returns the body of a 2xx response, or else an error that names `subject`.
    pub(crate) fn success(self, subject: impl fmt::Display) -> anyhow::Result<Bytes> {
        ensure!(self.status.is_success(), "{subject} returned {self}");
        Ok(self.body)
    }
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MAX_SHOWN_BYTES: usize = 200;
        let shown = &self.body[..self.body.len().min(MAX_SHOWN_BYTES)];
        write!(f, "{}: {}", self.status, String::from_utf8_lossy(shown).trim())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_accepts_only_http_url_with_port_and_no_path() {
        assert_eq!(
            Endpoint::parse("http://127.0.0.1:2379/").unwrap().to_string(),
            "127.0.0.1:2379"
        );
        for url in ["https://a:1", "http://a:1/b", "http://a", "a:1"] {
            assert!(Endpoint::parse(url).is_err(), "{url}");
        }
    }
}
