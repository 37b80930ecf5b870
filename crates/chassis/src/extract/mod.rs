//! Extractors like axum's, except that they reject with a [`Problem`].
//!
//! A handler that uses them answers `application/problem+json` for every malformed input without
//! a line of its own.

mod body;
mod decode;
mod json;
mod merge_patch;
mod params;

pub use body::{Body, Whole, unreadable};
pub use decode::{decode_json, strip_bom};
pub use json::{Json, JsonBytes, OneOrMany};
pub use merge_patch::MergePatch;
pub use params::{Path, Query};

pub(crate) use body::{read, read_body, too_large};
pub(crate) use decode::readable;
