//! Distinguishes a Quartet node that cannot serve at all from one that rejects a single request.

use api::headers::NODE;
use http::HeaderMap;

/// Header on the 503 responses of a node that is still starting. Its value is `starting`. It
/// describes one hop, so a gateway removes it from the responses that it forwards.
pub const NODE_STATE: &str = "x-quartet-node-state";

/// Returns true if a response was sent by a Quartet node that has finished starting.
///
/// A 502, 503 or 504 from such a node concerns one resource or request, such as a partition without
/// a leader or a body that exceeds the memory budget. The node still serves other requests.
#[must_use]
pub fn is_from_running_node(headers: &HeaderMap) -> bool {
    headers.contains_key(NODE) && !headers.contains_key(NODE_STATE)
}
