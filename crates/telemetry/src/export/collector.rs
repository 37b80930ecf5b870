//! An OTLP collector for tests. It serves gRPC and HTTP on one port, optionally over TLS.

#![expect(clippy::disallowed_methods, reason = "the tasks end with the collector's runtime")]

use std::convert::Infallible;
use std::io::Read as _;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message as _;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;

/// The collector's response to one request.
#[derive(Clone, Copy)]
pub(super) enum Reply {
    Accept,
    /// A transient failure: 503 or `UNAVAILABLE`.
    Unavailable,
    /// A permanent failure: 400 or `INVALID_ARGUMENT`.
    Reject,
    /// Neither reads the request nor responds.
    Hang,
    /// A partial success that rejects this many spans.
    RejectSpans(i64),
    /// Status 200 with an HTML page, as the Jaeger UI responds to any path.
    WebPage,
    /// Status 302, as a login proxy responds.
    Redirect,
    /// Accepts a gRPC request, and responds to any other with 415.
    OnlyGrpc,
    /// Accepts an OTLP/HTTP request, and responds to any other with 404.
    OnlyHttp,
}

/// A received export request.
#[derive(Clone, Debug)]
pub(super) struct Export {
    pub(super) target: String,
    pub(super) headers: HeaderMap,
    pub(super) message: ExportTraceServiceRequest,
}

impl Export {
    pub(super) fn spans(&self) -> &[Span] {
        &self.message.resource_spans[0].scope_spans[0].spans
    }
}

struct State {
    /// The replies to the next requests. The last one is used for all further requests.
    replies: Vec<Reply>,
    exports: Vec<Export>,
}

/// Listens until it is dropped.
pub(super) struct Collector {
    pub(super) url: String,
    state: Arc<Mutex<State>>,
    _runtime: Runtime,
}

impl Collector {
    pub(super) fn start(replies: &[Reply], tls: Option<ServerConfig>) -> Self {
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let state = Arc::new(Mutex::new(State { replies: replies.to_vec(), exports: Vec::new() }));
        let tls = tls.map(|config| TlsAcceptor::from(Arc::new(config)));
        let handle = runtime.handle().clone();
        let shared = Arc::clone(&state);
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                if let Some(tls) = &tls {
                    if let Ok(stream) = tls.accept(stream).await {
                        handle.spawn(serve(stream, state));
                    }
                } else {
                    handle.spawn(serve(stream, state));
                }
            }
        });
        Self { url, state, _runtime: runtime }
    }

    /// The requests that the collector has read, including those that it failed.
    pub(super) fn exports(&self) -> Vec<Export> {
        self.state.lock().unwrap().exports.clone()
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    state: Arc<Mutex<State>>,
) {
    let service = hyper::service::service_fn(move |request| respond(request, Arc::clone(&state)));
    let builder = Builder::new(TokioExecutor::new());
    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
}

async fn respond(
    request: Request<Incoming>,
    state: Arc<Mutex<State>>,
) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let reply = {
        let mut state = state.lock().unwrap();
        if state.replies.len() > 1 { state.replies.remove(0) } else { state.replies[0] }
    };
    let is_grpc = request.headers()["content-type"] == "application/grpc";
    if let Some(response) = foreign_response(reply, is_grpc) {
        // A server that closes the connection early would race with its own response.
        let _ = request.into_body().collect().await;
        return Ok(response);
    }
    let (http_status, grpc_status) = match reply {
        Reply::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, 14),
        Reply::Reject => (StatusCode::BAD_REQUEST, 3),
        Reply::Hang => std::future::pending().await,
        _ => (StatusCode::OK, 0_u16),
    };
    let (parts, body) = request.into_parts();
    let message = decode(&parts.headers, &body.collect().await.unwrap().to_bytes());
    let target = parts.uri.path_and_query().unwrap().to_string();
    state.lock().unwrap().exports.push(Export { target, headers: parts.headers, message });
    let mut confirmation = ExportTraceServiceResponse::default();
    if let Reply::RejectSpans(rejected_spans) = reply {
        let error_message = "over quota".to_owned();
        confirmation.partial_success =
            Some(ExportTracePartialSuccess { rejected_spans, error_message });
    }
    let message = confirmation.encode_to_vec();
    let response = Response::builder();
    if !is_grpc {
        let response =
            response.status(http_status).header("content-type", "application/x-protobuf");
        return Ok(response.body(Full::from(message).boxed()).unwrap());
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", grpc_status.into());
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let body = Full::from(frame).with_trailers(std::future::ready(Some(Ok(trailers)))).boxed();
    Ok(response.header("content-type", "application/grpc").body(body).unwrap())
}

/// The response of a server that does not take the request for an export.
fn foreign_response(reply: Reply, is_grpc: bool) -> Option<Response<BoxBody<Bytes, Infallible>>> {
    let response = Response::builder();
    let (response, body) = match reply {
        Reply::WebPage => (response.header("content-type", "text/html"), "<!doctype html>"),
        Reply::Redirect => (response.status(StatusCode::FOUND).header("location", "/login"), ""),
        Reply::OnlyGrpc if !is_grpc => (response.status(StatusCode::UNSUPPORTED_MEDIA_TYPE), ""),
        Reply::OnlyHttp if is_grpc => (response.status(StatusCode::NOT_FOUND), ""),
        _ => return None,
    };
    Some(response.body(Full::from(body).boxed()).unwrap())
}

fn decode(headers: &HeaderMap, body: &[u8]) -> ExportTraceServiceRequest {
    let content_type = &headers["content-type"];
    let mut body = if content_type == "application/grpc" { &body[5..] } else { body };
    let mut inflated = Vec::new();
    if headers.contains_key("content-encoding") || headers.contains_key("grpc-encoding") {
        flate2::read::GzDecoder::new(body).read_to_end(&mut inflated).unwrap();
        body = &inflated;
    }
    if content_type == "application/json" {
        serde_json::from_slice(body).unwrap()
    } else {
        ExportTraceServiceRequest::decode(body).unwrap()
    }
}
