//! Routes about one node, which the coordinator, the broker and the replica share.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET`: checks whether the node that receives the request can stop without causing an outage.
pub const SAFE_TO_STOP: &str = "/v1/node/safe-to-stop";

/// The result of a safe-to-stop check. The problem of a negative result has the same fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SafeToStopResponse {
    /// The name of the node that was checked.
    pub node: String,
    /// True if every group of the node keeps a working majority without it.
    pub safe: bool,
    /// The groups that need the node, each with the cause. A long list is shortened.
    pub reasons: Vec<String>,
}

impl SafeToStopResponse {
    /// Creates the result for `node`, which is safe to stop if there are no `reasons`.
    #[must_use]
    pub fn new(node: String, reasons: Vec<String>) -> Self {
        Self { node, safe: reasons.is_empty(), reasons }
    }
}
