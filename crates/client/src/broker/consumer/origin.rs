//! The queue or subscription of a consumer.

use crate::broker::{BrokerRequests, Source};

/// An owned [`Source`] with the client of its broker.
#[derive(Debug)]
pub(super) struct Origin {
    pub(super) requests: BrokerRequests,
    /// The name of the queue or topic.
    pub(super) destination: String,
    pub(super) subscription: Option<String>,
}

impl Origin {
    pub(super) fn new(requests: BrokerRequests, source: Source<'_>) -> Self {
        let (destination, subscription) = match source {
            Source::Queue(queue) => (queue, None),
            Source::Subscription { topic, name } => (topic, Some(name.to_owned())),
        };
        Self { requests, destination: destination.to_owned(), subscription }
    }

    pub(super) fn source(&self) -> Source<'_> {
        match &self.subscription {
            Some(name) => Source::Subscription { topic: &self.destination, name },
            None => Source::Queue(&self.destination),
        }
    }
}
