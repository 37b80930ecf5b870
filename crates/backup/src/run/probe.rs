//! Identifies the cluster at an address, and the machine from which it is reached.
//!
//! **Invariant:** a probe has no token, because its address can come from an archive.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use client::Url;
use client::etcd::ClusterIdentity;
use client::http::Method;
use xxhash_rust::xxh3::xxh3_64;

use super::source::NodeStatus;
use crate::credentials::ClientFactory;
use crate::format::layout;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Identifies this machine and network namespace. Without `/proc`, it identifies only this process.
pub(super) static MACHINE: LazyLock<String> =
    LazyLock::new(|| machine_id().unwrap_or_else(|_unsupported| layout::random_id()));

fn machine_id() -> std::io::Result<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let namespace = fs::read_link("/proc/self/ns/net")?;
    // A new container can get the number of a deleted namespace.
    let host = fs::read_to_string("/proc/sys/kernel/hostname")?;
    let hash = xxh3_64(format!("{boot}{host}{}", namespace.display()).as_bytes());
    Ok(format!("{hash:016x}"))
}

/// Formats an endpoint for an archive, without the password or the query that it may have.
pub(super) fn address(url: &Url) -> String {
    url.origin().ascii_serialization() + url.path().trim_end_matches('/')
}

/// Returns the state of the node at `endpoint`, or `None` if no node names its cluster there.
pub(super) async fn node(
    clients: &ClientFactory,
    service: &str,
    endpoint: &str,
) -> Option<NodeStatus> {
    // The second address is that of the service behind a gateway.
    for url in [endpoint.to_owned(), format!("{endpoint}/{service}")] {
        let client = clients.anonymous_client(url.parse().ok()?).ok()?;
        let reply = client.call(Method::GET, "/livez").timeout(TIMEOUT).send().await.ok()?;
        let Some(header) = reply.header(ClusterIdentity::HEADER) else { continue };
        let identity: ClusterIdentity = erased::from_json(header.as_bytes()).ok()?;
        let cluster_id = identity.id()?.to_owned();
        let is_ready = client.call(Method::GET, "/readyz").timeout(TIMEOUT).send().await.is_ok();
        return Some(NodeStatus { endpoint: endpoint.to_owned(), cluster_id, is_ready });
    }
    None
}
