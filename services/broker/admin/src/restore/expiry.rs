//! Names the restored data whose time has passed, and which the cluster deletes once retention runs.
//!
//! It replays one group at a time, and needs no message body from before the group's snapshot.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use api::broker::REPLY_QUEUE;
use broker_core::directory::is_coordinator_topic;
use consensus::GroupId;
use messaging::catalog::{Catalog, Kind, TopicSettings};
use messaging::config::Retention;
use messaging::ids::{MessageId, Millis, Name};
use messaging::partition::{Partition, SegmentPolicy};
use messaging::queue::Queue;
use messaging::stream::{Lifetime, Streams};
use messaging::suspension::Suspension;
use raft_node::Importer;

use super::count;

/// Maximum number of streams that the report names. The limits of the catalog bound its other lines.
const MAX_NAMED_STREAMS: usize = 1_000;

/// The effects of a start without a suspension.
pub(super) struct ExpiryReport {
    /// Cluster time.
    now: Millis,
    /// The number of expired messages of each topic that has any.
    topics: BTreeMap<Name, u64>,
    /// The descriptions of all other data.
    others: Vec<String>,
    expired_streams: usize,
    active_webhooks: usize,
}

impl ExpiryReport {
    pub(super) fn new(catalog: &Catalog, now: Millis) -> Self {
        let subscriptions =
            catalog.topics().values().flat_map(|topic| topic.subscriptions.values());
        let webhooks = subscriptions.filter_map(|subscription| subscription.push.as_ref());
        let active_webhooks = webhooks.filter(|push| push.paused.is_none()).count();
        Self {
            now,
            topics: BTreeMap::new(),
            others: Vec::new(),
            expired_streams: 0,
            active_webhooks,
        }
    }

    /// Adds an imported group. One that cannot be read does not prevent the restore of the others.
    pub(super) fn examine(
        &mut self,
        importer: &Importer,
        catalog: &Catalog,
        id: GroupId,
        kind: &Kind,
    ) {
        let examined = match kind {
            Kind::Partition { topic, .. } => {
                self.examine_partition(importer, id, topic, &catalog.topic_settings(topic))
            }
            Kind::Queue { name }
                if name.as_str() == REPLY_QUEUE || catalog.former_name(id).is_some() =>
            {
                Ok(())
            }
            Kind::Queue { name } => self.examine_queue(importer, id, name),
            Kind::Streams { .. } => self.examine_streams(importer, id),
        };
        if let Err(error) = examined {
            telemetry::note!(
                "warning: cannot search {} for expired data: {error}",
                kind.to_string().escape_debug()
            );
        }
    }

    fn examine_partition(
        &mut self,
        importer: &Importer,
        id: GroupId,
        topic: &Name,
        settings: &TopicSettings,
    ) -> io::Result<()> {
        if settings.retention() == Retention::default() || is_coordinator_topic(topic.as_str()) {
            return Ok(());
        }
        let mut partition = Partition::default();
        partition.restore(&importer.read_state(id)?).map_err(io::Error::other)?;
        importer
            .read_commands(id, &mut |entry| _ = partition.apply(entry.index, &entry.payload))?;
        let expired = partition.into_expired_count(SegmentPolicy::new(settings), self.now);
        if expired > 0 {
            *self.topics.entry(topic.clone()).or_default() += expired;
        }
        Ok(())
    }

    fn examine_queue(&mut self, importer: &Importer, id: GroupId, name: &Name) -> io::Result<()> {
        let mut queue = Queue::default();
        queue.restore(&importer.read_state(id)?).map_err(io::Error::other)?;
        importer.read_commands(id, &mut |entry| _ = queue.apply(entry.index, &entry.payload))?;
        let name = name.as_str().escape_debug();
        let messages = queue.messages_from(MessageId(0));
        let expired =
            messages.filter(|(_, message)| (1..=self.now).contains(&message.expires_ms)).count();
        if expired > 0 {
            self.others.push(format!("{} of queue `{name}`", count(expired, "message")));
        }
        if queue.options().owner.is_some() {
            self.others.push(format!("the exclusive queue `{name}`"));
        } else if queue.options().auto_delete {
            self.others
                .push(format!("the auto-delete queue `{name}`, if it has lost its consumers"));
        }
        Ok(())
    }

    fn examine_streams(&mut self, importer: &Importer, id: GroupId) -> io::Result<()> {
        let mut streams = Streams::default();
        streams.restore(&importer.read_state(id)?).map_err(io::Error::other)?;
        importer.read_commands(id, &mut |entry| _ = streams.apply(entry.index, &entry.payload))?;
        for (path, stream) in streams.under("") {
            if matches!(stream.config.lifetime, Lifetime::Until(end) if end <= self.now) {
                self.expired_streams += 1;
                if self.expired_streams <= MAX_NAMED_STREAMS {
                    self.others.push(format!("stream `{}`", path.as_str().escape_debug()));
                }
            }
        }
        Ok(())
    }

    pub(super) fn print(&self, suspension: Suspension, data_dir: &Path) {
        let label = if suspension.retention {
            "expires when retention resumes"
        } else {
            "warning: expires at the start"
        };
        for (topic, expired) in &self.topics {
            telemetry::note!("{label}: {} of topic `{topic}`", count(*expired as usize, "message"));
        }
        for description in &self.others {
            telemetry::note!("{label}: {description}");
        }
        if self.expired_streams > MAX_NAMED_STREAMS {
            telemetry::note!(
                "{label}: {}",
                count(self.expired_streams - MAX_NAMED_STREAMS, "more stream")
            );
        }
        let remedy = format!("empty {} and restore again without --suspend", data_dir.display());
        let has_expired = !self.topics.is_empty() || !self.others.is_empty();
        if has_expired && !suspension.retention {
            telemetry::note!("to keep this data, {remedy}");
        }
        if self.active_webhooks > 0 && !suspension.webhooks {
            let webhooks = count(self.active_webhooks, "webhook");
            telemetry::note!("the cluster will call {webhooks}; for a drill, {remedy}");
        }
    }
}
