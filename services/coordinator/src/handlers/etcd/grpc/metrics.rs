//! The gRPC metrics of etcd, with its names and labels.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use api::etcd::method;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use telemetry::metrics::{Counter, Family, Histogram, Registry, SECONDS};
use tokio::time::Instant;

/// Go's names of the status codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const OK: u8 = 0;
const CANCELED: u8 = 1;

const LABELS: &[&str] = &["grpc_type", "grpc_service", "grpc_method"];
const LABELS_WITH_CODE: &[&str] = &["grpc_type", "grpc_service", "grpc_method", "grpc_code"];

pub(crate) struct GrpcMetrics {
    by_path: HashMap<&'static str, Arc<MethodMetrics>>,
    pub(in super::super) received_bytes: Counter,
}

struct MethodMetrics {
    labels: [&'static str; 3],
    started: Counter,
    handled_ok: Counter,
    handled: Family<Counter>,
    /// Created by the first call, because most methods are never called and it has many series.
    duration: OnceLock<Histogram>,
    durations: Family<Histogram>,
    sent_bytes: Counter,
}

impl GrpcMetrics {
    pub(in super::super) fn new(
        registry: &Registry,
        paths: impl Iterator<Item = &'static str>,
    ) -> Self {
        let started =
            registry.counters("grpc_server_started", "gRPC calls that have started.", LABELS);
        let help = "gRPC calls that have ended, by status.";
        let handled = registry.counters("grpc_server_handled", help, LABELS_WITH_CODE);
        let help = "Duration of gRPC calls.";
        let durations = registry.histograms("grpc_server_handling_seconds", help, LABELS, SECONDS);
        let help = "Bytes sent to gRPC clients.";
        let sent_bytes = registry.counter("etcd_network_client_grpc_sent_bytes", help);
        let help = "Bytes received from gRPC clients.";
        let received_bytes = registry.counter("etcd_network_client_grpc_received_bytes", help);
        let of_path = |path| {
            let labels @ [kind, service, name] = labels(path);
            let metrics = MethodMetrics {
                labels,
                started: started.with(&labels),
                handled_ok: handled.with(&[kind, service, name, CODES[usize::from(OK)]]),
                handled: handled.clone(),
                duration: OnceLock::new(),
                durations: durations.clone(),
                sent_bytes: sent_bytes.clone(),
            };
            (path, Arc::new(metrics))
        };
        // Tools list the metric before the first call.
        let _series = durations.with(&labels(method::RANGE));
        Self { by_path: paths.map(of_path).collect(), received_bytes }
    }

    /// Counts the start of a call.
    pub(super) fn start(&self, path: &str) -> Option<MeasuredCall> {
        let metrics = Arc::clone(self.by_path.get(path)?);
        metrics.started.inc();
        Some(MeasuredCall { metrics, started: Instant::now(), code: CANCELED })
    }
}

fn labels(path: &'static str) -> [&'static str; 3] {
    let kind = match path {
        method::WATCH | method::LEASE_KEEP_ALIVE => "bidi_stream",
        method::SNAPSHOT | method::OBSERVE | method::HEALTH_WATCH => "server_stream",
        _ => "unary",
    };
    let (service, name) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    [kind, service, name]
}

/// A call in progress. It is counted as handled when it is dropped, and as canceled if it has no
/// status by then.
pub(super) struct MeasuredCall {
    metrics: Arc<MethodMetrics>,
    started: Instant,
    code: u8,
}

impl MeasuredCall {
    /// Takes the status from the response's headers or trailers.
    pub(super) fn finish_with(mut self, response: Response) -> Response {
        if let Some(code) = chassis::grpc::status(response.headers()) {
            self.code = code;
            return response;
        }
        response.map(|body| Body::new(MeasuredBody { body, call: self }))
    }
}

impl Drop for MeasuredCall {
    fn drop(&mut self) {
        let metrics = &*self.metrics;
        let [kind, service, name] = metrics.labels;
        match self.code {
            OK => metrics.handled_ok.inc(),
            code => metrics.handled.with(&[kind, service, name, CODES[usize::from(code)]]).inc(),
        }
        let duration = metrics.duration.get_or_init(|| metrics.durations.with(&metrics.labels));
        duration.observe_for(self.started.elapsed().as_secs_f64(), None);
    }
}

struct MeasuredBody {
    body: Body,
    call: MeasuredCall,
}

impl http_body::Body for MeasuredBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &polled {
            match frame.data_ref() {
                Some(data) => self.call.metrics.sent_bytes.add(data.len() as u64),
                None => {
                    let code = frame.trailers_ref().and_then(chassis::grpc::status);
                    self.call.code = code.unwrap_or(CANCELED);
                }
            }
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
