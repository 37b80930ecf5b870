//! x

pub(crate) mod cloudevents;
pub(crate) mod inline_json;
pub(crate) mod message;
pub(crate) mod outgoing;
pub(crate) mod timestamp;
