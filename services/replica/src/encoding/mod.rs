//! TODO

pub(crate) mod ndjson;
