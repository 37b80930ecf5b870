//! Topic and subscription operations of the broker client.

use api::broker::{
    Appended, Message, Messages, PublishLine, Sought, SubscriptionList, SubscriptionSpec,
    SubscriptionView, TopicList, TopicPurgeResponse, TopicSpec, TopicView,
};

use super::{Broker, Payload};
use crate::Error;
use crate::http::{Event, Events};
use crate::request::Request;

/// Options of a topic read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Read {
    /// The partition to read. Default: all partitions.
    pub partition: Option<u32>,
    /// Start position: `earliest`, `latest`, an offset, the `next` of a page, or an RFC 3339 time.
    pub from: Option<String>,
    pub limit: Option<u32>,
    /// Maximum time to wait for the first message (long poll).
    pub wait_seconds: Option<f64>,
}

impl Read {
    /// Reads all partitions from their oldest retained message.
    #[must_use]
    pub fn earliest() -> Self {
        Self::from("earliest")
    }

    /// Reads all partitions from a position.
    #[must_use]
    pub fn from(from: impl Into<String>) -> Self {
        Self { from: Some(from.into()), ..Self::default() }
    }

    pub(super) fn add_to<T>(&self, request: Request<T>) -> Request<T> {
        request
            .parameter("partition", self.partition)
            .parameter("from", self.from.as_deref())
            .parameter("limit", self.limit)
            .parameter("wait_seconds", self.wait_seconds)
    }
}

impl Broker {
    /// Creates a topic with the default settings. An existing topic keeps its own.
    pub async fn create_topic(&self, topic: &str) -> Result<TopicView, Error> {
        self.requests().topic(topic).create().fetch().await
    }

    /// Creates a topic or replaces its settings.
    pub async fn put_topic(&self, topic: &str, spec: &TopicSpec) -> Result<TopicView, Error> {
        self.requests().topic(topic).put(spec).fetch().await
    }

    /// Changes some settings of a topic with a JSON merge patch (RFC 7396).
    ///
    /// # Errors
    ///
    /// Returns `topic-not-found` if the topic does not exist.
    pub async fn patch_topic(
        &self,
        topic: &str,
        patch: &serde_json::Value,
    ) -> Result<TopicView, Error> {
        self.requests().topic(topic).patch(patch).fetch().await
    }

    /// Returns the settings and statistics of a topic.
    ///
    /// # Errors
    ///
    /// Returns `topic-not-found` if the topic does not exist.
    pub async fn topic(&self, topic: &str) -> Result<TopicView, Error> {
        self.requests().topic(topic).get().fetch().await
    }

    /// Lists the topics.
    pub async fn topics(&self) -> Result<TopicList, Error> {
        self.requests().topics().fetch().await
    }

    /// Deletes a topic with its messages and subscriptions.
    ///
    /// # Errors
    ///
    /// Returns `topic-not-found` if the topic does not exist.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), Error> {
        self.requests().topic(topic).delete().send().await.map(drop)
    }

    /// Deletes the messages before a position, in one partition or in all: see
    /// [`api::broker::TopicPurgeRequest`].
    ///
    /// # Errors
    ///
    /// Returns `range-not-satisfiable` if an offset is beyond the end of its partition.
    pub async fn purge_topic(
        &self,
        topic: &str,
        partition: Option<u32>,
        before: &str,
    ) -> Result<TopicPurgeResponse, Error> {
        self.requests().purge_topic(topic, partition, before).fetch().await
    }

    /// Publishes one message. `key` selects its partition.
    ///
    /// # Errors
    ///
    /// With [`crate::Outcome::Unknown`], the message may have been stored.
    pub async fn publish(
        &self,
        topic: &str,
        key: Option<&str>,
        payload: Payload,
    ) -> Result<Vec<Appended>, Error> {
        self.requests().publish(topic, key, payload).fetch().await
    }

    /// Publishes a batch, which is atomic within each partition.
    ///
    /// # Errors
    ///
    /// See [`Broker::publish`].
    pub async fn publish_batch(
        &self,
        topic: &str,
        lines: &[PublishLine],
        idempotency_key: Option<&str>,
    ) -> Result<Vec<Appended>, Error> {
        self.requests().publish_batch(topic, lines).idempotency_key(idempotency_key).fetch().await
    }

    /// Reads a page of a topic.
    pub async fn read(&self, topic: &str, read: &Read) -> Result<Messages, Error> {
        self.requests().read(topic, read).fetch().await
    }

    /// Streams the messages of a topic. The stream resumes at its position after a disconnect.
    pub async fn stream(&self, topic: &str, read: &Read) -> Result<MessageStream, Error> {
        self.requests().stream(topic, read).open().await.map(MessageStream)
    }

    /// Streams all topics that match a pattern, in which `*` matches one token and `>` all
    /// remaining ones.
    pub async fn stream_matching(&self, pattern: &str, from: &str) -> Result<Events, Error> {
        self.requests().stream_matching(pattern, from).open().await
    }

    /// Creates a subscription with the default settings. An existing subscription keeps its own.
    pub async fn create_subscription(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<SubscriptionView, Error> {
        self.requests().subscription(topic, name).create().parse_as().fetch().await
    }

    /// Creates a subscription or replaces its settings.
    pub async fn put_subscription(
        &self,
        topic: &str,
        name: &str,
        spec: &SubscriptionSpec,
    ) -> Result<SubscriptionView, Error> {
        self.requests().subscription(topic, name).put(spec).parse_as().fetch().await
    }

    /// Changes some settings of a subscription with a JSON merge patch (RFC 7396).
    ///
    /// # Errors
    ///
    /// Returns `subscription-not-found` if the subscription does not exist.
    pub async fn patch_subscription(
        &self,
        topic: &str,
        name: &str,
        patch: &serde_json::Value,
    ) -> Result<SubscriptionView, Error> {
        self.requests().subscription(topic, name).patch(patch).parse_as().fetch().await
    }

    /// Returns the settings, lag and counters of a subscription.
    ///
    /// # Errors
    ///
    /// Returns `subscription-not-found` if the subscription does not exist.
    pub async fn subscription(&self, topic: &str, name: &str) -> Result<SubscriptionView, Error> {
        self.requests().subscription(topic, name).get().parse_as().fetch().await
    }

    /// Lists the subscriptions of a topic.
    pub async fn subscriptions(&self, topic: &str) -> Result<SubscriptionList, Error> {
        self.requests().subscriptions(topic).parse_as().fetch().await
    }

    /// Deletes a subscription.
    ///
    /// # Errors
    ///
    /// Returns `subscription-not-found` if the subscription does not exist.
    pub async fn delete_subscription(&self, topic: &str, name: &str) -> Result<(), Error> {
        self.requests().subscription(topic, name).delete().send().await.map(drop)
    }

    /// Moves a subscription to the position `to`: see [`api::broker::SeekRequest::to`].
    pub async fn seek(&self, topic: &str, name: &str, to: &str) -> Result<Sought, Error> {
        self.requests().seek(topic, name, to).fetch().await
    }
}

/// An SSE stream of the messages of a topic.
#[derive(Debug)]
pub struct MessageStream(Events);

impl MessageStream {
    /// Waits for the next message, and reconnects if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the stream cannot be resumed or an event is not a valid message.
    pub async fn next(&mut self) -> Result<Message, Error> {
        let Event { data, .. } = self.0.next().await?;
        serde_json::from_str(&data).map_err(|error| {
            Error::invalid_response("the SSE stream sent an event that is not a valid message")
                .because(error)
        })
    }

    /// Returns the underlying SSE stream, for example to read its last event ID.
    pub const fn events(&mut self) -> &mut Events {
        &mut self.0
    }
}
