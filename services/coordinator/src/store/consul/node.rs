//! The nodes of the catalog.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::check::Check;
use crate::store::ids::Revision;

/// The stored name of the agent's node, so that its configured name can change. Other nodes are
/// stored under their names in lowercase.
pub(crate) const AGENT: &str = "";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeDefinition {
    /// The name as it was registered.
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) address: String,
    pub(crate) tagged_addresses: BTreeMap<String, String>,
    pub(crate) meta: BTreeMap<String, String>,
}

/// A node with the checks that belong to none of its services.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Node {
    pub(crate) definition: NodeDefinition,
    pub(crate) checks: Vec<Check>,
    pub(crate) create_index: Revision,
    /// The revision at which the definition last changed.
    pub(crate) modify_index: Revision,
    /// A call to the agent API created the node, and it is removed once it is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_host: bool,
}

impl Node {
    pub(super) fn critical_check(&self) -> Option<&Check> {
        self.checks.iter().find(|check| check.is_critical())
    }
}
