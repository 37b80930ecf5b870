//! The metrics of Durable Streams requests, and the part of their spans that the response decides.

use std::sync::{Arc, OnceLock};

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::Method;
use telemetry::metrics::{Counter, Family, Histogram, Registry, SECONDS};
use telemetry::trace;
use tokio::time::Instant;

use super::NEXT_OFFSET;
use super::failure::ErrorCode;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Create,
    Append,
    Read,
    /// A long poll, or the start of an event stream.
    LiveRead,
    Head,
    Delete,
}

impl Operation {
    /// The label of each variant, in their order.
    const NAMES: [&str; 6] = ["create", "append", "read", "live-read", "head", "delete"];

    fn of(request: &Request) -> Option<Self> {
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        Some(match *request.method() {
            Method::PUT => Self::Create,
            Method::POST => Self::Append,
            Method::GET if parameters.any(|pair| pair.starts_with("live=")) => Self::LiveRead,
            Method::GET => Self::Read,
            Method::HEAD => Self::Head,
            Method::DELETE => Self::Delete,
            _ => return None,
        })
    }
}

pub(super) struct Metrics {
    durations: Family<Histogram>,
    /// The series of each operation, whose lookup would allocate.
    duration_series: [OnceLock<Histogram>; Operation::NAMES.len()],
    errors: Family<Counter>,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Self {
        Self {
            durations: registry.histograms(
                "durable_streams_server_request_duration_seconds",
                "Duration of Durable Streams requests, including the wait of a `live-read`",
                &["operation"],
                SECONDS,
            ),
            duration_series: Default::default(),
            errors: registry.counters(
                "durable_streams_server_errors",
                "Failed Durable Streams requests by error code",
                &["error"],
            ),
        }
    }

    fn duration(&self, operation: Operation) -> &Histogram {
        let index = operation as usize;
        self.duration_series[index].get_or_init(|| self.durations.with(&[Operation::NAMES[index]]))
    }
}

pub(super) async fn layer(
    State(metrics): State<Arc<Metrics>>,
    request: Request,
    next: Next,
) -> Response {
    let Some(operation) = Operation::of(&request) else { return next.run(request).await };
    trace::annotate_request("quartet.protocol", "durable-streams");
    let started = Instant::now();
    let response = next.run(request).await;
    metrics.duration(operation).observe(started.elapsed().as_secs_f64());
    if let Some(ErrorCode(code)) = response.extensions().get() {
        metrics.errors.with(&[code]).inc();
    }
    if trace::is_recorded() {
        describe_response(operation, &response);
    }
    response
}

/// Unlike other requests, an append or a read also fails with a 4xx.
fn describe_response(operation: Operation, response: &Response) {
    if let Some(offset) = response.headers().get(NEXT_OFFSET)
        && let Ok(offset) = offset.to_str()
    {
        trace::annotate_request("quartet.stream.next_offset", offset);
    }
    if matches!(operation, Operation::Append | Operation::Read | Operation::LiveRead)
        && response.status().is_client_error()
        && let Some(ErrorCode(code)) = response.extensions().get()
    {
        trace::fail_request(code, format_args!("{code}: the request was rejected"));
    }
}
