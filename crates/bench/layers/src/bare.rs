//! An accept loop with nothing but hyper, and optionally the telemetry layer.

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use chassis::{Context, StartError};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use telemetry::metrics::Registry;
use telemetry::{Lookup, ServerLayer};
use tokio::net::TcpListener;

use crate::{Layer, PATH, Settings};

const LOOKUP: Lookup =
    Lookup { route: |_| Some(PATH), peer: |_| None, is_secure: |_| false, is_quiet: |_| false };

/// The chassis has the same port on 127.0.0.1.
const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Serves `handler` on [`HOST`].
#[expect(clippy::disallowed_methods, reason = "the baseline has none of Quartet's layers")]
pub(crate) async fn spawn<H, F, B, E>(
    context: &Context<Settings>,
    handler: H,
) -> Result<(), StartError>
where
    H: Fn(Request<Incoming>, SocketAddr) -> F + Clone + Send + 'static,
    F: Future<Output = Result<Response<B>, E>> + Send + 'static,
    B: http_body::Body<Data: Send, Error: Error + Send + Sync> + Send + 'static,
    E: Error + Send + Sync + 'static,
{
    let listener = TcpListener::bind((HOST, context.listen.port())).await;
    let listener = listener.map_err(|error| StartError::with_source("cannot listen", error))?;
    let observer = (context.config.layer >= Layer::Telemetry)
        .then(|| Arc::new(ServerLayer::new(&Registry::default(), LOOKUP).observer()));
    let tasks = context.tasks.clone();
    let http = http1::Builder::new();
    let accept = async move {
        while let Ok((stream, peer)) = listener.accept().await {
            let _ = stream.set_nodelay(true);
            let io = TokioIo::new(stream);
            let handler = handler.clone();
            let handler = move |request| handler(request, peer);
            if let Some(observer) = observer.clone() {
                let service = service_fn(move |request| observer.observe(request, &handler));
                tasks.spawn(http.serve_connection(io, service));
            } else {
                tasks.spawn(http.serve_connection(io, service_fn(handler)));
            }
        }
    };
    context.tasks.spawn(context.stop.clone().run_until_cancelled_owned(accept));
    Ok(())
}
