//! Identity of a running process, which distinguishes a member from a second process with its name.

use http::HeaderMap;
use serde::{Deserialize, Serialize};

use crate::config::Settings;

/// Header of a stream request with the sender's [`Process`] as JSON. Older releases omit it.
pub(super) const HEADER: &str = "x-quartet-process";

/// One run of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Process {
    /// Random number chosen at startup.
    pub(crate) instance: u64,
    /// The node's `peer_url` in its own configuration; empty if it is not a member.
    pub(crate) peer_url: String,
    /// The advertised host and port of its Redis listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) redis: Option<(String, u16)>,
}

impl Process {
    pub(crate) fn new(config: &Settings, redis: Option<(String, u16)>) -> Self {
        let own = config.replication.members.iter().find(|it| it.name == config.base.node);
        let peer_url = own.map(|member| member.peer_url.clone()).unwrap_or_default();
        Self { instance: rand::random(), peer_url, redis }
    }

    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        serde_json::from_slice(headers.get(HEADER)?.as_bytes()).ok()
    }

    pub(super) fn header_value(&self) -> String {
        serde_json::json!(self).to_string()
    }
}
