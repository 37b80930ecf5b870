//! The `INFO` with which the server greets a client, and later tells it about the cluster.

use std::net::IpAddr;

use serde::Serialize;

/// The release of nats-server whose core protocol this crate implements. Clients compare it with the
/// releases that introduced their features.
const COMPATIBLE_VERSION: &str = "2.10.0";

/// The protocol version with which the server may send `INFO` at any time.
const PROTOCOL: u8 = 1;

/// The description of a server, for one client. It never announces JetStream.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Info {
    /// Identifies this run of the server.
    pub server_id: String,
    /// The name of the node.
    pub server_name: String,
    /// The release of the server itself.
    pub quartet_version: &'static str,
    /// The host at which clients reach the server.
    pub host: String,
    /// The port at which clients reach the server.
    pub port: u16,
    /// Maximum size of a message's headers and payload.
    pub max_payload: usize,
    /// The client must send a token.
    #[serde(skip_serializing_if = "is_false")]
    pub auth_required: bool,
    /// The client must start TLS after this `INFO`, unless it has already.
    #[serde(skip_serializing_if = "is_false")]
    pub tls_required: bool,
    /// The client must present a certificate.
    #[serde(skip_serializing_if = "is_false")]
    pub tls_verify: bool,
    /// The number of the client's connection.
    pub client_id: u64,
    /// The client's address, as the server sees it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_ip: Option<IpAddr>,
    /// The `host:port` of each server of the cluster that accepts clients.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub connect_urls: Vec<String>,
    /// The server is in lame-duck mode: it will close the connection soon.
    #[serde(rename = "ldm", skip_serializing_if = "is_false")]
    pub is_lame_duck: bool,
}

#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    info: &'a Info,
    version: &'static str,
    proto: u8,
    /// The version of Go that has built the server. Some clients require the field.
    go: &'static str,
    headers: bool,
}

impl Info {
    /// Returns the `INFO` line.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let document = Document {
            info: self,
            version: COMPATIBLE_VERSION,
            proto: PROTOCOL,
            go: "",
            headers: true,
        };
        let json = serde_json::to_string(&document).expect("the document has only string keys");
        format!("INFO {json}\r\n").into_bytes()
    }
}

const fn is_false(value: &bool) -> bool {
    !*value
}
