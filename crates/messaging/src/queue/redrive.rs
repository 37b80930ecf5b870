//! Redrive: tasks that move messages, usually dead letters, out of a queue. They survive leader
//! changes and can be inspected, rate-limited and cancelled.
//!
//! The leader of the source queue reserves a batch ([`Queue::next_move`]), stores it in the target,
//! and only then logs [`QueueCommand::AdvanceMove`](super::QueueCommand::AdvanceMove), which
//! removes and counts it. If the leader fails in between, its successor moves the batch again, and
//! the target deduplicates it by source.
//!
//! **Invariant:** a task terminates, because it moves only messages that existed when it started.

use serde::{Deserialize, Serialize};

use super::{Queue, QueueReply, QueuedMessage, SettleReason, Source};
use crate::ids::{MessageId, Millis, Name};
use crate::redrive_task::{MAX_TASKS, MoveOrder, MoveState, MoveTask};
use crate::subscription::SettleReply;

/// Maximum rate of a task, in messages per second.
pub const MAX_RATE: u32 = 100_000;
/// Maximum number of messages scanned per batch.
const MAX_SCANNED: usize = 10_000;
/// Size at which a batch ends, so that it fits into a log entry.
const MAX_BYTES: u64 = 1 << 20;

/// The outcome of one batch, as it is logged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStep {
    /// The task id.
    pub task: u64,
    /// The id and delivery count of each message that the target has stored.
    pub moved: Vec<(u64, u32)>,
    /// The number of messages skipped.
    pub left: u64,
    /// The reason for a skip, a wait or a failure.
    pub reason: Option<String>,
    /// The first message not scanned yet.
    pub through: MessageId,
    /// True if the task cannot continue.
    pub failed: bool,
}

/// The leader's next action for a redrive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextMove {
    /// No task is running.
    Idle,
    /// Wait until this time.
    Wait(Millis),
    /// Move this batch.
    Batch(MoveBatch),
}

/// Messages that are reserved for a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveBatch {
    /// The task id.
    pub task: u64,
    /// The target queue. `None` returns each message to its source.
    pub to: Option<Name>,
    /// The messages with their delivery counts. May be empty.
    pub messages: Vec<(MessageId, u32, QueuedMessage)>,
    /// Messages skipped because they are in flight.
    pub held: Vec<MessageId>,
    /// The first message not scanned yet.
    pub through: MessageId,
}

impl Queue {
    /// Iterates over the recent redrive tasks, oldest first.
    pub fn tasks(&self) -> impl Iterator<Item = &MoveTask> + '_ {
        self.state.tasks.iter().filter(|task| !task.is_id_marker())
    }

    /// Iterates over the source of each dead letter in the queue.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn dead_letter_sources(&self) -> impl Iterator<Item = Source> + '_ {
        self.state.table.iter().filter_map(|(_, slot)| slot.source())
    }

    /// Returns the running task.
    #[must_use]
    pub fn task(&self) -> Option<&MoveTask> {
        self.state.tasks.iter().find(|task| task.state == MoveState::Running)
    }

    pub(super) fn begin_move(&mut self, order: MoveOrder) -> QueueReply {
        if let Some(running) = self.task() {
            return QueueReply::Moving(running.clone());
        }
        let tasks = &mut self.state.tasks;
        let next = self.state.next;
        let task = MoveTask {
            id: tasks.last().map_or(1, |last| last.id + 1),
            order,
            state: MoveState::Running,
            begun_ms: self.state.now,
            ended_ms: 0,
            moved: 0,
            left: 0,
            reason: None,
            next: self.state.table.iter().next().map_or(next, |(first, _)| MessageId(first)),
            last: MessageId(next.0 - 1),
        };
        self.move_due = 0;
        if tasks.len() == MAX_TASKS {
            tasks.remove(0);
        }
        tasks.push(task.clone());
        QueueReply::Move(task)
    }

    pub(super) fn cancel_move(&mut self, id: u64) -> QueueReply {
        let now = self.state.now;
        let Some(task) = self.state.tasks.iter_mut().find(|task| task.id == id) else {
            return QueueReply::NoMove;
        };
        task.end(MoveState::Cancelled, now);
        QueueReply::Move(task.clone())
    }

    pub(super) fn advance_move(&mut self, step: MoveStep) -> QueueReply {
        // Remove the messages even if the task was cancelled, because the target has stored them.
        let settled = self.settle(SettleReason::Redriven, &step.moved).into_iter();
        let moved = settled.filter(|reply| *reply == SettleReply::Settled).count() as u64;
        let now = self.state.now;
        let Some(task) = self.state.tasks.iter_mut().find(|task| task.id == step.task) else {
            return QueueReply::NoMove;
        };
        task.moved += moved;
        if task.state == MoveState::Running {
            task.left += step.left;
            task.next = task.next.max(step.through);
            // Clear the reason for a wait once the task continues.
            if step.reason.is_some() || task.left == 0 {
                task.reason = step.reason;
            }
            if step.failed {
                task.end(MoveState::Failed, now);
            } else if task.last < task.next || task.remaining() == 0 {
                task.end(MoveState::Done, now);
            }
        }
        QueueReply::Move(task.clone())
    }

    /// Reserves the running task's next batch of up to `max` messages. Call [`Self::unreserve`] for
    /// those that are not moved.
    pub fn next_move(&mut self, now: Millis, max: usize) -> NextMove {
        self.next_move_from(now, max, MessageId(0), &|_| false)
    }

    /// Like [`Self::next_move`], but passes over the messages before `start`, and over the dead letters
    /// whose source `is_blocked`. Returns [`NextMove::Idle`] if `start` is behind the task's last message.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn next_move_from(
        &mut self,
        now: Millis,
        max: usize,
        start: MessageId,
        is_blocked: &dyn Fn(Source) -> bool,
    ) -> NextMove {
        if self.epoch.is_none() {
            return NextMove::Idle;
        }
        let Some(task) = self.task() else { return NextMove::Idle };
        if start > task.last {
            return NextMove::Idle;
        }
        if now < self.move_due {
            return NextMove::Wait(self.move_due);
        }
        let id = task.id;
        let to = task.order.to.clone();
        let only = task.order.only;
        let rate = task.order.rate;
        let next = task.next.max(start);
        let last = task.last;
        // Limit a batch to 100 ms of the rate, so that a slow task runs smoothly.
        let rate_limit = rate.map_or(usize::MAX, |rate| (rate / 10).max(1) as usize);
        let max = max.min(rate_limit).min(usize::try_from(task.remaining()).unwrap_or(usize::MAX));
        self.advance(now);
        let Self { state, dispatcher, .. } = self;
        let mut batch = MoveBatch {
            task: id,
            to,
            messages: Vec::new(),
            held: Vec::new(),
            through: MessageId(last.0 + 1),
        };
        let candidates = state.table.from(next.0).take_while(|(id, _)| *id <= last.0);
        let mut bytes = 0;
        for (scanned, (id, slot)) in candidates.enumerate() {
            if scanned == MAX_SCANNED || batch.messages.len() == max || bytes >= MAX_BYTES {
                batch.through = MessageId(id);
                break;
            }
            if only.is_some_and(|only| slot.source().is_none_or(|source| !source.matches(only))) {
                continue;
            }
            if slot.source().is_some_and(is_blocked) {
                continue;
            }
            if dispatcher.reserve(id, now.saturating_add(super::RESERVATION_TIMEOUT_MS)) {
                bytes += slot.size.total();
                batch.messages.push((MessageId(id), dispatcher.attempts(id), slot.stored()));
            } else {
                batch.held.push(MessageId(id));
            }
        }
        if let Some(rate) = rate {
            let pause_ms = batch.messages.len() as u64 * 1_000 / u64::from(rate.max(1));
            self.move_due = now.saturating_add(pause_ms);
        }
        NextMove::Batch(batch)
    }

    /// Delays the running task until `until`, for example because its target is full.
    pub fn put_off_move(&mut self, until: Millis) {
        self.move_due = self.move_due.max(until);
    }
}
