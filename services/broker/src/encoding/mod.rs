//! Encoding.

pub(crate) mod cloudevents;
pub(crate) mod inline_json;
pub(crate) mod message;
