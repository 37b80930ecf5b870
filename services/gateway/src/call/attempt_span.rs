//! The client span of an attempt.

use std::borrow::Cow;

use api::problem::Code;
use chassis::limit_overrides::is_grpc;
use chassis::problem::chain;
use resilience::balance::PickError;
use resilience::retry::Failure;
use telemetry::known_method;
use telemetry::trace::{self, ActiveSpan, InContext, InSpan as _, PROBLEM_CODE, Span, Value};

use crate::call::Call;
use crate::call::attempt::AttemptError;
use crate::spans::grpc;
use crate::spans::operations::{action_attributes, action_span_name};
use crate::upstream::Endpoint;
use crate::upstream::address::host_and_port;

/// The reason for an attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AttemptKind {
    /// No other attempt has been made.
    First,
    /// The first attempt is slow and still in flight.
    Hedge,
    /// The previous attempt failed with `cause`. The first retry has `number` 1.
    Retry { number: u32, cause: Failure },
}

impl AttemptKind {
    /// The number of attempts before this one.
    pub(crate) fn number(self) -> u32 {
        match self {
            Self::First => 0,
            Self::Hedge => 1,
            Self::Retry { number, .. } => number,
        }
    }
}

/// A request extension with the path template of an RPC method. The path itself contains fields of the
/// call's `data`, which stay out of spans.
#[derive(Clone, Debug)]
pub(crate) struct UrlTemplate(pub(crate) String);

/// The span of an attempt without a response yet. Dropping it marks the attempt as cancelled, which is
/// not an error: another attempt won a hedged race, or the client disconnected.
pub(crate) struct AttemptSpan(Option<ActiveSpan>);

impl AttemptSpan {
    pub(crate) fn start(call: &Call, endpoint: &Endpoint, kind: AttemptKind) -> Self {
        let method = known_method(&call.head.method);
        let span = Span::client(method);
        let span = if span.is_recorded() { describe(call, endpoint, kind) } else { span };
        Self(Some(span.start()))
    }

    /// Runs `future` within the span.
    pub(crate) fn enter<F: Future>(&self, future: F) -> InContext<F> {
        future.in_span(self.0.as_ref().expect("the span is taken only when `self` is consumed"))
    }

    /// Returns the span of an attempt that got a response. It lasts until the response body ends.
    pub(crate) fn responded(mut self) -> ActiveSpan {
        self.0.take().expect("the span is taken only when `self` is consumed")
    }

    /// Ends the span of an attempt that got no response.
    pub(crate) fn fail(mut self, upstream: &str, error: &AttemptError) {
        if let Some(mut span) = self.0.take().filter(ActiveSpan::is_recorded) {
            let code = problem_code(error);
            span.set(PROBLEM_CODE, code.as_str());
            span.fail_with(error.kind(), format_args!("{code}: `{upstream}`: {}", chain(error)));
        }
    }
}

impl Drop for AttemptSpan {
    fn drop(&mut self) {
        if let Some(span) = &mut self.0 {
            span.set("quartet.attempt.cancelled", true);
        }
    }
}

fn describe(call: &Call, endpoint: &Endpoint, kind: AttemptKind) -> Span {
    let head = &*call.head;
    let method = known_method(&head.method);
    let path = head.uri.path();
    let operations = call.upstream.operations.as_ref();
    let operation = operations.and_then(|operations| operations.find(path, head));
    let action = operation.as_ref().and_then(|operation| operation.action.as_ref());
    let rpc_template = head.extensions.get::<UrlTemplate>().map(|template| template.0.as_str());
    let template = rpc_template.or(operation.as_ref().map(|operation| &*operation.route));
    let verb = if method == "_OTHER" { "HTTP" } else { method };
    let mut span = match (action, template) {
        (Some(action), _) => {
            with_attributes(Span::client(action_span_name(head, action)), action_attributes(action))
        }
        (None, Some(template)) => Span::client(verb).subject(template),
        (None, None) => Span::client(verb),
    };
    let path = match rpc_template {
        Some(template) if !trace::records_keys() => Cow::Borrowed(template),
        _ => trace::redact_path(path),
    };
    let address = &endpoint.key.address;
    let (host, port) = host_and_port(&address.authority);
    span = span
        .attr("http.request.method", Value::constant(method))
        .attr("server.address", host.trim_matches(['[', ']']))
        .attr("server.port", port)
        .attr("url.full", format!("{address}{path}"))
        .attr("quartet.upstream", call.upstream.name());
    if let Some(datacenter) = &endpoint.value.datacenter {
        span = span.attr("quartet.failover.datacenter", &**datacenter);
    }
    if let Some(template) = template {
        span = span.attr("url.template", template);
    }
    if is_grpc(&head.headers) {
        span = with_attributes(span, grpc::attributes(head));
    }
    let reason = match kind {
        AttemptKind::First => return span,
        AttemptKind::Hedge => "hedge: the first attempt is slow".to_owned(),
        AttemptKind::Retry { cause, .. } => format!("retry: {}", retry_cause(cause)),
    };
    span.attr("http.request.resend_count", kind.number()).attr("quartet.attempt.reason", reason)
}

fn with_attributes(
    mut span: Span,
    attributes: impl IntoIterator<Item = (&'static str, Value)>,
) -> Span {
    for (key, value) in attributes {
        span = span.attr(key, value);
    }
    span
}

fn retry_cause(failure: Failure) -> Cow<'static, str> {
    match failure {
        Failure::NotSent | Failure::Rejected { .. } => "the previous attempt was not sent".into(),
        Failure::NoResponse | Failure::Final => "the previous attempt got no response".into(),
        Failure::Status { status, .. } => format!("the previous attempt got {status}").into(),
    }
}

/// The problem code that a client gets for a safe request whose last attempt failed with `error`.
fn problem_code(error: &AttemptError) -> Code {
    match error {
        AttemptError::Client(_) => Code::InvalidRequest,
        AttemptError::Pick(PickError::Empty) => Code::NoEndpoint,
        AttemptError::Pick(PickError::AllRejected { .. }) => Code::BreakerOpen,
        AttemptError::DeadlineExpired => Code::DeadlineExceeded,
        AttemptError::ShuttingDown { .. } => Code::Unavailable,
        _ if error.is_busy() => Code::Overloaded,
        _ if error.failure() == Failure::NotSent => Code::Unreachable,
        AttemptError::Timeout { .. } => Code::UpstreamTimeout,
        _ => Code::BadGateway,
    }
}
