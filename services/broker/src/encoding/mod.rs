//! The representations of a message outside the log: as it arrives, as JSON and as a CloudEvent.

pub(crate) mod cloudevents;
pub(crate) mod inline_json;
pub(crate) mod kafka;
pub(crate) mod message;
pub(crate) mod outgoing;
pub(crate) mod timestamp;
