//! The targets for which the gateway itself responds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A fixed response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RespondSpec {
    /// Status code: 200 to 599. Default: 200.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// Response headers. At most 16. The default `Content-Type` of a body is `text/plain; charset=utf-8`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// Response body of at most 64 KiB. Default: empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub body: String,
}

/// Static files. The request's path, after `strip_prefix` or a rewrite, names a file below `root`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FilesSpec {
    /// Directory on the gateway's host. For a stored route, it must be within the `file_roots` of the
    /// gateway's routes file.
    pub root: String,
    /// File to serve for a directory. Default: `index.html`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<String>,
    /// File below `root` to serve if the requested one does not exist. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fallback: Option<String>,
}
