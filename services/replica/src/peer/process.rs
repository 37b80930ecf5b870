//! Identity of a running process, which distinguishes a member from a second process with its name.

use http::HeaderMap;
use serde::{Deserialize, Serialize};

use crate::config::{RedisAddress, Settings};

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
    redis: Option<(String, u16)>,
    /// See [`RedisAddress::is_host_unknown`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    redis_host_unknown: bool,
}

impl Process {
    pub(crate) fn new(config: &Settings, redis: Option<&RedisAddress>) -> Self {
        let own = config.replication.members.iter().find(|member| member.name == config.base.node);
        let peer_url = own.map(|member| member.peer_url.clone()).unwrap_or_default();
        Self {
            instance: rand::random(),
            peer_url,
            redis: redis.map(|address| (address.host.clone(), address.port)),
            redis_host_unknown: redis.is_some_and(|address| address.is_host_unknown),
        }
    }

    /// Returns the advertised address of its Redis listener, if it has one.
    pub(crate) fn redis_address(&self) -> Option<RedisAddress> {
        let (host, port) = self.redis.clone()?;
        Some(RedisAddress { host, port, is_host_unknown: self.redis_host_unknown })
    }

    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        serde_json::from_slice(headers.get(HEADER)?.as_bytes()).ok()
    }

    pub(super) fn header_value(&self) -> String {
        serde_json::json!(self).to_string()
    }
}
