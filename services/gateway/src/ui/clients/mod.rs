//! The pages of the connections and the consumers of all nodes.

pub(super) mod connections;
pub(super) mod consumers;
pub(super) mod counts;
mod nodes;
mod webhooks;

use std::collections::BTreeMap;

use api::connections::ConsumedResource;
use maud::{Html, html};
use serde::Deserialize;

use self::nodes::{ClusterPage, Node};
use super::notation::{self, link};
use super::{format, paths};

/// The filters and the position of a page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ClientQuery {
    protocol: String,
    search: String,
    /// A service, or the [ID](Node::id) of one node.
    node: String,
    /// The ID of the node at which the page starts.
    from: String,
    /// The position in the list of that node.
    cursor: String,
}

impl ClientQuery {
    /// Returns the first page of `protocol` with the other filters.
    fn first_page(&self, path: &str, protocol: &str) -> String {
        link(path, &[("protocol", protocol), ("search", &self.search), ("node", &self.node)])
    }

    /// The search as a node takes it. The user may have copied a name from the page.
    fn search_text(&self) -> String {
        String::from_utf8_lossy(&notation::unescaped(self.search.trim().as_bytes())).into_owned()
    }

    fn selects(&self, node: &Node) -> bool {
        self.node.is_empty() || self.node == node.service || self.node == node.id()
    }

    fn form(&self, nodes: &[Node]) -> Html {
        html! {
            form.row method="get" {
                input type="hidden" name="protocol" value=(self.protocol);
                label { "Address, name, user or resource" input name="search" value=(self.search) size="28" autocomplete="off"; }
                label {
                    "Node"
                    select name="node" {
                        option value="" { "All nodes" }
                        @for service_nodes in nodes.chunk_by(|a, b| a.service == b.service) {
                            @let service = service_nodes[0].service;
                            optgroup label=(service) {
                                option value=(service) selected[self.node == service] { "Every " (service) }
                                @for node in service_nodes { option value=(node.id()) selected[self.node == node.id()] { (node.name) } }
                            }
                        }
                    }
                }
                button { "Filter" }
            }
        }
    }

    /// Renders a link for each protocol, with its number of rows.
    fn protocol_tabs(&self, path: &str, counts: &BTreeMap<String, u64>) -> Html {
        let tab = |protocol: &str, label: &str, count: u64| {
            html! {
                a href=(self.first_page(path, protocol)) aria-current=[(self.protocol == protocol).then_some("true")] {
                    (label) " " span.quiet { (format::count(count)) }
                }
            }
        };
        html! {
            nav.tabs aria-label="Protocols" {
                (tab("", "All", counts.values().sum()))
                @for (protocol, count) in counts { (tab(protocol, protocol_name(protocol), *count)) }
            }
        }
    }

    fn page_links<Row>(&self, path: &str, page: &ClusterPage<Row>) -> Html {
        let first = self.first_page(path, &self.protocol);
        html! {
            nav.pager aria-label="Pagination" {
                @if !self.from.is_empty() { a href=(first) { "First page" } }
                @if let Some(next) = &page.next { a href=(link(&first, &[("from", &next.node), ("cursor", &next.cursor)])) { "Next page" } }
            }
        }
    }
}

/// Returns the usual spelling of a protocol. That of a later release appears as the node reports it.
fn protocol_name(protocol: &str) -> &str {
    match protocol {
        "http" => "HTTP",
        "sse" => "SSE",
        "sqs" => "SQS",
        "dns" => "DNS",
        "amqp" => "AMQP",
        "nats" => "NATS",
        "kafka" => "Kafka",
        "redis" => "Redis",
        "consul" => "Consul",
        "durable-streams" => "Durable Streams",
        "webhook" => "Webhook",
        other => other,
    }
}

/// Renders the kind and the name of a resource, with a link if it has a page.
fn resource(resource: &ConsumedResource) -> Html {
    let name = resource.name.decode().unwrap_or_default();
    let text = String::from_utf8_lossy(&name);
    let subscription = resource.subscription.as_deref();
    let page = match (resource.kind.as_str(), subscription) {
        (_, Some(subscription)) => Some(paths::subscription(&text, subscription)),
        ("topic", _) => Some(paths::topic(&text)),
        ("queue", _) => Some(paths::queue(&text)),
        ("consumer-group", _) => Some(paths::kafka_group(&name)),
        _ => None,
    };
    let label = html! { (notation::name(&name)) @if let Some(subscription) = subscription { "/" (subscription) } };
    html! {
        @if resource.kind == "key-prefix" && name.is_empty() { "all keys" } @else {
            span.quiet { (resource.kind.replace('-', " ")) } " "
            @if let Some(page) = page { a href=(page) { (label) } } @else { (label) }
        }
    }
}
