//! Plans: the effect that a series of `PUT` requests would have, computed without writing.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use utoipa::ToSchema;

use crate::problem::ProblemDetails;

/// Computes a plan. The broker and the gateway serve it, each for its own kinds of resources.
pub const PLAN: &str = "/v1/plan";

/// Replacement for the value of a secret.
pub const HIDDEN: &str = "(hidden)";

/// Maximum size of a response, which can quote one large resource any number of times.
const MAX_RESPONSE_BYTES: usize = 32 * 1024 * 1024;

/// Kind of a resource. The broker holds queues, topics, subscriptions, exchanges, bindings, captures
/// and storage limits, and the gateway holds routes and methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ResourceKind {
    /// A queue.
    Queue,
    /// A topic.
    Topic,
    /// A subscription of a topic.
    Subscription,
    /// A route.
    Route,
    /// An RPC method.
    Method,
    /// A storage limit of the broker. Its name is its prefix.
    #[serde(rename = "storage-limit")]
    StorageLimit,
    /// An exchange.
    Exchange,
    /// A binding. Its name is that of its source exchange, and its settings are the body of the
    /// `POST` that adds it.
    Binding,
    /// The capture of a topic. Its name is that of the topic.
    #[serde(rename = "topic-capture")]
    TopicCapture,
    /// The capture of a queue. Its name is that of the queue.
    #[serde(rename = "queue-capture")]
    QueueCapture,
    /// A site of the gateway. Its name is its host.
    Site,
}

/// The `PUT` requests to check.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PlanRequest {
    /// The resources, in the order in which they would be written.
    pub resources: Vec<PlannedResource>,
}

/// One `PUT` request.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PlannedResource {
    /// Kind of the resource.
    pub kind: ResourceKind,
    /// Name of the resource. For a subscription, `TOPIC/NAME`.
    pub name: String,
    /// The settings, as in the body of a `PUT`.
    #[schema(value_type = Object)]
    pub settings: Box<RawValue>,
}

/// The effect of each `PUT` request.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PlanResponse {
    /// One result per resource, in the order of the request.
    pub results: Vec<PlanResult>,
    #[serde(skip)]
    bytes: usize,
}

impl PlanResponse {
    /// Appends a result.
    ///
    /// # Errors
    ///
    /// Returns the problem detail if the response would be too large.
    pub fn push(&mut self, result: PlanResult) -> Result<(), &'static str> {
        let settings = result.before.iter().chain(&result.after).map(|json| json.get().len());
        let detail = result.error.as_ref().map(|error| error.detail.len());
        self.bytes += size_of::<PlanResult>() + settings.chain(detail).sum::<usize>();
        if self.bytes > MAX_RESPONSE_BYTES {
            return Err("the plan exceeds 32 MiB; split the resources into smaller groups");
        }
        self.results.push(result);
        Ok(())
    }
}

/// The effect of one `PUT` request. It changes nothing if `before` equals `after`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct PlanResult {
    /// The current settings. Absent if the resource does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub before: Option<Box<RawValue>>,
    /// The resulting settings, with defaults filled in. A webhook secret appears only if it would
    /// change, as `(hidden)`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub after: Option<Box<RawValue>>,
    /// The error with which the request would fail. The other fields are then absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ProblemDetails>,
}

impl PlanResult {
    /// Creates the result of a request that would succeed.
    #[must_use]
    pub fn accepted(before: Option<&Value>, after: &Value) -> Self {
        let raw = |settings| to_raw_value(settings).ok();
        Self { before: before.and_then(raw), after: raw(after), error: None }
    }

    /// Creates the result of a request that would fail.
    #[must_use]
    pub fn rejected(error: &ProblemDetails) -> Self {
        Self { before: None, after: None, error: Some(error.clone()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_is_bounded_in_bytes() {
        let large = Value::from("x".repeat(MAX_RESPONSE_BYTES / 2));
        let mut response = PlanResponse::default();
        assert!(response.push(PlanResult::accepted(None, &large)).is_ok());
        assert!(response.push(PlanResult::accepted(None, &large)).is_err());
    }
}
