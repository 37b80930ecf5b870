//! Builds the configuration file of a described node: generated settings, overridden by its own.

use std::path::Path;

use anyhow::Context;
use toml::{Table, Value};

use super::description::{SERVICES_TOKEN, TlsFiles};
use super::layout::{PlacedNode, STANDARD_LISTENERS, listener_value};
use super::tokens::Tokens;
use crate::cluster::Service;
use crate::cluster::config::{self, Peer};

/// The parts of a description that apply to every node.
pub(super) struct SharedSettings<'a> {
    pub(super) nodes: &'a [PlacedNode<'a>],
    pub(super) tls: Option<&'a TlsFiles>,
    pub(super) tokens: &'a Tokens,
    pub(super) otlp_endpoint: Option<&'a str>,
    pub(super) trace_detail: Option<&'a str>,
}

pub(super) fn config_text(
    node: &PlacedNode<'_>,
    shared: &SharedSettings<'_>,
) -> anyhow::Result<String> {
    let record = &node.record;
    let peers: Vec<Peer> = shared.nodes.iter().map(peer).collect();
    let mut settings: Table = config::membership(&peer(node), &peers).parse()?;
    set(&mut settings, "node", record.name());
    set(&mut settings, "data_dir", path_text(&record.files.data_dir()));
    for (listener, address) in &record.addresses {
        let address = listener_value(node.group, listener, address);
        // These settings hold one address, and all others a list.
        if STANDARD_LISTENERS.contains(&listener.as_str()) || listener == "admin_listen" {
            set(&mut settings, listener, address.as_str());
        } else {
            set(&mut settings, listener, vec![address.as_str()]);
        }
    }

    let coordinators = config::coordinator_urls(&peers);
    let uses_coordinator = record.service != Service::Coordinator && !coordinators.is_empty();
    if uses_coordinator {
        set(&mut settings, "coordinator.endpoints", coordinators);
    }
    if !shared.tokens.secrets().is_empty() {
        set(&mut settings, "auth.tokens_file", path_text(&shared.tokens.hashes_file()));
        let own_token = path_text(&shared.tokens.secret_file(SERVICES_TOKEN));
        if uses_coordinator {
            set(&mut settings, "coordinator.token_file", own_token.as_str());
        }
        if record.service == Service::Gateway {
            set(&mut settings, "service_token_file", own_token);
        }
    }
    if let Some(tls) = shared.tls {
        set(&mut settings, "tls.certificate_file", tls.certificate_file.as_str());
        set(&mut settings, "tls.key_file", tls.key_file.as_str());
        if uses_coordinator {
            set(&mut settings, "coordinator.ca_file", tls.ca_file.as_str());
        }
        if record.service == Service::Gateway {
            set(&mut settings, "pool.ca_file", tls.ca_file.as_str());
        }
    }
    if let Some(endpoint) = shared.otlp_endpoint {
        set(&mut settings, "telemetry.otlp_endpoint", endpoint);
    }
    if let Some(detail) = shared.trace_detail {
        set(&mut settings, "telemetry.detail", detail);
    }

    merge(&mut settings, node.group.settings.clone());
    let text = toml::to_string(&settings)
        .with_context(|| format!("cannot write the settings of {} as TOML", record.name()))?;
    Ok(config::header(record.name(), record.service) + &text)
}

fn peer(node: &PlacedNode<'_>) -> Peer {
    let has_peer_tls = node.group.settings.get("peer_tls").and_then(|tls| tls.get("key_file"));
    let scheme = if has_peer_tls.is_some() { "https" } else { "http" };
    Peer {
        name: node.record.name().to_owned(),
        service: node.record.service,
        url: node.record.url.clone(),
        peer_url: format!("{scheme}://{}", node.record.addresses["peer_listen"]),
    }
}

fn path_text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

fn set(settings: &mut Table, dotted_key: &str, value: impl Into<Value>) {
    let (key, value) = match dotted_key.split_once('.') {
        None => (dotted_key, value.into()),
        Some((section, rest)) => {
            let mut inner = Table::new();
            set(&mut inner, rest, value);
            (section, Value::Table(inner))
        }
    };
    merge(settings, Table::from_iter([(key.to_owned(), value)]));
}

/// Merges tables key by key, and replaces every other value. `initial_peers` is a list of members
/// in the form of a table, so it is replaced too.
fn merge(settings: &mut Table, overrides: Table) {
    for (key, value) in overrides {
        match (settings.get_mut(&key), value) {
            (Some(Value::Table(section)), Value::Table(inner)) if key != "initial_peers" => {
                merge(section, inner);
            }
            (_, value) => {
                settings.insert(key, value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::description::Description;
    use super::super::free_ports::FreePorts;
    use super::super::layout;
    use super::*;
    use crate::cluster::Cluster;

    /// Returns the settings of each node of a description.
    fn settings(description: &str) -> Vec<Table> {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::new(directory.path(), 0).unwrap();
        let description = Description::parse(description.as_bytes()).unwrap();
        let nodes = layout::place(&cluster, &description, None, &mut FreePorts::default()).unwrap();
        let tokens = Tokens::new(&cluster, &description.tokens).unwrap();
        let tls = description.tls.as_ref();
        let shared = SharedSettings {
            nodes: &nodes,
            tls,
            tokens: &tokens,
            otlp_endpoint: None,
            trace_detail: None,
        };
        nodes.iter().map(|node| config_text(node, &shared).unwrap().parse().unwrap()).collect()
    }

    #[test]
    fn single_node_gets_only_its_name_directory_and_addresses() {
        let nodes = settings("nodes = [{ service = 'broker' }]");
        let keys: Vec<&String> = nodes[0].keys().collect();
        assert_eq!(keys.len(), 4, "{keys:?}");
        for key in ["node", "data_dir", "listen", "peer_listen"] {
            assert!(nodes[0].contains_key(key), "{key}");
        }
    }

    #[test]
    fn nodes_of_one_service_form_one_cluster() {
        let nodes = settings(
            "nodes = [{ service = 'broker', count = 3, listeners = ['kafka.listen'] },
                      { service = 'broker' }]",
        );
        let last_peer = format!("http://{}", nodes[3]["peer_listen"].as_str().unwrap());
        assert_eq!(nodes[0]["cluster"]["initial_peers"]["broker-4"].as_str(), Some(&*last_peer));
        assert_ne!(nodes[0]["kafka"]["listen"][0], nodes[1]["kafka"]["listen"][0]);
        assert!(!nodes[3].contains_key("kafka"));
    }

    #[test]
    fn own_settings_are_merged_but_own_peers_replace_generated_ones() {
        let nodes = settings(
            "[[nodes]]
             service = 'coordinator'
             settings.cluster.election_ms = 5000
             [[nodes]]
             service = 'coordinator'
             settings.cluster.initial_peers.other = 'http://127.0.0.1:1'",
        );
        let peer_count = |node: &Table| node["cluster"]["initial_peers"].as_table().unwrap().len();
        assert_eq!(nodes[0]["cluster"]["election_ms"].as_integer(), Some(5000));
        assert_eq!(peer_count(&nodes[0]), 2);
        assert_eq!(peer_count(&nodes[1]), 1);
    }

    #[test]
    fn metrics_listener_serves_plain_http_only_if_client_certificates_are_required() {
        let nodes = settings(
            "[[nodes]]
             service = 'broker'
             listeners = ['metrics_listen']
             settings.tls.client_ca_file = 'ca.pem'
             [[nodes]]
             service = 'broker'
             listeners = ['metrics_listen']",
        );
        let is_plain =
            |node: &Table| node["metrics_listen"][0].as_str().unwrap().starts_with("http://");
        assert!(is_plain(&nodes[0]));
        assert!(!is_plain(&nodes[1]));
    }

    #[test]
    fn tls_and_tokens_apply_to_calls_between_services() {
        let nodes = settings(
            "nodes = [{ service = 'coordinator' }, { service = 'gateway' }]
             tls = { certificate_file = 'node.pem', key_file = 'node.key', ca_file = 'ca.pem' }
             tokens.app.roles = ['read']",
        );
        let coordinator = &nodes[1]["coordinator"];
        let url = format!("https://{}", nodes[0]["listen"].as_str().unwrap());
        assert_eq!(coordinator["endpoints"][0].as_str(), Some(&*url));
        assert_eq!(coordinator["ca_file"].as_str(), Some("ca.pem"));
        assert!(coordinator["token_file"].as_str().unwrap().ends_with("services.token"));
    }
}
