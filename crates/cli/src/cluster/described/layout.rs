//! Gives each node of a description its addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::bail;

use super::description::{Description, NamedNode, NodeGroup};
use super::free_ports::FreePorts;
use crate::cluster::Cluster;
use crate::cluster::files::NodeFiles;
use crate::cluster::record::{NodeRecord, Origin};

/// The settings of the listeners that every node has.
pub(super) const STANDARD_LISTENERS: [&str; 2] = ["listen", "peer_listen"];

/// A node with its addresses.
pub(super) struct PlacedNode<'a> {
    pub(super) record: NodeRecord,
    pub(super) group: &'a NodeGroup,
}

pub(super) fn place<'a>(
    cluster: &Cluster,
    description: &'a Description,
    owner: Option<i32>,
    free_ports: &mut FreePorts,
) -> anyhow::Result<Vec<PlacedNode<'a>>> {
    let mut nodes = Vec::new();
    for NamedNode { name, group } in description.named_nodes() {
        let files = NodeFiles::new(&cluster.data, &name);
        let addresses = addresses(&files, group, free_ports)?;
        let has_certificate = setting(group, "tls.certificate_file").is_some();
        let scheme = if has_certificate || description.tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", addresses["listen"]);
        let record = NodeRecord {
            files,
            service: group.service,
            origin: Origin::Description,
            probe_url: probe_url(group, &addresses, scheme).unwrap_or_else(|| url.clone()),
            url,
            addresses,
            owner,
        };
        nodes.push(PlacedNode { record, group });
    }
    Ok(nodes)
}

/// Fails if a node would reject the readiness probe, which has no client certificate.
pub(super) fn check_probes(nodes: &[PlacedNode<'_>]) -> anyhow::Result<()> {
    for PlacedNode { record, group } in nodes {
        if requires_client_certificate(group) && record.probe_url.starts_with("https://") {
            bail!(
                "cannot wait until {} is ready: its `tls.client_ca_file` requires a client \
                 certificate, and the readiness probe has none; add \"metrics_listen\" to the \
                 node's `listeners`, or set it to an http:// address",
                record.name()
            );
        }
    }
    Ok(())
}

fn requires_client_certificate(group: &NodeGroup) -> bool {
    setting(group, "tls.client_ca_file").is_some()
}

/// Returns the value of a listener's setting. If the node requires client certificates, a metrics
/// listener on a free port serves plain HTTP, so that the readiness probe can reach it.
pub(super) fn listener_value(group: &NodeGroup, listener: &str, address: &str) -> String {
    let has_free_port = setting(group, listener).is_none();
    if listener == "metrics_listen" && has_free_port && requires_client_certificate(group) {
        return format!("http://{address}");
    }
    address.to_owned()
}

/// Each listener gets the address in the node's settings, or else the one that it had in an earlier
/// run, or else a free port. The addresses must be stable, because a Raft log stores those of its
/// members.
fn addresses(
    files: &NodeFiles,
    group: &NodeGroup,
    free_ports: &mut FreePorts,
) -> anyhow::Result<BTreeMap<String, String>> {
    let earlier = NodeRecord::load(files.clone())?.map(|record| record.addresses);
    let earlier = earlier.unwrap_or_default();
    let listeners =
        STANDARD_LISTENERS.into_iter().chain(group.listeners.iter().map(String::as_str));
    let mut addresses = BTreeMap::new();
    for listener in listeners {
        let is_on_host = |address: &&String| {
            address.parse::<SocketAddr>().is_ok_and(|address| address.ip() == group.host)
        };
        let address = if let Some(configured) = setting(group, listener) {
            configured.to_owned()
        } else if let Some(address) = earlier.get(listener).filter(is_on_host) {
            address.clone()
        } else {
            free_ports.take(group.host)?.to_string()
        };
        addresses.insert(listener.to_owned(), address);
    }
    Ok(addresses)
}

/// Returns the URL of a separate listener for health probes, if the node has one. The client
/// listener may then not serve `/readyz`, or may require a client certificate.
fn probe_url(
    group: &NodeGroup,
    addresses: &BTreeMap<String, String>,
    scheme: &str,
) -> Option<String> {
    let address = ["metrics_listen", "admin_listen"].into_iter().find_map(|listener| {
        let generated = addresses.get(listener).map(String::as_str);
        let address = generated.or_else(|| setting(group, listener))?;
        Some(listener_value(group, listener, address))
    })?;
    if address.contains("://") { Some(address) } else { Some(format!("{scheme}://{address}")) }
}

/// Returns a non-empty string from the group's settings, or the first one of a list.
fn setting<'a>(group: &'a NodeGroup, dotted_key: &str) -> Option<&'a str> {
    let mut keys = dotted_key.split('.');
    let mut value = group.settings.get(keys.next()?)?;
    for key in keys {
        value = value.get(key)?;
    }
    let first = value.get(0).unwrap_or(value);
    first.as_str().filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(fields: &str) -> anyhow::Result<()> {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::new(directory.path(), 0).unwrap();
        let text = format!("[[nodes]]\nservice = 'broker'\n{fields}");
        let description = Description::parse(text.as_bytes()).unwrap();
        check_probes(&place(&cluster, &description, None, &mut FreePorts::default()).unwrap())
    }

    #[test]
    fn node_that_requires_client_certificate_needs_listener_for_probes() {
        let tls = "settings.tls = { certificate_file = 'node.pem', client_ca_file = 'ca.pem' }";
        for listener in ["", "settings.metrics_listen = ['127.0.0.1:9100']"] {
            let error = check(&format!("{tls}\n{listener}")).unwrap_err().to_string();
            assert!(error.contains("broker-1") && error.contains("metrics_listen"), "{error}");
        }
        check(&format!("{tls}\nlisteners = ['metrics_listen']")).unwrap();
        check(&format!("{tls}\nsettings.metrics_listen = ['http://127.0.0.1:9100']")).unwrap();
        check("settings.tls.certificate_file = 'node.pem'").unwrap();
    }
}
