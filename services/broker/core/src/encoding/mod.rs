//! The representations of a message outside the log: as it arrives, as JSON and as a CloudEvent.

pub mod amqp;
pub mod arguments;
pub mod cloudevents;
pub(crate) mod generated_name;
pub mod inline_json;
pub mod kafka;
pub mod message;
pub mod name;
pub mod outgoing;
pub(crate) mod packed;
pub mod timestamp;
