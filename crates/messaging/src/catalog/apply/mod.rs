//! Applies commands to the catalog.

mod brokers;
mod error;
mod forced_recovery;
mod placement;
mod queues;
mod reassignment;
mod replica_removal;
mod streams;
mod topics;

use bytes::Bytes;

use super::{Catalog, CatalogCommand, Drain};
use crate::frame::{self, Decoded};
use crate::ids::Name;

pub use crate::changed::Changed;
pub use error::CatalogRejection;
pub(super) use topics::TopicState;

/// The reply to a command.
pub type CatalogReply = Result<Changed, CatalogRejection>;

impl Catalog {
    /// Applies one log entry, deterministically.
    pub fn apply(&mut self, payload: &Bytes) -> CatalogReply {
        self.requests.expire(self.state.now);
        if let Some(entry) = frame::request_entry(payload) {
            return Ok(self.store_request_value(&entry));
        }
        let Ok(Decoded { stamp, command, .. }) = frame::decode(payload) else {
            return self
                .apply_storage_limit(payload)
                .or_else(|| self.apply_copy_limit(payload))
                .or_else(|| self.apply_history(payload))
                .or_else(|| self.apply_suspension(payload))
                .or_else(|| self.apply_routing(payload))
                .or_else(|| self.apply_capture(payload))
                .or_else(|| self.apply_queue_change(payload))
                .or_else(|| self.apply_topic_definition(payload))
                .unwrap_or_else(|| self.apply_kafka(payload));
        };
        self.state.now = self.state.now.max(stamp);
        match command {
            CatalogCommand::PutTopic { name, partitions, retention, copies } => {
                self.put_topic(name, partitions, retention, None, copies)
            }
            CatalogCommand::PutTopicAs { name, partitions, retention, copies, compacted } => {
                self.put_topic(name, partitions, retention, Some(compacted), copies)
            }
            CatalogCommand::DeleteTopic { name } => self.delete_topic(name),
            CatalogCommand::PutSubscription { topic, name, config, start, push } => {
                self.put_subscription(topic, name, config, push, start)
            }
            CatalogCommand::SetPaused { topic, name, url, reason } => {
                let now = self.state.now;
                self.change_push(topic, name, |push| push.url == url && push.pause(reason, now))
            }
            CatalogCommand::RotateSecret { topic, name, secret, keep_ms } => {
                let until = self.state.now.saturating_add(keep_ms);
                self.change_push(topic, name, |push| push.rotate(secret, until))
            }
            CatalogCommand::DeleteSubscription { topic, name } => {
                self.delete_subscription(topic, name)
            }
            CatalogCommand::PutQueue { name, config, copies } => {
                self.put_queue(name, config, copies)
            }
            CatalogCommand::PutQueueAs { name, seen, config, notes, copies } => {
                self.put_queue_as(name, seen, config, notes, copies)
            }
            CatalogCommand::DeleteQueue { name } => self.delete_queue(name),
            CatalogCommand::FoundStreams { groups, copies } => {
                self.create_stream_groups(groups, copies)
            }
            CatalogCommand::Announce { node, announced } => self.register(node, announced),
            CatalogCommand::SetUp { node, up } => self.set_up(node, up),
            CatalogCommand::SetDraining { node, on } => {
                self.set_drain(node, on.then_some(Drain::Keeping))
            }
            CatalogCommand::DrainReducing { node } => self.set_drain(node, Some(Drain::Reducing)),
            CatalogCommand::Forget { node } => self.forget(node),
            CatalogCommand::BeginMove { group, expect, add, remove } => {
                self.begin_move(group, expect, add, remove)
            }
            CatalogCommand::EndMove { group, generation, done } => {
                self.end_move(group, generation, done)
            }
            CatalogCommand::CancelMove { group, generation } => self.cancel_move(group, generation),
            CatalogCommand::SetPreferred { moves } => self.set_preferred(&moves),
            CatalogCommand::Left { node, copies } => Ok(self.confirm_removals(node, &copies)),
            CatalogCommand::ReportDamaged { node, group, since } => {
                Ok(self.report_damaged(node, group, since))
            }
        }
    }

    fn check_dead_letter(&self, name: Option<&Name>) -> Result<(), CatalogRejection> {
        match name {
            Some(name) if !self.state.queues.contains_key(name) => {
                Err(CatalogRejection::NoDeadLetterQueue(name.clone()))
            }
            _ => Ok(()),
        }
    }
}

const fn effect(is_new: bool, differs: bool) -> Changed {
    match (is_new, differs) {
        (true, _) => Changed::Created,
        (false, true) => Changed::Updated,
        (false, false) => Changed::Unchanged,
    }
}

#[cfg(test)]
pub(super) mod testing;
