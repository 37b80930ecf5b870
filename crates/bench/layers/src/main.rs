//! A minimal hyper server and proxy to which Quartet's layers are added one at a time.
//! `scripts/bench-http` measures each step.
//!
//! Every step runs as a service, so that all have the same runtime and allocator. The steps below
//! [`Layer::Chassis`] serve their requests on 127.0.0.2, where the chassis sees none of them.

mod bare;
mod proxy;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;

use bytes::Bytes;
use chassis::config::BaseSettings;
use chassis::extract::{self, JsonBytes};
use chassis::proxy::{Body, respond};
use chassis::{Context, FastPath, ProcessArgs, RouteTable, Service, ServiceSettings, StartError};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use serde::{Deserialize, Serialize};

use crate::proxy::Proxy;

const PATH: &str = "/bench/small";
/// The response of the server: 256 bytes of JSON.
const DOCUMENT: Bytes = Bytes::from_static(&[b'1'; 256]);

/// The outermost layer. It includes all earlier ones that apply to a server or a proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Layer {
    #[default]
    Hyper,
    /// The headers that the gateway adds.
    Headers,
    /// The attempt's timeout, the load balancer, the circuit breaker and the retry budget.
    Policies,
    /// The trace context, `x-trace-id` and the request metrics.
    Telemetry,
    /// The listener and the middleware, on the fast path.
    Chassis,
    /// axum's router in place of the fast path.
    Router,
}

#[derive(Serialize, Deserialize)]
struct Settings {
    #[serde(flatten)]
    base: BaseSettings,
    layer: Layer,
    /// The address to which a proxy forwards. It is empty for a server.
    upstream: String,
}

impl Default for Settings {
    fn default() -> Self {
        let base = BaseSettings::new(Self::SERVICE, 23290, 23291);
        Self { base, layer: Layer::default(), upstream: String::new() }
    }
}

impl ServiceSettings for Settings {
    const SERVICE: &'static str = "layers";
    const STATEFUL: bool = false;

    fn base(&self) -> &BaseSettings {
        &self.base
    }
}

async fn start(context: Context<Settings>) -> Result<Service, StartError> {
    let Settings { layer, upstream, .. } = &*context.config;
    let table = match layer {
        Layer::Router => RouteTable::new().route(PATH, chassis::routing::post(handler)),
        _ => RouteTable::new().fast(&Method::POST, PATH, handler),
    };
    let (public, mut front) = table.with_state(());
    if upstream.is_empty() {
        bare::spawn(&context, |request, _| respond_directly(request)).await?;
    } else {
        let upstream: SocketAddr = upstream
            .parse()
            .map_err(|error| StartError::with_source("invalid `upstream`", error))?;
        let proxy = Arc::new(Proxy::new(upstream, *layer, context.tasks.clone()));
        front = application(Arc::clone(&proxy));
        bare::spawn(&context, move |request, peer| Arc::clone(&proxy).forward(request, peer))
            .await?;
    }
    Ok(Service {
        public,
        front: Some(front),
        peer: None,
        openapi: Default::default(),
        failed: Box::pin(std::future::pending()),
    })
}

async fn handler(_body: extract::Body) -> JsonBytes {
    JsonBytes(DOCUMENT)
}

/// Does the work of [`handler`] without axum.
async fn respond_directly(request: Request<Incoming>) -> hyper::Result<Response<Full<Bytes>>> {
    let mut body = request.into_body();
    while body.frame().await.transpose()?.is_some() {}
    let mut response = Response::new(Full::new(DOCUMENT));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

/// Serves `proxy` as the gateway serves a user's application.
fn application(proxy: Arc<Proxy>) -> FastPath {
    let forward = move |request: Request<Body>| -> chassis::fast_path::ResponseFuture {
        let peer = chassis::peer_address(request.extensions()).expect("the listener records it");
        let response = Arc::clone(&proxy).forward(request, peer);
        Box::pin(async move {
            respond(response.await.map_err(|error| chassis::problem::Problem::internal(&error)))
        })
    };
    FastPath::default().applications(|request| request.uri().path() == PATH, forward)
}

fn main() -> ExitCode {
    chassis::run_service(ProcessArgs::current(), start)
}
