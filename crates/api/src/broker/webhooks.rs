//! Webhooks: subscriptions that push messages to an HTTP endpoint.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Webhook settings of a push subscription. Requests are signed according to the Standard Webhooks
/// specification.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PushSpec {
    /// Endpoint URL: `https://host[:port]/path` or `http://…`. Required. Redirects are not
    /// followed.
    pub url: String,
    /// Signing secret: `whsec_` followed by 24 to 64 bytes in base64. If absent, an existing
    /// webhook keeps its secret and a new webhook gets a random one, which only that response
    /// shows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Format of the webhook request. Default: `raw`.
    pub format: PushFormat,
    /// Maximum number of concurrent requests, 1 to 1,000. The limit is divided among the brokers
    /// that lead the topic's partitions, with at least 1 each. Default: 32.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<u32>,
    /// Request timeout in seconds, 0.1 to 300. Default: `broker.webhooks.timeout_seconds`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<f64>,
}

/// Format of a webhook request: `raw` (the payload, with attributes as `x-attr-*` and `ce-*`
/// headers), `cloudevents-binary` or `cloudevents-structured`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PushFormat {
    /// The payload as published, with attributes as `x-attr-*` and `ce-*` headers.
    #[default]
    Raw,
    /// CloudEvents binary mode: the payload as published, with `ce-*` headers.
    CloudeventsBinary,
    /// CloudEvents structured mode: one `application/cloudevents+json` document.
    CloudeventsStructured,
}

/// The state of a paused webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PushPaused {
    /// Human-readable reason for the pause.
    pub reason: String,
    /// Time at which the webhook was paused (RFC 3339, UTC).
    pub since: String,
}

/// The state of a failing webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PushFailing {
    /// Human-readable result of the latest failed request.
    pub reason: String,
    /// Time since which every request has failed, as observed by the current leader (RFC 3339,
    /// UTC).
    pub since: String,
    /// Time of the next attempt (RFC 3339, UTC). Absent if no message is waiting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_try: Option<String>,
}

/// Request to replace the signing secret of a webhook.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"keep_seconds": 3600}))]
pub struct RotateSecretRequest {
    /// New secret: `whsec_` followed by 24 to 64 bytes in base64. Default: randomly generated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Time during which requests are also signed with the previous secret, in seconds, up to 7
    /// days. Default: 86,400.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_seconds: Option<f64>,
}

/// The result of a secret rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RotatedSecret {
    /// The new secret. No other response shows it.
    pub secret: String,
    /// Time until which requests are also signed with the previous secret (RFC 3339, UTC).
    pub former_until: String,
}

/// The result of sending a test message to a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PushTested {
    /// True if the response would count as a successful delivery.
    pub delivered: bool,
    /// HTTP status of the response. Absent if the endpoint did not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The start of the response body, or the reason that there was no response.
    pub detail: String,
}
