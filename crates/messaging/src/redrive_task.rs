//! The replicated record of a redrive task, which queue snapshots and backups store.

use serde::{Deserialize, Serialize};

use crate::ids::{MessageId, Millis, Name};

/// Maximum number of tasks that a queue remembers, including the running one.
pub const MAX_TASKS: usize = 10;

/// The parameters of a redrive task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveOrder {
    /// The target queue. `None` returns each message to its source.
    pub to: Option<Name>,
    /// Only the dead letters of this group, or of one
    /// [subscription](crate::queue::Source::subscription_selector).
    pub only: Option<u64>,
    /// Maximum messages per second. `None` means unlimited.
    pub rate: Option<u32>,
    /// Maximum number of messages. `None` means all current ones.
    pub max: Option<u64>,
}

/// The state of a redrive task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveState {
    /// The task is moving messages or waiting to.
    Running,
    /// The task has finished.
    Done,
    /// A client cancelled the task.
    Cancelled,
    /// The task cannot continue; see [`MoveTask::reason`].
    Failed,
}

/// A redrive task and its progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveTask {
    /// The id, unique within the queue.
    pub id: u64,
    /// The parameters.
    pub order: MoveOrder,
    pub state: MoveState,
    /// The start time.
    pub begun_ms: Millis,
    /// The end time, or 0 while it runs.
    pub ended_ms: Millis,
    /// Messages moved.
    pub moved: u64,
    /// Messages skipped because they had no target or were in flight.
    pub left: u64,
    /// The reason for the last skip, the current wait or the failure.
    pub reason: Option<String>,
    /// The first message not scanned yet.
    pub(crate) next: MessageId,
    /// The last message that existed at the start.
    pub(crate) last: MessageId,
}

impl MoveTask {
    /// Appends a finished, hidden task, so that the next id follows `advance(last id)`.
    pub(crate) fn skip_ids(mut tasks: Vec<Self>, advance: impl Fn(u64) -> u64) -> Vec<Self> {
        let id = advance(tasks.last().map_or(0, |last| last.id));
        tasks.retain(|task| !task.is_id_marker());
        if tasks.len() == MAX_TASKS {
            tasks.remove(0);
        }
        tasks.push(Self {
            id,
            order: MoveOrder::default(),
            state: MoveState::Done,
            begun_ms: 0,
            ended_ms: 0,
            moved: 0,
            left: 0,
            reason: None,
            next: MessageId(0),
            last: MessageId(0),
        });
        tasks
    }

    /// Message ids start at 1, so only [`skip_ids`](Self::skip_ids) creates such a task.
    pub(crate) fn is_id_marker(&self) -> bool {
        self.next == MessageId(0)
    }

    /// Returns the number of messages that the task may still move.
    pub(crate) fn remaining(&self) -> u64 {
        self.order.max.map_or(u64::MAX, |max| max.saturating_sub(self.moved))
    }

    /// Returns an upper bound on the number of messages left to process.
    #[must_use]
    pub fn ahead(&self) -> u64 {
        (self.last.0 + 1).saturating_sub(self.next.0).min(self.remaining())
    }

    pub(crate) fn end(&mut self, state: MoveState, now: Millis) {
        if self.state == MoveState::Running {
            self.state = state;
            self.ended_ms = now;
        }
    }
}
