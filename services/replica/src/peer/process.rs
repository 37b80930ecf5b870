//! Identity of a running process, which distinguishes a member from a second process with its name.

use std::collections::BTreeMap;

use http::HeaderMap;
use serde::{Deserialize, Serialize};

use crate::config::{Member, RedisAddress, RedisAddresses, Settings};
use crate::features::FeatureLevel;

/// Header of a stream request with the sender's [`Process`] as JSON. Older releases omit it.
pub(super) const HEADER: &str = "x-quartet-process";

/// One run of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Process {
    /// Random number chosen at startup.
    pub(crate) instance: u64,
    /// The node's `peer_url` in its own configuration; empty on a follower.
    pub(crate) peer_url: String,
    /// Its URL for clients. Releases before 0.4.0 omit it.
    #[serde(default)]
    pub(crate) url: Option<String>,
    /// The peer messages and formats that its release supports.
    #[serde(default)]
    pub(crate) level: FeatureLevel,
    /// The advertised host and port of its default Redis listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    redis: Option<(String, u16)>,
    /// See [`RedisAddress::is_host_unknown`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    redis_host_unknown: bool,
    /// The advertised addresses of its named Redis listeners. Releases before 0.3.0 ignore them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    redis_listeners: BTreeMap<String, RedisAddress>,
}

impl Process {
    pub(crate) fn new(config: &Settings, own: &Member, redis: &RedisAddresses) -> Self {
        let peer_url =
            if config.replication.follows() { String::new() } else { own.peer_url.clone() };
        let default_listener = redis.default.as_ref();
        Self {
            instance: rand::random(),
            peer_url,
            url: Some(own.url.clone()),
            level: FeatureLevel::CURRENT,
            redis: default_listener.map(|address| (address.host.clone(), address.port)),
            redis_host_unknown: default_listener.is_some_and(|address| address.is_host_unknown),
            redis_listeners: redis.named.clone(),
        }
    }

    /// Returns the advertised addresses of its Redis listeners.
    pub(crate) fn redis_addresses(&self) -> RedisAddresses {
        let is_host_unknown = self.redis_host_unknown;
        let default =
            self.redis.clone().map(|(host, port)| RedisAddress { host, port, is_host_unknown });
        RedisAddresses { default, named: self.redis_listeners.clone() }
    }

    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        serde_json::from_slice(headers.get(HEADER)?.as_bytes()).ok()
    }

    pub(super) fn header_value(&self) -> String {
        serde_json::json!(self).to_string()
    }
}
