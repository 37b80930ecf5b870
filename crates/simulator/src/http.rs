//! An HTTP/1.1 client on simulated sockets. It replaces reqwest's, whose sockets cannot be replaced.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};
use http::{Request, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioIo, TokioTimer};
use mutex::Mutex;
use runtime::simulation::{self, Host, Stream};
pub use runtime::simulation::{HttpError, HttpResponse};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub use crate::request::execute;

/// Shorter than the time after which a server closes an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The connect timeout of [`send`].
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a request with an absolute URL from the current machine.
///
/// # Errors
///
/// Fails if no response arrives.
pub async fn send(request: Request<Bytes>) -> Result<HttpResponse, HttpError> {
    simulation::host().expect("a simulation is running").send(request, CONNECT_TIMEOUT).await
}

/// The connection pools of a process: one for each connect timeout.
#[derive(Default)]
pub(crate) struct Pools(Mutex<BTreeMap<Duration, Client<Connector, Full<Bytes>>>>);

impl Pools {
    pub(crate) fn send(
        &self,
        process: Weak<dyn Host>,
        request: Request<Bytes>,
        connect_timeout: Duration,
    ) -> BoxFuture<'static, Result<HttpResponse, HttpError>> {
        let build = || {
            let connector = Connector { process, connect_timeout };
            let mut builder = Client::builder(connector.clone());
            builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT).build(connector)
        };
        let client = self.0.lock().entry(connect_timeout).or_insert_with(build).clone();
        client
            .request(request.map(Full::new))
            .map_ok(|response| response.map(|body| body.map_err(io::Error::other).boxed()))
            .map_err(classify)
            .boxed()
    }

    pub(crate) fn clear(&self) {
        let pools = std::mem::take(&mut *self.0.lock());
        drop(pools);
    }
}

fn classify(error: legacy::Error) -> HttpError {
    if !error.is_connect() {
        return HttpError::Lost(io::Error::other(error));
    }
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    HttpError::Connect(cause.map_or(io::ErrorKind::Other, io::Error::kind).into())
}

/// Opens the connections of a pool, and runs its tasks. As with reqwest, no node waits for those.
#[derive(Clone)]
struct Connector {
    process: Weak<dyn Host>,
    connect_timeout: Duration,
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Socket>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let Self { process, connect_timeout } = self.clone();
        Box::pin(async move {
            let process = process.upgrade().ok_or(io::ErrorKind::NotConnected)?;
            let host = url.host().ok_or(io::ErrorKind::InvalidInput)?;
            let addresses = process.resolve(&format!("{host}:{}", url.port_u16().unwrap_or(80)))?;
            let socket =
                tokio::time::timeout(connect_timeout, process.connect(addresses[0])).await??;
            Ok(TokioIo::new(Socket(socket)))
        })
    }
}

impl hyper::rt::Executor<BoxFuture<'static, ()>> for Connector {
    fn execute(&self, task: BoxFuture<'static, ()>) {
        if let Some(process) = self.process.upgrade() {
            process.spawn(task);
        }
    }
}

/// A stream with the trait that the pool requires.
struct Socket(Box<dyn Stream>);

impl Connection for Socket {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
