//! One node of each service that some protocols need, with their listeners and a collector.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use testkit::free_address;

use super::protocols::Protocol;
use crate::node::Node;
use crate::otlp_sink::{ExportedSpan, Sink};

pub(super) struct Services {
    nodes: BTreeMap<&'static str, Node>,
    /// The address of each protocol that has a listener of its own, by the key of its setting.
    addresses: BTreeMap<&'static str, SocketAddr>,
    sink: Sink,
}

/// The listener of one protocol, and its node.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) node: &'a Node,
    pub(super) address: SocketAddr,
}

impl Services {
    /// Every node also gets `common_settings`, whose lines have the form `table.key = value`.
    pub(super) async fn start(protocols: &[Protocol], common_settings: &str) -> Self {
        let sink = Sink::start().await;
        let mut addresses = BTreeMap::new();
        let mut settings: BTreeMap<&'static str, Vec<String>> = BTreeMap::new();
        for protocol in protocols {
            let lines = settings.entry(protocol.service).or_default();
            lines.push(protocol.settings.to_owned());
            if protocol.listener != "listen" {
                let address = free_address();
                lines.push(format!("{} = ['{address}']", protocol.listener));
                addresses.insert(protocol.listener, address);
            }
        }
        let mut nodes = BTreeMap::new();
        for (service, mut lines) in settings {
            lines.push(format!("telemetry.otlp_endpoint = {:?}", sink.endpoint()));
            lines.push(common_settings.to_owned());
            nodes.insert(service, Node::start_with(service, &lines.join("\n")).await);
        }
        Self { nodes, addresses, sink }
    }

    pub(super) fn target(&self, protocol: &Protocol) -> Target<'_> {
        let node = &self.nodes[protocol.service];
        let client_listener = SocketAddr::from((Ipv4Addr::LOCALHOST, node.port()));
        let address = self.addresses.get(protocol.listener).copied().unwrap_or(client_listener);
        Target { node, address }
    }

    /// Stops the nodes, which flushes their spans, and returns all spans.
    pub(super) async fn stop(mut self) -> Vec<ExportedSpan> {
        for node in self.nodes.values_mut() {
            node.terminate().await;
        }
        self.sink.spans()
    }
}
