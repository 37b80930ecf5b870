//! What a node knows about addresses beyond the member list. The manifest stores it as JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Addresses {
    /// The peer URL that each member last had in its own configuration. This node may list another one,
    /// such as that of a tunnel.
    pub(crate) announced: BTreeMap<String, String>,
    /// The members that are not at their listed addresses.
    pub(crate) moves: BTreeMap<String, Move>,
}

/// The addresses at which a member has been found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Move {
    /// The listed peer URL. The move applies until the list has another one.
    pub(super) from: String,
    pub(crate) url: String,
    pub(crate) peer_url: String,
}
