//! The records of what the clients of one connection consume.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use api::connections::ConsumedResource;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http_body::Frame;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::Listing;

/// Maximum number of listed consumers on one connection.
const MAX_CONSUMERS_PER_CONNECTION: usize = 100;
/// Maximum number of listed consumers on one node.
pub(crate) const MAX_CONSUMERS: usize = 50_000;
/// Longer names of clients and resources are truncated.
const MAX_NAME_BYTES: usize = 256;
/// Time for which a polling consumer stays listed after its last request, while it processes messages.
const POLL_RETENTION: Duration = Duration::from_secs(60);

pub(crate) fn truncated(name: &[u8]) -> &[u8] {
    &name[..name.len().min(MAX_NAME_BYTES)]
}

/// A resource that a client consumes or watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resource<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) kind: &'static str,
    pub(crate) subscription: Option<&'a str>,
}

impl<'a> Resource<'a> {
    /// Creates a resource. [`ConsumedResource::kind`] lists the kinds.
    #[must_use]
    pub fn new(kind: &'static str, name: &'a [u8]) -> Self {
        Self { name: truncated(name), kind, subscription: None }
    }

    /// Creates the resource of a topic's subscription, whose name must have been validated.
    #[must_use]
    pub fn subscription(topic: &'a str, name: &'a str) -> Self {
        Self { subscription: Some(name), ..Self::new("subscription", topic.as_bytes()) }
    }

    pub(crate) fn to_api(self) -> ConsumedResource {
        ConsumedResource::new(self.kind, self.name, self.subscription)
    }
}

/// The client of a consumer. On a proxy's connection, each request can have another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity<'a> {
    pub(crate) protocol: &'static str,
    pub(crate) forwarded_for: Option<IpAddr>,
    /// Empty if the client has sent no name.
    pub(crate) name: &'a [u8],
    /// Empty if the client is anonymous.
    pub(crate) user: &'a str,
}

/// An owned [`Resource`] and [`Identity`].
#[derive(Debug)]
pub(crate) struct ConsumerKey {
    kind: &'static str,
    resource_name: Box<[u8]>,
    subscription: Option<Box<str>>,
    protocol: &'static str,
    forwarded_for: Option<IpAddr>,
    client_name: Box<[u8]>,
    user: Box<str>,
}

impl ConsumerKey {
    fn new(resource: Resource<'_>, identity: Identity<'_>) -> Self {
        Self {
            kind: resource.kind,
            resource_name: resource.name.into(),
            subscription: resource.subscription.map(Box::from),
            protocol: identity.protocol,
            forwarded_for: identity.forwarded_for,
            client_name: identity.name.into(),
            user: identity.user.into(),
        }
    }

    pub(crate) fn resource(&self) -> Resource<'_> {
        let subscription = self.subscription.as_deref();
        Resource { name: &self.resource_name, kind: self.kind, subscription }
    }

    pub(crate) fn identity(&self) -> Identity<'_> {
        Identity {
            protocol: self.protocol,
            forwarded_for: self.forwarded_for,
            name: &self.client_name,
            user: &self.user,
        }
    }
}

/// The way in which a client consumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// One request follows another, so the consumer stays listed between them.
    Poll,
    /// The consumer is gone when its stream ends.
    Stream,
}

/// One consumer of a connection.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) key: Arc<ConsumerKey>,
    pub(crate) since: Instant,
    last_request: Instant,
    /// The requests and streams in progress.
    active: usize,
    _permit: OwnedSemaphorePermit,
}

impl Record {
    pub(crate) fn idle_time(&self, now: Instant) -> Duration {
        if self.active > 0 { Duration::ZERO } else { now.duration_since(self.last_request) }
    }
}

/// The consumers of one connection, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Consumers(Vec<Record>);

impl Consumers {
    /// Returns the records, after removing the expired ones.
    pub(crate) fn current(&mut self, now: Instant) -> &[Record] {
        self.0.retain(|record| record.idle_time(now) < POLL_RETENTION);
        &self.0
    }

    /// Counts a request or stream of a consumer. Returns `None` if a limit keeps it from being listed.
    pub(crate) fn start(
        &mut self,
        resource: Resource<'_>,
        identity: Identity<'_>,
        node_permits: &Arc<Semaphore>,
    ) -> Option<Arc<ConsumerKey>> {
        let is_same = |key: &ConsumerKey| key.resource() == resource && key.identity() == identity;
        if let Some(record) = self.0.iter_mut().find(|record| is_same(&record.key)) {
            record.active += 1;
            return Some(Arc::clone(&record.key));
        }
        let now = Instant::now();
        if self.current(now).len() >= MAX_CONSUMERS_PER_CONNECTION {
            return None;
        }
        let permit = Arc::clone(node_permits).try_acquire_owned().ok()?;
        let key = Arc::new(ConsumerKey::new(resource, identity));
        // Most connections have one consumer, and `push` alone would allocate for four.
        self.0.reserve_exact(1);
        self.0.push(Record {
            key: Arc::clone(&key),
            since: now,
            last_request: now,
            active: 1,
            _permit: permit,
        });
        Some(key)
    }

    fn finish(&mut self, key: &Arc<ConsumerKey>, mode: Mode) {
        let position = self.0.iter().position(|record| Arc::ptr_eq(&record.key, key));
        let Some(position) = position else { return };
        let record = &mut self.0[position];
        record.active -= 1;
        record.last_request = Instant::now();
        if record.active == 0 && mode == Mode::Stream {
            self.0.remove(position);
        }
    }
}

/// Lists a consumer as active until it is dropped.
#[derive(Debug)]
#[must_use = "the consumer is active only until this is dropped"]
pub struct Consumption {
    pub(crate) listing: Listing,
    /// `None` if the consumer is not listed.
    pub(crate) key: Option<Arc<ConsumerKey>>,
    pub(crate) mode: Mode,
}

impl Consumption {
    /// Keeps the consumer active until the body of an endless response is dropped.
    pub fn attach_to(self, response: Response) -> Response {
        response.map(|body| Body::new(ConsumedBody { body, _consumption: self }))
    }
}

impl Drop for Consumption {
    fn drop(&mut self) {
        if let Some(key) = &self.key
            && let Some(mut details) = self.listing.details()
        {
            details.consumers.finish(key, self.mode);
        }
    }
}

struct ConsumedBody {
    body: Body,
    _consumption: Consumption,
}

impl http_body::Body for ConsumedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
