//! Captures, which store the messages of live subjects in a topic or queue.

use serde::{Deserialize, Serialize};

use super::{Broker, BrokerRequests, DestinationType};
use crate::Error;
use crate::request::{NoContent, Request};

const TOPIC_CAPTURE: &str = "/v1/topics/{topic}/capture";
const QUEUE_CAPTURE: &str = "/v1/queues/{queue}/capture";
const CAPTURES: &str = "/v1/live/captures";

/// The topic or queue of a capture, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CaptureTarget<'a> {
    Topic(&'a str),
    Queue(&'a str),
}

impl<'a> CaptureTarget<'a> {
    const fn route(self) -> &'static str {
        match self {
            Self::Topic(_) => TOPIC_CAPTURE,
            Self::Queue(_) => QUEUE_CAPTURE,
        }
    }

    const fn name(self) -> &'a str {
        match self {
            Self::Topic(name) | Self::Queue(name) => name,
        }
    }
}

/// The settings of a capture.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CaptureSpec {
    /// The patterns of the live subjects, such as `orders.>`.
    pub subjects: Vec<String>,
    /// True if the broker responds to a request once its message is stored.
    pub acknowledge: bool,
}

impl CaptureSpec {
    /// Creates the settings of a capture that acknowledges requests.
    #[must_use]
    pub fn new(subjects: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { subjects: subjects.into_iter().map(Into::into).collect(), acknowledge: true }
    }
}

/// The capture of one topic or queue.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Capture {
    pub destination_type: DestinationType,
    /// The name of the topic or queue.
    pub destination: String,
    #[serde(flatten)]
    pub spec: CaptureSpec,
}

/// A list of captures.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct CaptureList {
    pub captures: Vec<Capture>,
}

/// Captures.
impl BrokerRequests {
    /// Lists the captures of all topics and queues, or of those whose names start with `prefix`.
    pub fn captures(&self, prefix: Option<&str>) -> Request<CaptureList> {
        self.0.get(CAPTURES, &[]).parameter("prefix", prefix)
    }

    /// Reads the capture of a topic or queue.
    pub fn capture(&self, target: CaptureTarget<'_>) -> Request<Capture> {
        self.0.get(target.route(), &[target.name()])
    }

    /// Creates or replaces the capture of a topic or queue.
    pub fn put_capture(&self, target: CaptureTarget<'_>, spec: &CaptureSpec) -> Request<Capture> {
        self.0.put(target.route(), &[target.name()]).json(spec)
    }

    /// Deletes the capture of a topic or queue.
    pub fn delete_capture(&self, target: CaptureTarget<'_>) -> Request<NoContent> {
        self.0.delete(target.route(), &[target.name()])
    }
}

impl Broker {
    /// Lists the captures of all topics and queues.
    pub async fn captures(&self) -> Result<CaptureList, Error> {
        self.requests().captures(None).fetch().await
    }

    /// Returns the capture of a topic or queue.
    ///
    /// # Errors
    ///
    /// Returns `not-found` if the topic or queue has no capture.
    pub async fn capture(&self, target: CaptureTarget<'_>) -> Result<Capture, Error> {
        self.requests().capture(target).fetch().await
    }

    /// Makes a topic or queue store the live messages that match the patterns of `spec`. When the
    /// call returns, the capture applies on every broker.
    pub async fn put_capture(
        &self,
        target: CaptureTarget<'_>,
        spec: &CaptureSpec,
    ) -> Result<Capture, Error> {
        self.requests().put_capture(target, spec).fetch().await
    }

    /// Deletes a capture. The topic or queue keeps the messages that it has stored.
    ///
    /// # Errors
    ///
    /// Returns `not-found` if the topic or queue has no capture.
    pub async fn delete_capture(&self, target: CaptureTarget<'_>) -> Result<(), Error> {
        self.requests().delete_capture(target).send().await.map(drop)
    }
}
