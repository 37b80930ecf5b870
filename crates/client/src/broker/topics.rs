//! Topics and their subscriptions.

use api::broker::{
    Appended, Message, Messages, PublishLine, Sought, SubscriptionList, SubscriptionSpec,
    SubscriptionView, TopicList, TopicSpec, TopicView,
};

use super::{Broker, Payload};
use crate::Error;
use crate::http::{Event, Events};
use crate::request::Request;

/// What to read of a topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Read {
    /// Absent: all of them.
    pub partition: Option<u32>,
    /// `earliest`, `latest`, an offset, the `next` of a page, or an RFC 3339 time.
    pub from: Option<String>,
    pub limit: Option<u32>,
    /// How long to wait for the first message.
    pub wait_seconds: Option<f64>,
}

impl Read {
    /// All partitions from the first message that is still there.
    #[must_use]
    pub fn earliest() -> Self {
        Self::from("earliest")
    }

    /// All partitions from a position.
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
    /// Creates or changes a topic.
    ///
    /// # Errors
    ///
    /// When the broker refuses, or its answer is lost.
    pub async fn put_topic(&self, topic: &str, spec: &TopicSpec) -> Result<TopicView, Error> {
        self.requests().topic(topic).put(spec).fetch().await
    }

    /// Changes some settings of a topic with a JSON merge patch (RFC 7396).
    ///
    /// # Errors
    ///
    /// `topic-not-found`, or as for every call.
    pub async fn patch_topic(
        &self,
        topic: &str,
        patch: &serde_json::Value,
    ) -> Result<TopicView, Error> {
        self.requests().topic(topic).patch(patch).fetch().await
    }

    /// # Errors
    ///
    /// `topic-not-found`, or as for every call.
    pub async fn topic(&self, topic: &str) -> Result<TopicView, Error> {
        self.requests().topic(topic).get().fetch().await
    }

    /// # Errors
    ///
    /// As for every call.
    pub async fn topics(&self) -> Result<TopicList, Error> {
        self.requests().topics().fetch().await
    }

    /// Deletes a topic with its messages and subscriptions.
    ///
    /// # Errors
    ///
    /// `topic-not-found`, or as for every call.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), Error> {
        self.requests().topic(topic).delete().send().await.map(drop)
    }

    /// Publishes one message; `key` chooses its partition.
    ///
    /// # Errors
    ///
    /// With [`crate::Outcome::Unknown`] it may be there or not.
    pub async fn publish(
        &self,
        topic: &str,
        key: Option<&str>,
        payload: Payload,
    ) -> Result<Vec<Appended>, Error> {
        self.requests().publish(topic, key, payload).fetch().await
    }

    /// Publishes a batch. What went into each partition is all there or not at all.
    ///
    /// # Errors
    ///
    /// As [`Broker::publish`].
    pub async fn publish_batch(
        &self,
        topic: &str,
        lines: &[PublishLine],
        idempotency_key: Option<&str>,
    ) -> Result<Vec<Appended>, Error> {
        self.requests().publish_batch(topic, lines).idempotency_key(idempotency_key).fetch().await
    }

    /// Reads a page of a topic.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn read(&self, topic: &str, read: &Read) -> Result<Messages, Error> {
        self.requests().read(topic, read).fetch().await
    }

    /// Follows a topic live. Goes on where it was when the connection breaks.
    ///
    /// # Errors
    ///
    /// When it cannot be opened.
    pub async fn stream(&self, topic: &str, read: &Read) -> Result<MessageStream, Error> {
        self.requests().stream(topic, read).open().await.map(MessageStream)
    }

    /// Follows every topic that matches a pattern (`*` one token, `>` the rest).
    ///
    /// # Errors
    ///
    /// When it cannot be opened.
    pub async fn stream_matching(&self, pattern: &str, from: &str) -> Result<Events, Error> {
        self.requests().stream_matching(pattern, from).open().await
    }

    /// Creates or changes a subscription.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn put_subscription(
        &self,
        topic: &str,
        name: &str,
        spec: &SubscriptionSpec,
    ) -> Result<SubscriptionView, Error> {
        self.requests().subscription(topic, name).put(spec).fetch().await
    }

    /// Changes some settings of a subscription with a JSON merge patch (RFC 7396).
    ///
    /// # Errors
    ///
    /// `subscription-not-found`, or as for every call.
    pub async fn patch_subscription(
        &self,
        topic: &str,
        name: &str,
        patch: &serde_json::Value,
    ) -> Result<SubscriptionView, Error> {
        self.requests().subscription(topic, name).patch(patch).fetch().await
    }

    /// A subscription: its settings, lag and counters.
    ///
    /// # Errors
    ///
    /// `subscription-not-found`, or as for every call.
    pub async fn subscription(&self, topic: &str, name: &str) -> Result<SubscriptionView, Error> {
        self.requests().subscription(topic, name).get().fetch().await
    }

    /// # Errors
    ///
    /// As for every call.
    pub async fn subscriptions(&self, topic: &str) -> Result<SubscriptionList, Error> {
        self.requests().subscriptions(topic).fetch().await
    }

    /// # Errors
    ///
    /// `subscription-not-found`, or as for every call.
    pub async fn delete_subscription(&self, topic: &str, name: &str) -> Result<(), Error> {
        self.requests().subscription(topic, name).delete().send().await.map(drop)
    }

    /// Moves a subscription: see [`api::broker::SeekRequest::to`].
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn seek(&self, topic: &str, name: &str, to: &str) -> Result<Sought, Error> {
        self.requests().seek(topic, name, to).fetch().await
    }
}

/// The messages of a topic as they come.
#[derive(Debug)]
pub struct MessageStream(Events);

impl MessageStream {
    /// The next message. Waits through broken connections.
    ///
    /// # Errors
    ///
    /// When the stream cannot be resumed.
    pub async fn next(&mut self) -> Result<Message, Error> {
        let Event { data, .. } = self.0.next().await?;
        serde_json::from_str(&data).map_err(|error| {
            Error::bad_answer("the SSE stream sent an event that is not a valid message")
                .because(error)
        })
    }

    /// The events below, for their ids and settings.
    pub const fn events(&mut self) -> &mut Events {
        &mut self.0
    }
}
