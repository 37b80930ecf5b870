//! The routes of the broker as prepared requests.

use std::time::Duration;

use api::broker::latest::{QueueList, QueueView, SubscriptionList, SubscriptionView};
use api::broker::{
    self as wire, AckRequest, Appended, BeginRedrive, BrokerAddRequest, BrokerAdded,
    ClusterResponse, ConsumerGroup, ConsumerGroupList, Deliveries, ExtendRequest, Groups, Messages,
    NackRequest, Peeked, PublishLine, PullRequest, Purged, PushTested, QueueSpec, RedriveList,
    RedriveRequest, RedriveView, Redriven, Replied, ReplyRequest, Requested, RotateSecretRequest,
    RotatedSecret, SeekRequest, SendLine, Sent, Settled, Sought, StorageLimitList,
    StorageLimitSpec, StorageLimitView, SubscriptionSpec, TopicList, TopicPurgeRequest,
    TopicPurgeResponse, TopicSpec, TopicView, TransferRequest, Transferred,
};
use api::headers;
use resilience::retry::Repeat;
use serde::Serialize;

use super::{Payload, Read, SendOptions, Source};
use crate::http::{Call, Detail, Events, Streaming};
use crate::request::{NoContent, Request, RequestFactory, Resource};

/// Builds the requests of a broker. See [`crate::request`].
#[derive(Clone, Debug)]
pub struct BrokerRequests(pub(super) RequestFactory);

/// Kafka's consumer groups.
impl BrokerRequests {
    pub(super) const fn detail(&self) -> Detail {
        let RequestFactory(client) = &self.0;
        client.detail()
    }

    /// Lists the consumer groups.
    pub fn consumer_groups(&self) -> Request<ConsumerGroupList> {
        self.0.get(wire::CONSUMER_GROUPS, &[])
    }

    /// Reads the members, offsets and lag of a consumer group.
    pub fn consumer_group(&self, group: &str) -> Request<ConsumerGroup> {
        self.0.get(wire::CONSUMER_GROUP, &[group])
    }

    /// Sets the offsets of a consumer group without members; see [`wire::GroupReset`].
    pub fn reset_consumer_group(
        &self,
        group: &str,
        topic: &str,
        to: &str,
    ) -> Request<ConsumerGroup> {
        let mut reset = wire::GroupReset::default();
        reset.topic = topic.to_owned();
        reset.to = to.to_owned();
        self.0.post(wire::CONSUMER_GROUP_RESET, &[group]).json(&reset)
    }

    /// Deletes a consumer group without members, and its offsets.
    pub fn delete_consumer_group(&self, group: &str) -> Request<NoContent> {
        self.0.delete(wire::CONSUMER_GROUP, &[group])
    }
}

/// The transactions of Kafka producers.
impl BrokerRequests {
    /// Lists the open transactions.
    pub fn transactions(&self) -> Request<wire::TransactionList> {
        self.0.get(wire::TRANSACTIONS, &[])
    }

    /// Reads the latest transaction of a transactional ID.
    pub fn transaction(&self, id: &str) -> Request<wire::Transaction> {
        self.0.get(wire::TRANSACTION, &[id])
    }

    /// Aborts the ongoing transaction of a transactional ID, and fences its producer.
    pub fn abort_transaction(&self, id: &str) -> Request<wire::Transaction> {
        self.0.post(wire::TRANSACTION_ABORT, &[id])
    }
}

/// Storage limits.
impl BrokerRequests {
    /// Lists the storage limits with their usage.
    pub fn storage_limits(&self) -> Request<StorageLimitList> {
        self.0.get(wire::STORAGE_LIMITS, &[])
    }

    /// Reads the storage limit of a name prefix. The prefix `*` covers all names.
    pub fn storage_limit(&self, prefix: &str) -> Request<StorageLimitView> {
        self.0.get(wire::STORAGE_LIMIT, &[prefix])
    }

    /// Creates or replaces the storage limit of a name prefix.
    pub fn set_storage_limit(&self, prefix: &str, bytes: u64) -> Request<StorageLimitView> {
        self.0.put(wire::STORAGE_LIMIT, &[prefix]).json(&StorageLimitSpec::new(bytes))
    }

    /// Deletes the storage limit of a name prefix.
    pub fn delete_storage_limit(&self, prefix: &str) -> Request<NoContent> {
        self.0.delete(wire::STORAGE_LIMIT, &[prefix])
    }
}

/// Topics.
impl BrokerRequests {
    /// Lists the topics.
    pub fn topics(&self) -> Request<TopicList> {
        self.0.get(wire::TOPICS, &[])
    }

    /// Reads, creates, changes or deletes a topic.
    pub fn topic(&self, topic: &str) -> Resource<TopicSpec, TopicView> {
        self.0.resource(wire::TOPIC, &[topic])
    }

    /// Publishes one message, or a batch if the payload is NDJSON. `key` selects the partition.
    pub fn publish(
        &self,
        topic: &str,
        key: Option<&str>,
        payload: Payload,
    ) -> Request<Vec<Appended>> {
        payload.add_to(self.0.post(wire::TOPIC_MESSAGES, &[topic]).header(headers::KEY, key))
    }

    /// Publishes a batch, which is atomic within each partition.
    pub fn publish_batch(&self, topic: &str, lines: &[PublishLine]) -> Request<Vec<Appended>> {
        batch(self.0.post(wire::TOPIC_MESSAGES, &[topic]), lines)
    }

    /// Reads a page of messages.
    pub fn read(&self, topic: &str, read: &Read) -> Request<Messages> {
        let request = read.add_to(self.0.get(wire::TOPIC_MESSAGES, &[topic]));
        long_poll(request.map(|call| call.accept("application/json")), read.wait_seconds)
    }

    /// Deletes the messages before a position; see [`TopicPurgeRequest`].
    pub fn purge_topic(
        &self,
        topic: &str,
        partition: Option<u32>,
        before: &str,
    ) -> Request<TopicPurgeResponse> {
        self.0.post(wire::TOPIC_PURGE, &[topic]).json(&TopicPurgeRequest::new(before, partition))
    }

    /// Streams the messages of a topic.
    pub fn stream(&self, topic: &str, read: &Read) -> Request<Events> {
        read.add_to(self.0.get(wire::TOPIC_MESSAGES, &[topic]))
    }

    /// Streams the messages of all topics that match a pattern.
    pub fn stream_matching(&self, pattern: &str, from: &str) -> Request<Events> {
        let request = self.0.get(wire::SUBJECTS, &[]);
        request.parameter("match", Some(pattern)).parameter("from", Some(from))
    }
}

/// Subscriptions.
impl BrokerRequests {
    /// Lists the subscriptions of a topic.
    pub fn subscriptions(&self, topic: &str) -> Request<SubscriptionList> {
        self.0.get(wire::SUBSCRIPTIONS, &[topic])
    }

    /// Reads, creates, changes or deletes a subscription.
    pub fn subscription(
        &self,
        topic: &str,
        name: &str,
    ) -> Resource<SubscriptionSpec, SubscriptionView> {
        self.0.resource(wire::SUBSCRIPTION, &[topic, name])
    }

    /// Moves a subscription to the position `to`; see [`SeekRequest::to`].
    pub fn seek(&self, topic: &str, name: &str, to: &str) -> Request<Sought> {
        self.0.post(wire::SEEK, &[topic, name]).json(&SeekRequest { to: to.to_owned() })
    }

    /// Resumes a paused webhook.
    pub fn resume_webhook(&self, topic: &str, name: &str) -> Request<SubscriptionView> {
        self.0.post(wire::PUSH_RESUME, &[topic, name])
    }

    /// Sends a test message to a webhook.
    pub fn test_webhook(&self, topic: &str, name: &str) -> Request<PushTested> {
        self.0.post(wire::PUSH_TEST, &[topic, name])
    }

    /// Replaces the signing secret of a webhook.
    pub fn rotate_secret(
        &self,
        topic: &str,
        name: &str,
        request: &RotateSecretRequest,
    ) -> Request<RotatedSecret> {
        self.0.post(wire::PUSH_ROTATE, &[topic, name]).json(request)
    }
}

/// Queues.
impl BrokerRequests {
    /// Lists the queues.
    pub fn queues(&self) -> Request<QueueList> {
        self.0.get(wire::QUEUES, &[])
    }

    /// Reads, creates, changes or deletes a queue.
    pub fn queue(&self, queue: &str) -> Resource<QueueSpec, QueueView> {
        self.0.resource(wire::QUEUE, &[queue])
    }

    /// Sends one message, or a batch if the payload is NDJSON.
    pub fn send(&self, queue: &str, payload: Payload, options: &SendOptions) -> Request<Sent> {
        payload.add_to(options.add_to(self.0.post(wire::QUEUE_MESSAGES, &[queue])))
    }

    /// Sends a batch atomically.
    pub fn send_batch(&self, queue: &str, lines: &[SendLine]) -> Request<Sent> {
        batch(self.0.post(wire::QUEUE_MESSAGES, &[queue]), lines)
    }

    /// Reads the next messages, or the one with a correlation ID, without receiving them.
    pub fn peek(
        &self,
        queue: &str,
        limit: Option<u32>,
        correlation_id: Option<&str>,
    ) -> Request<Peeked> {
        let request = self.0.get(wire::PEEK, &[queue]);
        request.parameter("limit", limit).parameter("correlation_id", correlation_id)
    }

    /// Deletes all messages of a queue.
    pub fn purge(&self, queue: &str) -> Request<Purged> {
        self.0.post(wire::PURGE, &[queue])
    }

    /// Sends a request message and waits for a consumer's reply.
    pub fn request(&self, queue: &str, payload: Payload, wait_seconds: f64) -> Request<Requested> {
        let wait = Some(wait_seconds);
        let request = self.0.post(wire::REQUESTS, &[queue]).parameter("wait_seconds", wait);
        long_poll(payload.add_to(request), wait)
    }

    /// Replies to a received request message and acknowledges it.
    pub fn reply(&self, queue: &str, reply: &ReplyRequest) -> Request<Replied> {
        self.0.post(wire::REPLIES, &[queue]).json(reply)
    }

    /// Moves one batch of messages out of a dead-letter queue.
    pub fn redrive(&self, queue: &str, request: &RedriveRequest) -> Request<Redriven> {
        self.0.post(wire::REDRIVE, &[queue]).json(request)
    }

    /// Lists the recent redrive tasks of a dead-letter queue.
    pub fn redrive_tasks(&self, queue: &str) -> Request<RedriveList> {
        self.0.get(wire::REDRIVES, &[queue])
    }

    /// Starts a redrive task.
    pub fn start_redrive_task(&self, queue: &str, request: &BeginRedrive) -> Request<RedriveView> {
        self.0.post(wire::REDRIVES, &[queue]).json(request)
    }

    /// Reads the progress of a redrive task.
    pub fn redrive_task(&self, queue: &str, id: u64) -> Request<RedriveView> {
        self.0.get(wire::REDRIVE_TASK, &[queue, &id.to_string()])
    }

    /// Cancels a redrive task.
    pub fn cancel_redrive_task(&self, queue: &str, id: u64) -> Request<RedriveView> {
        self.0.delete(wire::REDRIVE_TASK, &[queue, &id.to_string()])
    }
}

/// Deliveries of subscriptions and queues.
impl BrokerRequests {
    /// Receives messages.
    pub fn pull(&self, source: Source<'_>, request: &PullRequest) -> Request<Deliveries> {
        let pull = self.post_to(source, wire::PULL, wire::RECEIVE).json(request);
        long_poll(pull, request.wait_seconds)
    }

    /// Acknowledges deliveries.
    pub fn ack(&self, source: Source<'_>, ack_ids: Vec<String>) -> Request<Settled> {
        let body = AckRequest { ack_ids };
        settle(self.post_to(source, wire::SUBSCRIPTION_ACK, wire::QUEUE_ACK), &body)
    }

    /// Releases messages for redelivery.
    pub fn nack(&self, source: Source<'_>, request: &NackRequest) -> Request<Settled> {
        settle(self.post_to(source, wire::SUBSCRIPTION_NACK, wire::QUEUE_NACK), request)
    }

    /// Dead-letters deliveries of a queue immediately, or discards them if the queue has no
    /// destination for dead letters.
    pub fn reject(&self, queue: &str, ack_ids: Vec<String>) -> Request<Settled> {
        settle(self.0.post("/v1/queues/{queue}/reject", &[queue]), &AckRequest { ack_ids })
    }

    /// Extends the ack deadline of deliveries.
    pub fn extend(&self, source: Source<'_>, request: &ExtendRequest) -> Request<Settled> {
        settle(self.post_to(source, wire::SUBSCRIPTION_EXTEND, wire::QUEUE_EXTEND), request)
    }

    fn post_to<T>(
        &self,
        source: Source<'_>,
        subscription_route: &'static str,
        queue_route: &'static str,
    ) -> Request<T> {
        match source {
            Source::Subscription { topic, name } => self.0.post(subscription_route, &[topic, name]),
            Source::Queue(queue) => self.0.post(queue_route, &[queue]),
        }
    }
}

/// Cluster administration. A `broker` is a node name or a member ID.
impl BrokerRequests {
    /// Lists the brokers.
    pub fn cluster(&self) -> Request<ClusterResponse> {
        self.0.get(wire::CLUSTER, &[])
    }

    /// Lists all Raft groups, or those with a replica on one broker.
    pub fn groups(&self, broker: Option<&str>) -> Request<Groups> {
        self.0.get(wire::CLUSTER_GROUPS, &[]).parameter("node", broker)
    }

    /// Like [`Self::cluster`], with the progress of each broker's copies.
    pub fn cluster_status(&self) -> Request<wire::ClusterStatus> {
        self.cluster().parse_as()
    }

    /// Like [`Self::groups`], with the progress of each replica that is being copied.
    pub fn group_statuses(&self, broker: Option<&str>) -> Request<wire::GroupStatusList> {
        self.groups(broker).parse_as()
    }

    /// Reads the bandwidth limit for replica copies.
    pub fn copy_limit(&self) -> Request<wire::CopyLimitResponse> {
        self.0.get(wire::COPY_LIMIT, &[])
    }

    /// Sets the copy limit of all brokers, also for running copies.
    pub fn set_copy_limit(&self, mib_per_second: u64) -> Request<wire::CopyLimitResponse> {
        self.0.put(wire::COPY_LIMIT, &[]).json(&wire::CopyLimitRequest::new(mib_per_second))
    }

    /// Returns each broker to its own setting `cluster.move_mib_per_second`.
    pub fn reset_copy_limit(&self) -> Request<wire::CopyLimitResponse> {
        self.0.delete(wire::COPY_LIMIT, &[])
    }

    /// Reads whether retention and webhooks are suspended.
    pub fn suspension(&self) -> Request<wire::SuspensionResponse> {
        self.0.get(wire::SUSPENSION, &[])
    }

    /// Suspends `retention`, `webhooks` or `all` on all brokers.
    pub fn suspend(&self, activity: &str) -> Request<wire::SuspensionResponse> {
        self.0.post(wire::SUSPEND, &[activity])
    }

    /// Resumes `retention`, `webhooks` or `all`. Data that has expired meanwhile is deleted.
    pub fn resume(&self, activity: &str) -> Request<wire::SuspensionResponse> {
        self.0.post(wire::RESUME, &[activity])
    }

    /// Adds a broker.
    pub fn add_member(&self, request: &BrokerAddRequest) -> Request<BrokerAdded> {
        self.0.post(wire::MEMBERS, &[]).json(request)
    }

    /// Permanently removes a broker.
    pub fn remove_member(&self, broker: &str) -> Request<NoContent> {
        self.0.delete(wire::MEMBER, &[broker])
    }

    /// Starts moving all replicas off a broker. Those that no other broker can take stay, unless
    /// `reduce_replicas` is set.
    pub fn drain(&self, broker: &str, reduce_replicas: bool) -> Request<wire::ClusterStatus> {
        self.0.post(wire::MEMBER_DRAIN, &[broker]).flag("reduce_replicas", reduce_replicas)
    }

    /// Allows a drained broker to host replicas again.
    pub fn undrain(&self, broker: &str) -> Request<ClusterResponse> {
        self.0.post(wire::MEMBER_UNDRAIN, &[broker])
    }

    /// Transfers the leadership of one or more groups.
    pub fn transfer(&self, request: &TransferRequest) -> Request<Transferred> {
        self.0.post(wire::TRANSFER, &[]).json(request)
    }

    /// Downloads a backup. A `stale` one needs no quorum and may lack acknowledged writes.
    pub fn snapshot(&self, stale: bool) -> Request<Streaming> {
        self.0.get(wire::SNAPSHOT, &[]).flag("stale", stale)
    }
}

impl Request<Vec<Appended>> {
    /// Adds an attribute to the published messages. The broker rejects a duplicate name.
    pub fn attribute(self, name: &str, value: &str) -> Self {
        super::attribute(self, name, value)
    }
}

impl Request<Sent> {
    /// Sets the correlation ID by which the message can be looked up.
    pub fn correlation_id(self, id: Option<&str>) -> Self {
        self.header(headers::CORRELATION_ID, id)
    }
}

fn batch<T>(request: Request<T>, lines: &[impl Serialize]) -> Request<T> {
    let mut body = Vec::with_capacity(lines.len() * 128);
    for line in lines {
        serde_json::to_writer(&mut body, line).expect("batch lines are always serializable");
        body.push(b'\n');
    }
    request.body(headers::NDJSON, body).map(Call::storing_messages)
}

/// An ack ID names one delivery, so settling it twice is safe.
fn settle(request: Request<Settled>, body: &impl Serialize) -> Request<Settled> {
    request.json(body).map(|call| call.repeat(Repeat::Safe))
}

/// Sets the timeout to the requested wait plus the time for an ordinary request.
pub(super) fn long_poll<T>(request: Request<T>, wait_seconds: Option<f64>) -> Request<T> {
    const BASE_TIMEOUT: Duration = Duration::from_secs(15);
    let wait = wait_seconds.and_then(|wait| Duration::try_from_secs_f64(wait).ok());
    let request = request.timeout(BASE_TIMEOUT.saturating_add(wait.unwrap_or_default()));
    if wait.is_some() { request.map(Call::long_poll) } else { request }
}
