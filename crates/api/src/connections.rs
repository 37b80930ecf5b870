//! The client connections of one node, and the consumers on them. Every service has these routes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::coordinator::Text;

/// Lists the open client connections of the node that receives the request.
pub const CONNECTIONS: &str = "/v1/node/connections";
/// Lists the clients that consume through the node that receives the request.
pub const CONSUMERS: &str = "/v1/node/consumers";

/// A topic, queue, key or other resource that a client consumes or watches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ConsumedResource {
    /// `topic`, `topic-pattern`, `subscription`, `consumer-group`, `queue`, `stream`, `key`,
    /// `key-prefix`, `key-range`, `service`, `election`, `session`, `node`, `catalog`, `channel`,
    /// `pattern` or `live-subject`. Later releases may add values.
    pub kind: String,
    /// The first 256 bytes of the name. For a subscription, it is the name of the topic, and for a
    /// key range, the first key.
    pub name: Text,
    /// The name of the subscription, if `kind` is `subscription`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscription: Option<String>,
}

impl ConsumedResource {
    /// Creates a resource from its fields.
    #[must_use]
    pub fn new(kind: &str, name: &[u8], subscription: Option<&str>) -> Self {
        let subscription = subscription.map(str::to_owned);
        Self { kind: kind.to_owned(), name: Text::from_bytes(name), subscription }
    }
}

impl Default for ConsumedResource {
    fn default() -> Self {
        Self::new("", b"", None)
    }
}

/// An open connection of a client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ClientConnection {
    /// The number of the connection since the node started.
    pub id: u64,
    /// The protocol, such as `http`, `kafka` or `redis`. On an HTTP port, the first request decides.
    pub protocol: String,
    /// The setting of the listener, such as `listen` or `kafka.listen`.
    pub listener: String,
    /// The client's IP address and port.
    pub address: String,
    /// True if the client is a proxy, such as a gateway. It then has no `name` and no `user`.
    #[serde(default)]
    pub proxy: bool,
    /// The name that the client has sent: Kafka's `client.id`, Redis's `CLIENT SETNAME`, or the
    /// first `User-Agent`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The name of the client's token or user, or the common name of its certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Time since the connection was accepted, in seconds.
    pub age_seconds: f64,
    /// The number of consumers on the connection.
    pub consumers: u64,
    /// The resources of the first 5 consumers.
    pub consumes: Vec<ConsumedResource>,
}

/// One page of a node's connections.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ConnectionList {
    /// The connections, oldest first.
    pub connections: Vec<ClientConnection>,
    /// The number of connections on all pages, by protocol. It ignores the filter `protocol`.
    pub protocols: BTreeMap<String, u64>,
    /// Present if more connections follow. Pass it as the query parameter `cursor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The clients with the same address, name and user that consume one resource.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ClientConsumer {
    /// The resource that they consume.
    pub resource: ConsumedResource,
    /// The protocol, such as `http`, `sse`, `sqs` or `kafka`.
    pub protocol: String,
    /// The client's IP address. Behind a proxy, it comes from `X-Forwarded-For` and is not verified.
    pub address: String,
    /// The IP address of that proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// Kafka's `client.id`, or the `User-Agent`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The name of the client's token or user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The number of connections that they use.
    pub connections: u64,
    /// Time since their first request on one of these connections, in seconds.
    pub age_seconds: f64,
    /// Time since their last request, in seconds. It is 0 during a long poll or a stream.
    pub idle_seconds: f64,
}

/// One page of a node's consumers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ConsumerList {
    /// The consumers, ordered by the name of their resource.
    pub consumers: Vec<ClientConsumer>,
    /// The number of consumers on all pages, by protocol. It ignores the filter `protocol`.
    pub protocols: BTreeMap<String, u64>,
    /// Present if more consumers follow. Pass it as the query parameter `cursor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}
