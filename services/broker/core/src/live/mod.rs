//! Live subjects: publish-subscribe and request-reply without the disk.
//!
//! A protocol creates a [`Client`] for each connection or request. The client subscribes with a
//! [`Sink`], and publishes through a [`Publisher`]. A publish is a function call that copies the
//! message into the sink of each local subscriber and into the link of each interested broker. The
//! publisher wakes them once per batch. `docs/design/live-subjects.md` explains the design.
//!
//! **Invariant:** a message is delivered at most once, and in the order of its publisher.
//! **Invariant:** the links receive the changes of interest in the order in which they were applied,
//! and before any message that the subscriber publishes afterwards.
//! **Invariant:** the hub holds no lock while it calls a sink.

mod backpressure;
mod batch;
pub mod capture;
mod client;
mod error;
pub mod headers;
mod hub;
pub(crate) mod link;
mod listing;
mod message;
mod metrics;
mod peer;
mod permissions;
mod publisher;
mod queue_sink;
mod reply_grants;
mod request;
mod routes;
mod sink;
mod spans;
mod subscription;
mod table;
#[cfg(test)]
mod tests;

pub use self::backpressure::Pause;
pub use self::client::Client;
pub use self::error::{PublishError, RequestError, SlowSubscriber, SubscribeError};
pub use self::hub::Hub;
pub use self::link::{Links, PeerStatus};
pub use self::listing::{ListEntry, Listing};
pub use self::message::{Message, OwnedMessage};
pub(crate) use self::peer::Peer;
pub use self::publisher::Publisher;
pub use self::queue_sink::QueueSubscription;
pub use self::sink::{Delivery, HIGH_WATER_BYTES, Sink};
pub(crate) use self::sink::{Interest, Link};
pub use self::subscription::Subscription;
pub use crate::config::LiveSettings;
pub use spans::name_span;
