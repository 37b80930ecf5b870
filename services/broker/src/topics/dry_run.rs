//! Where a publish or a send would go, without it going anywhere.

use api::broker::{WouldDeliver, WouldPublish, WouldSend};
use messaging::frame::Envelope;
use messaging::ids::Name;
use messaging::queue::Refused;
use raft_node::StateMachine;

use crate::broker::Broker;
use crate::directory::TopicHandle;
use crate::encoding::message::NewMessage;
use crate::error::MessageError;
use crate::queues::send::NewJob;
use crate::route::Port;
use crate::topics::publish::pick;

impl Broker {
    /// What would become of each of these messages of one request. Those without a key go by what
    /// the request is `remembered` under.
    pub(crate) fn would_publish(
        &self,
        topic: &Name,
        messages: Vec<NewMessage>,
        remembered: Option<&str>,
    ) -> Result<Vec<WouldPublish>, MessageError> {
        let topic = self.directory().topic(topic)?;
        topic.check_keys(&messages)?;
        let partitions = topic.partition_count();
        let keyless =
            remembered.map_or_else(|| topic.coming_partition(), |text| pick(text, partitions));
        topic.check_retention_of(&messages, keyless)?;
        let would = messages.into_iter().map(|message| {
            let by_key = message.key.is_some();
            let partition = message.key.as_deref().map_or(keyless, |key| pick(key, partitions));
            let port = &topic.partition(partition)?.port;
            let subscriptions = wanted(&topic, message);
            Ok(WouldPublish {
                partition,
                by_key,
                leader: self.leader_of(port),
                replicas: self.holders_of(port),
                subscriptions,
            })
        });
        would.collect()
    }

    /// What would become of these messages of one request. Whether there is room for them shows only
    /// when they come.
    pub(crate) fn would_send(
        &self,
        queue: &Name,
        jobs: &[NewJob],
    ) -> Result<WouldSend, MessageError> {
        let queue = self.directory().queue(queue)?;
        jobs.iter().try_for_each(|job| queue.check_deliverable(job))?;
        let max = queue.entry.config.max_priority;
        if let Some(NewJob { priority, .. }) = jobs.iter().find(|job| job.priority > max) {
            return Err(MessageError::Priority(Refused::Priority { priority: *priority, max }));
        }
        Ok(WouldSend {
            queue: queue.name.to_string(),
            count: jobs.len() as u64,
            leader: self.leader_of(&queue.port),
            replicas: self.holders_of(&queue.port),
        })
    }

    fn leader_of<M: StateMachine>(&self, port: &Port<M>) -> Option<String> {
        port.leader(self.node()).map(|node| self.name_of(node))
    }

    fn holders_of<M>(&self, port: &Port<M>) -> Vec<String> {
        port.placement().nodes().map(|node| self.name_of(node)).collect()
    }
}

fn wanted(topic: &TopicHandle, message: NewMessage) -> Vec<WouldDeliver> {
    let NewMessage { key, content_type, attributes, .. } = message;
    let envelope = Envelope { key, content_type, attributes, dead_letter: None };
    let would = topic.subscriptions.values().map(|subscription| {
        let config = &subscription.entry.config;
        WouldDeliver {
            name: subscription.name.to_string(),
            wanted: config.filter.matches(&envelope),
            dead_letter: config.dead_letter.as_ref().map(|queue| format!("queue/{queue}")),
        }
    });
    would.collect()
}
