//! Extractors like axum's, except that they reject with a [`Problem`](crate::problem::Problem).
//!
//! A handler that uses them responds to all malformed input with `application/problem+json`.

mod body;
mod decode;
mod error_path;
mod json;
mod merge_patch;
mod params;
mod replacement;
mod toml_document;

pub use crate::text_file::strip_bom;
pub use body::{Body, HeadersAndBody, unreadable};
pub use decode::decode_json;
pub use json::{Json, JsonBytes, OneOrMany};
pub use merge_patch::MergePatch;
pub use params::{Path, Query};
pub use replacement::Replacement;
pub use toml_document::{TomlError, decode_toml};

pub(crate) use body::{BodyError, MaxBody, read, read_body, too_large};
pub(crate) use decode::readable;
pub(crate) use toml_document::toml_to_json;

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::Whole;
