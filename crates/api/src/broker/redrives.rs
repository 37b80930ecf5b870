//! Background redrive tasks, which move messages out of a dead-letter queue.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Highest `rate_per_second` of a redrive.
pub const MAX_REDRIVE_RATE: u32 = 100_000;

/// Request to start a background redrive task. Messages that arrive after the start are not moved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"rate_per_second": 100}))]
pub struct BeginRedrive {
    /// Destination queue for all messages, or `topic/TOPIC/subscription/NAME` to return only that
    /// subscription's dead letters to it. Default: the source queue or subscription of each
    /// message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Maximum number of messages per second, 1 to 100,000. Default: unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_per_second: Option<u32>,
    /// Maximum number of messages to move. Default: all current messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u64>,
}

/// State of a redrive task: `running`, `done`, `cancelled` or `failed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RedriveState {
    /// The task is moving messages, or waiting until it can.
    Running,
    /// The task has finished.
    Done,
    /// The task was cancelled. Messages already moved stay in their destination.
    Cancelled,
    /// The task cannot continue; see `reason`.
    Failed,
}

/// A redrive task and its progress. A queue runs one task at a time and keeps its last 10.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RedriveView {
    /// Task id, unique among the tasks of the queue `from`.
    pub id: u64,
    /// Name of the queue that messages are moved from.
    pub from: String,
    /// Name of the destination queue. Absent if each message returns to its source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Maximum number of messages per second. Absent if unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_per_second: Option<u32>,
    /// Maximum number of messages to move. Absent if unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u64>,
    /// Current state.
    pub state: RedriveState,
    /// Number of messages moved.
    pub moved: u64,
    /// Number of messages skipped because they had no destination or were in flight.
    pub left: u64,
    /// Upper bound on the number of messages still to process. 0 after the task has ended.
    pub remaining: u64,
    /// Reason that the last message was skipped, that the task is waiting, or that it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Start time (RFC 3339, UTC).
    pub began_at: String,
    /// End time (RFC 3339, UTC). Absent while the task is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<String>,
}

/// The recent redrive tasks of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RedriveList {
    /// The tasks, oldest first.
    pub redrives: Vec<RedriveView>,
}
