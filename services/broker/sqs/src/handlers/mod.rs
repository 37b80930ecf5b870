//! The SQS-compatible API: the JSON protocol, on `POST /` and on queue URLs.
//!
//! The `x-amz-target` header selects the action, and the body names the queue. The protocol's rules
//! are in [`crate::protocol`].

mod call;
mod metrics;
mod move_tasks;
mod queues;
mod receive;
mod response;
mod send;
mod settle;
mod tags;
mod trace;

use std::sync::Arc;

use api::auth::Role;
use axum::extract::{FromRequest as _, Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Router};
use broker_core::Broker;
use broker_core::handlers::retry_key::RetryKey;
use bytes::Bytes;
use chassis::Caller;
use chassis::auth::Need::Known;
use chassis::auth::{AuditRecord, Rule, rule};
use chassis::deadline::Deadline;
use chassis::error_formats::ErrorFormats;
use chassis::extract::Body;
use chassis::problem::Problem;
use chassis::routing::any;
use http::{Method, header};
use mutex::Mutex;
use serde_json::Value;
use telemetry::metrics::Registry;
use tokio::time::Instant;

use crate::SqsSettings;
use crate::protocol::{ACTIONS, Code, Fault, NO_POLICIES};
use call::{Call, SharedState, parse};
use metrics::Metrics;

/// The name of the protocol in the lists of connections and consumers.
const PROTOCOL: &str = "sqs";
/// The header that names the action.
const TARGET: &str = "x-amz-target";
/// The prefix of the action in that header.
const SERVICE: &str = "AmazonSQS.";
/// The route of a queue URL.
const QUEUE_URL: &str = "/{account}/{queue}";

/// Any valid token passes, because the handlers authorize the queue that the body names.
pub const RULES: &[Rule] = &[rule("/", Known, Known), rule(QUEUE_URL, Known, Known)];

/// Returns the routes of the API.
pub fn router(settings: &SqsSettings, registry: &Registry) -> Router<Arc<Broker>> {
    let shared = Arc::new(SharedState {
        settings: settings.clone(),
        attempts: Mutex::default(),
        metrics: Metrics::new(registry),
    });
    Router::new().route("/", any(serve)).route(QUEUE_URL, any(serve)).layer(Extension(shared))
}

/// Builds the OpenAPI document of the API.
pub fn openapi() -> utoipa::openapi::OpenApi {
    <Api as utoipa::OpenApi>::openapi()
}

/// Returns the name of the protocol if `request` belongs to this API.
pub fn protocol_of(request: &Request) -> Option<&'static str> {
    request.headers().contains_key(TARGET).then_some(PROTOCOL)
}

/// Makes the shared middleware reject a request that names an action with an SQS error.
pub fn register_error_format(formats: &ErrorFormats) {
    formats.set_header(TARGET, response::render);
}

/// Call an SQS action
///
/// Implements the Amazon SQS JSON protocol. Point an AWS SDK or the AWS CLI at the broker as its
/// endpoint URL. Requests, responses and errors follow the SQS API reference.
#[utoipa::path(post, path = "/", tag = "sqs",
    extensions(
        ("x-actions" = json!({
            "header": TARGET, "rpc_system": "aws-api", "service": "AmazonSQS", "names": ACTIONS})),
        ("x-aliases" = json!([QUEUE_URL])),
        ("x-long-poll" = json!({"action": "ReceiveMessage"}))),
    params(
        ("x-amz-target" = String, Header,
            description = "The action, as `AmazonSQS.ACTION`.", example = "AmazonSQS.CreateQueue"),
        ("x-amzn-trace-id" = Option<String>, Header,
            description = "The default `AWSTraceHeader` of the messages that are sent."),
        ("idempotency-key" = Option<String>, Header, description = "Deduplicates retries of a send, \
            `PurgeQueue` or `StartMessageMoveTask` for 5 minutes. Other actions run again.")),
    request_body(content((Object = "application/x-amz-json-1.0",
        example = json!({"QueueName": "jobs"})))),
    responses(
        (status = 200, content_type = "application/x-amz-json-1.0", body = Object,
            description = "The result of the action.")))]
async fn serve(
    State(broker): State<Arc<Broker>>,
    Extension(shared): Extension<Arc<SharedState>>,
    deadline: Option<Deadline>,
    request: Request,
) -> Result<Response, Problem> {
    let is_post = request.method() == Method::POST;
    let target = request.headers().get(TARGET).filter(|_| is_post);
    let Some(target) = target.map(|target| String::from_utf8_lossy(target.as_bytes()).into_owned())
    else {
        return if is_post && is_form(&request) {
            Ok(response::query_protocol())
        } else {
            Err(Problem::no_such_path(request.uri().path()))
        };
    };
    let action = target.strip_prefix(SERVICE);
    trace::describe_request(&target, action);
    let audit = action.and_then(|action| audit_record(&request, action));
    let retry_key = RetryKey::of(request.headers(), request.extensions(), &target);
    let call = Call::new(broker, shared, deadline, action.and_then(role), retry_key, &request);
    let Body(body) = Body::from_request(request, &()).await?;
    let started = Instant::now();
    let result = match action {
        Some(action) => dispatch(&call, action, &body).await,
        None => Err(unknown_action(&target)),
    };
    call.shared.metrics.record(action, started.elapsed(), &result);
    trace::describe_result(action, &result);
    let response = match result {
        Ok(value) => response::success(&value),
        Err(fault) => response::fault(&fault).into_response(),
    };
    if let Some(audit) = audit {
        audit.log(response.status());
    }
    Ok(response)
}

/// Starts the audit record of an action that requires `admin`.
fn audit_record(request: &Request, action: &str) -> Option<AuditRecord> {
    if role(action) != Some(Role::Admin) || !ACTIONS.contains(&action) {
        return None;
    }
    let caller = Caller::of(request.extensions());
    Some(AuditRecord::new(caller.name()?, request).with_action(action))
}

/// Returns true for the query protocol, which the SDKs used until late 2023.
fn is_form(request: &Request) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    content_type
        .is_some_and(|value| value.as_bytes().starts_with(b"application/x-www-form-urlencoded"))
}

/// Returns the role that an action requires on its queues. `None` means any role, because every
/// client must look up a queue's URL first.
fn role(action: &str) -> Option<Role> {
    Some(match action {
        "GetQueueUrl" | "ListQueues" => return None,
        "GetQueueAttributes"
        | "ListDeadLetterSourceQueues"
        | "ListMessageMoveTasks"
        | "ListQueueTags" => Role::Read,
        "SendMessage" | "SendMessageBatch" => Role::Write,
        "ReceiveMessage"
        | "DeleteMessage"
        | "DeleteMessageBatch"
        | "ChangeMessageVisibility"
        | "ChangeMessageVisibilityBatch" => Role::Consume,
        _ => Role::Admin,
    })
}

async fn dispatch(call: &Call, action: &str, body: &Bytes) -> Result<Value, Fault> {
    match action {
        "CreateQueue" => queues::create(call, parse(body)?).await,
        "GetQueueUrl" => queues::url(call, parse(body)?),
        "ListQueues" => queues::list(call, parse(body)?),
        "DeleteQueue" => queues::delete(call, parse(body)?).await,
        "PurgeQueue" => queues::purge(call, parse(body)?).await,
        "GetQueueAttributes" => queues::get_attributes(call, parse(body)?).await,
        "SetQueueAttributes" => queues::set_attributes(call, parse(body)?).await,
        "ListDeadLetterSourceQueues" => queues::sources(call, parse(body)?),
        "SendMessage" => send::one(call, parse(body)?, parse(body)?).await,
        "SendMessageBatch" => send::batch(call, parse(body)?).await,
        "ReceiveMessage" => receive::receive(call, parse(body)?).await,
        "DeleteMessage" => settle::delete(call, parse(body)?).await,
        "DeleteMessageBatch" => settle::delete_batch(call, parse(body)?).await,
        "ChangeMessageVisibility" => settle::change(call, parse(body)?).await,
        "ChangeMessageVisibilityBatch" => settle::change_batch(call, parse(body)?).await,
        "StartMessageMoveTask" => move_tasks::start(call, parse(body)?).await,
        "CancelMessageMoveTask" => move_tasks::cancel(call, parse(body)?).await,
        "ListMessageMoveTasks" => move_tasks::list(call, parse(body)?).await,
        "TagQueue" => tags::tag(call, parse(body)?).await,
        "UntagQueue" => tags::untag(call, parse(body)?).await,
        "ListQueueTags" => tags::list(call, parse(body)?),
        "AddPermission" | "RemovePermission" => {
            Err(Fault::new(Code::UnsupportedOperation, NO_POLICIES))
        }
        _ => Err(unknown_action(action)),
    }
}

fn unknown_action(action: &str) -> Fault {
    let action: String = action.chars().take(100).collect();
    Fault::new(Code::InvalidAction, format!("The action {action} is not valid for this endpoint."))
}

#[derive(utoipa::OpenApi)]
#[openapi(
    paths(serve),
    tags((name = "sqs", description = "The Amazon SQS JSON protocol, served from the same queues."))
)]
struct Api;
