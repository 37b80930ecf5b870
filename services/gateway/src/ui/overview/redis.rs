//! The state of the replica nodes that concerns Redis clients: Pub/Sub, and the progress of an upgrade.

use std::collections::BTreeSet;

use diagnosis::{Fetcher, Nodes};
use erased::{SortErased as _, join_all};
use maud::{Html, html};
use serde::Deserialize;

use crate::ui::format::{self, Tone};

/// The fields of `GET /v1/replication` that the released status lacks.
#[derive(Deserialize)]
struct NodeState {
    node: String,
    /// The nodes whose release cannot store large collections.
    #[serde(default)]
    outdated_nodes: Vec<String>,
    /// The oldest release that opens the node's data, if not every release does.
    min_release: Option<String>,
    /// Absent without a Redis listener.
    pubsub: Option<PubSub>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PubSub {
    connected: bool,
    subscribers: u64,
    channels: u64,
    patterns: u64,
    shard_channels: u64,
    published_messages: u64,
    delivered_messages: u64,
    slow_subscriber_disconnects: u64,
    keyspace_events: String,
}

/// The states of the nodes that have responded, by name.
pub(super) struct RedisState(Vec<NodeState>);

impl RedisState {
    pub(super) async fn fetch(fetcher: &Fetcher, nodes: &Nodes) -> Self {
        let mut requests = Vec::new();
        for node in nodes.served().filter(|node| node.replica().is_some()) {
            requests.push(Box::pin(fetcher.json(&node.target.url, api::replica::REPLICATION)));
        }
        let mut states: Vec<NodeState> = join_all(requests).await.into_iter().flatten().collect();
        states.sort_erased_by(|left, right| format::natural_order(&left.node, &right.node));
        Self(states)
    }

    pub(super) fn render(&self) -> Html {
        html! { (self.upgrade()) (self.pubsub()) }
    }

    fn upgrade(&self) -> Html {
        let mut outdated = BTreeSet::new();
        for name in self.0.iter().flat_map(|state| &state.outdated_nodes) {
            outdated.insert(name.as_str());
        }
        let min_release = self.0.iter().filter_map(|state| state.min_release.as_ref()).max();
        html! {
            @if !outdated.is_empty() {
                p.problem {
                    "Redis collections are limited to 1 MiB, and streams cannot be created, until these nodes run the current release: "
                    (Vec::from_iter(outdated).join(", ")) "."
                }
            }
            @if let Some(release) = min_release {
                p.quiet { "The store has held large Redis collections, streams or writes, so it needs release " (release) " or later." }
            }
        }
    }

    fn pubsub(&self) -> Html {
        if self.0.iter().all(|state| state.pubsub.as_ref().is_none_or(PubSub::is_unused)) {
            return html! {};
        }
        html! {
            h3 { "Pub/Sub" }
            table {
                thead { tr {
                    th { "Node" } th { "State" } th.number { "Subscribers" } th.number { "Channels" }
                    th.number { "Patterns" } th.number { "Shard channels" } th.number { "Published" }
                    th.number { "Delivered" } th.number title="Subscribers that were disconnected because they read too slowly" { "Too slow" }
                    th title="notify-keyspace-events" { "Events" }
                } }
                tbody {
                    @for state in &self.0 {
                        @if let Some(pubsub) = &state.pubsub { (pubsub.row(&state.node)) }
                    }
                }
            }
        }
    }
}

impl PubSub {
    /// Returns true if the node has nothing to report: no fault, no subscribers and no messages.
    const fn is_unused(&self) -> bool {
        self.connected
            && self.subscribers == 0
            && self.published_messages == 0
            && self.delivered_messages == 0
    }

    fn row(&self, node: &str) -> Html {
        let counts = [
            self.subscribers,
            self.channels,
            self.patterns,
            self.shard_channels,
            self.published_messages,
            self.delivered_messages,
            self.slow_subscriber_disconnects,
        ];
        html! {
            tr data-testid="pubsub" {
                td { (node) }
                td {
                    @if self.connected { (format::badge(Tone::Good, "connected")) }
                    @else { (format::badge(Tone::Bad, "disconnected")) }
                }
                @for count in counts { td.number { (format::count(count)) } }
                td { @if self.keyspace_events.is_empty() { "off" } @else { code { (self.keyspace_events) } } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn render(states: Value) -> String {
        RedisState(serde_json::from_value(states).unwrap()).render().into_string()
    }

    #[test]
    fn nodes_of_earlier_release_add_nothing() {
        assert_eq!(render(json!([{ "node": "r1" }])), "");
    }

    #[test]
    fn unused_pubsub_adds_nothing() {
        assert_eq!(render(json!([{ "node": "r1", "pubsub": { "connected": true } }])), "");
    }

    #[test]
    fn outdated_node_is_named_once_and_as_text() {
        let pubsub = json!({ "connected": false, "subscribers": 1200, "keyspace_events": "Ex" });
        let html = render(json!([
            { "node": "r1", "outdated_nodes": ["<r3>"], "pubsub": pubsub },
            { "node": "r2", "outdated_nodes": ["<r3>"] },
        ]));
        for text in ["release: &lt;r3&gt;.", ">disconnected<", &format::count(1200), "<code>Ex<"] {
            assert!(html.contains(text), "{text} in {html}");
        }
        assert!(!html.contains("r2"), "{html}");
    }
}
