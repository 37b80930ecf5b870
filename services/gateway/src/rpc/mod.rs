//! RPC: calls a method by name. A method maps to an HTTP request to a service.
//!
//! Methods are [`builtin`] or registered. For a registered one, the call's data is validated
//! against its [`schema`] and fills a path [`template`] to form the [`request`]. [`async_calls`]
//! queues calls in the broker.

pub(crate) mod async_calls;
mod buffer;
pub(crate) mod builtin;
mod progress;
pub(crate) mod request;
pub(crate) mod schema;
pub(crate) mod template;

use std::pin::Pin;

use api::gateway::{MethodSpec, RpcId, RpcRequest, RpcResponse, RpcStatus};
use api::headers::{IDEMPOTENCY_KEY, TRACEPARENT, TRACESTATE};
use api::problem::{Code, ProblemDetails};
use bytes::Bytes;
use chassis::clock::Clock;
use chassis::problem::Problem;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, RETRY_AFTER};
use http::{HeaderValue, Request, StatusCode};
use resilience::retry::Repeat;
use serde_json::value::{RawValue, to_raw_value};
use telemetry::trace::{self, InSpan as _};

use crate::call::UrlTemplate;
use crate::gateway::{Gateway, OutboundRequest};
use crate::message::error_cause;
use crate::proxy::errors;
use crate::routing::registry::Registry;
use crate::routing::table::{Policy, SERVICE_POLICY};
use crate::spans;
use crate::timestamp::rfc3339;

use self::buffer::{Access, buffer_response, check_total};
use self::builtin::Builtin;
use self::progress::{Progress, Repeatability};
use self::request::MethodRequest;
use self::schema::Schemas;
use self::template::Template;

/// Maximum size of a method's response, which is buffered to wrap it in the envelope.
///
/// It fits a full page of the broker, or one AMQP message of 10 MiB, in base64.
pub(crate) const MAX_RESPONSE_BYTES: usize = 16 * 1024 * 1024;
/// Number of characters of an unknown method name that an error quotes.
const NAME_MAX_BYTES: usize = api::gateway::MAX_NAME_BYTES;

/// Executes RPC calls. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Rpc {
    pub gateway: Gateway,
    pub methods: Registry<MethodSpec>,
    pub schemas: Schemas,
}

/// The headers and deadline of the HTTP request that carries a call.
pub(crate) struct Caller {
    pub headers: HeaderMap,
    pub deadline: Option<std::time::Instant>,
    /// The call is asynchronous, so the worker decides whether a write is sent again.
    pub is_queued: bool,
}

/// The outcome of a call, before it is wrapped in the envelope.
struct Outcome {
    status: StatusCode,
    retry_after: Option<HeaderValue>,
    result: Result<Option<Box<RawValue>>, CallFailure>,
    progress: Progress,
}

struct CallFailure {
    error: String,
    code: String,
    /// The span's status message. Unlike `error`, it never quotes the call's `data` or a response body.
    cause: String,
    data: Option<Box<RawValue>>,
}

/// The response envelope with its HTTP status and `Retry-After` header.
pub(crate) struct Reply {
    pub status: StatusCode,
    pub retry_after: Option<HeaderValue>,
    pub envelope: RpcResponse,
    /// The cause of a failure, for the server span.
    pub failure: Option<telemetry::Failure>,
    progress: Progress,
}

impl Reply {
    /// The reply to a call that the gateway does not execute.
    pub(crate) fn rejected(id: Option<RpcId>, problem: &Problem, clock: &Clock) -> Self {
        wrap(id, Outcome::problem(problem), clock.unix_ms())
    }
}

/// A call after its method has been resolved.
enum Prepared {
    /// The call needs no upstream request.
    Completed(Outcome),
    /// The call sends this request to its service.
    Send { outbound: Box<OutboundRequest>, result_format: ResultFormat, idempotent: Option<bool> },
}

impl Prepared {
    fn failed(code: Code, error: impl ToString) -> Self {
        Self::Completed(Outcome::failed(code, error.to_string()))
    }
}

/// The conversion of a successful response to the envelope's `data`.
enum ResultFormat {
    AsIs,
    KvGet(Box<RawValue>),
    KvPut(Box<RawValue>),
}

impl Rpc {
    /// Executes one call. Errors are reported in the envelope.
    pub(crate) async fn call(&self, mut call: RpcRequest, caller: Caller, clock: &Clock) -> Reply {
        let mut span = spans::rpc::start(&call.method, || self.has_method(&call.method));
        let id = call.id.take();
        let outcome = self.execute(call, caller).in_span(&span).await;
        let failed = outcome.result.as_ref().err();
        let failure =
            failed.and_then(|error| spans::rpc::fail(&mut span, &error.code, &error.cause));
        Reply { failure, ..wrap(id, outcome, clock.unix_ms()) }
    }

    fn has_method(&self, name: &str) -> bool {
        Builtin::find(name).is_some() || self.methods.current().entries.contains_key(name)
    }

    async fn execute(&self, call: RpcRequest, caller: Caller) -> Outcome {
        let prepared = match Builtin::find(&call.method) {
            Some(builtin) => prepare_builtin(builtin, call.data, &caller),
            None => match self.methods.loaded().await {
                Ok(methods) => match methods.entries.get(&call.method) {
                    Some(spec) => {
                        self.prepare_validated(&call.method, spec, call.data.as_deref(), &caller)
                    }
                    None => Prepared::Completed(Outcome::unknown_method(&call.method)),
                },
                Err(error) => {
                    let outcome = Outcome::problem(&error.into());
                    Prepared::Completed(Outcome { progress: Progress::NotExecuted, ..outcome })
                }
            },
        };
        match prepared {
            Prepared::Completed(outcome) => outcome,
            Prepared::Send { mut outbound, result_format, idempotent } => {
                let repeatability = Repeatability::of(&self.gateway, &outbound, idempotent);
                if caller.is_queued && repeatability != Repeatability::Idempotent {
                    outbound.repeat = Repeat::Unsafe;
                }
                self.send(outbound, &result_format, repeatability).await
            }
        }
    }

    async fn send(
        &self,
        outbound: Box<OutboundRequest>,
        result_format: &ResultFormat,
        mut repeatability: Repeatability,
    ) -> Outcome {
        let service = outbound.upstream.clone();
        let access = Access::of(&outbound.head.method);
        let timeout = outbound.policy.timeout.min(self.gateway.shared.max_timeout);
        let started = tokio::time::Instant::now();
        let fetched = fetch(self.gateway.clone(), *outbound).await;
        if started.elapsed() >= timeout {
            repeatability = repeatability.after_probable_execution();
        }
        match fetched {
            Ok((head, body)) => {
                let outcome = outcome_of(&service, &head, &body, result_format);
                let progress = Progress::of_response(head.status, repeatability);
                Outcome { progress, ..outcome.reserve_beyond(body.len(), access) }
            }
            Err(problem) => {
                let progress = Progress::of_problem(&problem, repeatability);
                Outcome { progress, ..Outcome::problem(&problem) }
            }
        }
    }

    /// Validates the data of a call to a registered method, and prepares its request.
    fn prepare_validated(
        &self,
        name: &str,
        spec: &MethodSpec,
        data: Option<&RawValue>,
        caller: &Caller,
    ) -> Prepared {
        let schema = spec.data_schema.as_ref();
        let validated = match schema {
            Some(schema) => self.schemas.validate(name, schema, data),
            None => Ok(()),
        };
        match validated {
            Ok(()) => prepare_registered(spec, data, caller),
            Err(violations) => Prepared::failed(Code::InvalidRequest, violations),
        }
    }
}

/// A fully buffered response.
pub(crate) type Fetched = Result<(http::response::Parts, Bytes), Problem>;

/// Sends a request and buffers the response, within the policy's timeout. The future is boxed
/// because it is large, and RPC is not on the fast path.
pub(crate) fn fetch(
    gateway: Gateway,
    outbound: OutboundRequest,
) -> Pin<Box<dyn Future<Output = Fetched> + Send>> {
    Box::pin(async move {
        let service = outbound.upstream.clone();
        let timeout = outbound.policy.timeout;
        let access = Access::of(&outbound.head.method);
        check_total()?;
        let fetched = async {
            let response = gateway.send(outbound).await;
            let response = response.map_err(|error| errors::call_problem(&gateway, error))?;
            buffer_response(&service, response, access).await
        };
        tokio::time::timeout(timeout, fetched).await.unwrap_or_else(|_| {
            let detail = format!("`{service}` did not complete its response within {timeout:?}; the request may have been applied");
            Err(Problem::new(Code::Indeterminate, detail))
        })
    })
}

fn prepare_builtin(method: Builtin, data: Option<Box<RawValue>>, caller: &Caller) -> Prepared {
    let Some(service) = method.service() else {
        return Prepared::Completed(Outcome::ok(data));
    };
    let request = match builtin::build(method, data.as_deref()) {
        Ok(request) => request,
        Err(error) => return Prepared::failed(Code::InvalidRequest, error),
    };
    let repeat = if caller.headers.contains_key(IDEMPOTENCY_KEY) {
        Repeat::Safe
    } else {
        // A conditional write is not safe to retry: its own first attempt would fail the condition.
        Repeat::of(&request.built.method, &request.headers)
    };
    let mut outbound = outbound(service, SERVICE_POLICY, repeat, request.built, caller);
    outbound.head.headers.extend(request.headers);
    let result_format = match (method, data) {
        (Builtin::KvGet, Some(data)) => ResultFormat::KvGet(data),
        (Builtin::KvPut, Some(data)) => ResultFormat::KvPut(data),
        _ => ResultFormat::AsIs,
    };
    Prepared::Send { outbound: Box::new(outbound), result_format, idempotent: None }
}

fn prepare_registered(spec: &MethodSpec, data: Option<&RawValue>, caller: &Caller) -> Prepared {
    let template = match Template::parse(&spec.path) {
        Ok(template) => template,
        // Gateways validate the path, so another client wrote this definition.
        Err(error) => return Prepared::failed(Code::Conflict, error),
    };
    let built = match request::build(spec, &template, data) {
        Ok(built) => built,
        Err(error) => return Prepared::failed(Code::InvalidRequest, error),
    };
    let repeat = match spec.idempotent {
        Some(true) => Repeat::Safe,
        Some(false) if !caller.headers.contains_key(IDEMPOTENCY_KEY) => Repeat::Unsafe,
        Some(false) | None => Repeat::of(&built.method, &caller.headers),
    };
    let timeout = std::time::Duration::from_millis(spec.timeout_ms);
    let policy = Policy { timeout, ..SERVICE_POLICY };
    let mut outbound = outbound(spec.service.as_str(), policy, repeat, built, caller);
    if trace::is_recorded() {
        outbound.head.extensions.insert(UrlTemplate(spec.path.clone()));
    }
    Prepared::Send {
        outbound: Box::new(outbound),
        result_format: ResultFormat::AsIs,
        idempotent: spec.idempotent,
    }
}

fn outbound(
    service: &str,
    policy: Policy,
    repeat: Repeat,
    built: MethodRequest,
    caller: &Caller,
) -> OutboundRequest {
    let mut request = Request::new(built.body);
    *request.method_mut() = built.method;
    *request.uri_mut() = built.uri;
    for name in [AUTHORIZATION, http::HeaderName::from_static(IDEMPOTENCY_KEY)] {
        if let Some(value) = caller.headers.get(&name) {
            request.headers_mut().insert(name, value.clone());
        }
    }
    if let Some(content_type) = built.content_type {
        request.headers_mut().insert(CONTENT_TYPE, content_type);
    }
    let mut own = OutboundRequest::own(service, request);
    if !own.head.headers.contains_key(TRACEPARENT) {
        for name in [TRACEPARENT, TRACESTATE, "baggage"].map(http::HeaderName::from_static) {
            own.head.headers.extend(caller.headers.get(&name).map(|value| (name, value.clone())));
        }
    }
    OutboundRequest { policy, repeat, deadline: caller.deadline, ..own }
}

/// Converts a service's response to the outcome of the call.
fn outcome_of(
    service: &str,
    head: &http::response::Parts,
    body: &Bytes,
    result_format: &ResultFormat,
) -> Outcome {
    let data = as_json(&head.headers, body);
    if head.status.is_success() {
        return Outcome::ok(match result_format {
            ResultFormat::AsIs => data,
            ResultFormat::KvGet(input) => Some(builtin::get_result(input, &head.headers, body)),
            ResultFormat::KvPut(input) => Some(builtin::put_result(input, &head.headers)),
        });
    }
    let ProblemDetails { detail: error, code, .. } =
        error_cause::of_response(service, head.status, body);
    // An RPC client cannot act on a redirect or an informational response.
    let is_error = head.status.is_client_error() || head.status.is_server_error();
    let cause = format!("`{service}` returned {}", head.status);
    Outcome {
        status: if is_error { head.status } else { StatusCode::BAD_GATEWAY },
        retry_after: head.headers.get(RETRY_AFTER).cloned(),
        result: Err(CallFailure { error, code, cause, data }),
        progress: Progress::Finished,
    }
}

/// Converts a body to JSON: JSON is kept, other text becomes a string, and binary data becomes
/// base64. An empty body yields `None`.
fn as_json(headers: &HeaderMap, body: &Bytes) -> Option<Box<RawValue>> {
    if body.is_empty() {
        return None;
    }
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let text = std::str::from_utf8(body).ok();
    if let Some(text) = text
        && content_type.is_some_and(builtin::is_json)
        && let Ok(raw) = RawValue::from_string(text.trim_start_matches('\u{feff}').to_owned())
    {
        return Some(raw);
    }
    match text {
        Some(text) => to_raw_value(text).ok(),
        None => {
            use base64::Engine as _;
            let base64 = base64::engine::general_purpose::STANDARD.encode(body);
            to_raw_value(&serde_json::json!({ "base64": base64 })).ok()
        }
    }
}

impl Outcome {
    fn ok(data: Option<Box<RawValue>>) -> Self {
        Self {
            status: StatusCode::OK,
            retry_after: None,
            result: Ok(data),
            progress: Progress::Finished,
        }
    }

    /// Reserves the bytes by which JSON escapes or base64 made the result exceed `reserved`.
    fn reserve_beyond(self, reserved: usize, access: Access) -> Self {
        let (Ok(data) | Err(CallFailure { data, .. })) = &self.result;
        let len = data.as_ref().map_or(0, |data| data.get().len());
        if len <= reserved {
            return self;
        }
        match buffer::reserve(len - reserved, access) {
            Ok(()) => self,
            Err(problem) => Self::problem(&problem),
        }
    }

    fn failed(code: Code, error: String) -> Self {
        Self::failed_because(code, error, code.title().to_owned())
    }

    fn failed_because(code: Code, error: String, cause: String) -> Self {
        let failed = CallFailure { error, code: code.to_string(), cause, data: None };
        let status =
            StatusCode::from_u16(code.status()).expect("problem codes have valid HTTP statuses");
        Self { status, retry_after: None, result: Err(failed), progress: Progress::Invalid }
    }

    fn unknown_method(name: &str) -> Self {
        let name: String = name.chars().take(NAME_MAX_BYTES).collect();
        let detail = format!("method {name} not found; list the methods with GET /v1/methods");
        Self::failed(Code::MethodNotFound, detail)
    }

    fn problem(problem: &Problem) -> Self {
        let detail = &problem.details().detail;
        Self::failed_because(problem.code(), detail.clone(), detail.clone())
    }
}

fn wrap(id: Option<RpcId>, outcome: Outcome, unix_ms: u64) -> Reply {
    let (status, data, error, code) = match outcome.result {
        Ok(data) => (RpcStatus::Ok, data, None, None),
        Err(failed) => (RpcStatus::Error, failed.data, Some(failed.error), Some(failed.code)),
    };
    let timestamp = rfc3339(unix_ms);
    let needs_wait =
        matches!(outcome.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
    let default = needs_wait.then(|| HeaderValue::from_static("1"));
    Reply {
        status: outcome.status,
        retry_after: outcome.retry_after.or(default),
        envelope: RpcResponse { id, status, data, error, code, timestamp },
        failure: None,
        progress: outcome.progress,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_become_json() {
        let headers = |content_type: &'static str| {
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))])
        };
        let json = |content_type, body: &'static [u8]| {
            as_json(&headers(content_type), &Bytes::from_static(body))
                .map(|raw| raw.get().to_owned())
        };
        assert_eq!(json("application/json", b"{\"a\": 1.0}").unwrap(), "{\"a\": 1.0}");
        assert_eq!(json("application/json", b"{").unwrap(), "\"{\"");
        assert_eq!(json("application/json", b"\xEF\xBB\xBF[1]\r\n").unwrap(), "[1]");
        assert_eq!(json("text/plain", b"hi").unwrap(), "\"hi\"");
        assert_eq!(json("x/y", b"\xff").unwrap(), "{\"base64\":\"/w==\"}");
        assert_eq!(json("application/json", b""), None);
    }
}
