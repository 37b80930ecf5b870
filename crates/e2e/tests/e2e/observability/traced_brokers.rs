//! Brokers with the listeners of all protocols and a collector, and the trees of their messaging spans.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use reqwest::Method;
use serde_json::Value;
use testkit::{eventually, free_address};

use super::has_failed;
use super::services::Target;
use crate::node::{self, Node};
use crate::otlp_sink::{ExportedSpan, Sink, hex};

pub(super) struct TracedBrokers {
    pub(super) nodes: Vec<Node>,
    /// The address of each protocol on each node.
    addresses: BTreeMap<(&'static str, usize), SocketAddr>,
    sink: Sink,
}

impl TracedBrokers {
    /// Starts one broker. The lines of `settings` have the form `table.key = value`.
    pub(super) async fn single(settings: &str) -> Self {
        Self::start(vec![Node::prepared("broker", "")], settings).await
    }

    pub(super) async fn trio(settings: &str) -> Self {
        Self::start(node::prepared_trio("broker", node::LONG_ELECTION_TIMEOUT, "").into(), settings)
            .await
    }

    async fn start(mut nodes: Vec<Node>, settings: &str) -> Self {
        let sink = Sink::start().await;
        let mut addresses = BTreeMap::new();
        for (number, node) in nodes.iter_mut().enumerate() {
            let mut lines = vec![
                format!("telemetry.otlp_endpoint = {:?}", sink.endpoint()),
                "broker.webhooks.allow_private = true".to_owned(),
                settings.to_owned(),
            ];
            for protocol in ["amqp", "kafka", "nats"] {
                let address = free_address();
                lines.push(format!("{protocol}.listen = ['{address}']"));
                addresses.insert((protocol, number), address);
            }
            lines.push(node.settings().to_owned());
            node.set_settings(lines.join("\n"));
            node.spawn();
        }
        for node in &mut nodes {
            node.ready().await;
        }
        Self { nodes, addresses, sink }
    }

    /// Returns a listener of the node with this number, modulo the number of nodes.
    pub(super) fn target(&self, protocol: &'static str, number: usize) -> Target<'_> {
        let number = number % self.nodes.len();
        Target { node: &self.nodes[number], address: self.addresses[&(protocol, number)] }
    }

    /// Sends a request to the first node until it succeeds, and returns the response.
    pub(super) async fn call(&self, method: Method, path: &str, body: Value) -> Value {
        let node = &self.nodes[0];
        eventually(path, async || {
            let request = node.client().request(method.clone(), node.url(path));
            let request = if body.is_null() { request } else { request.json(&body) };
            let response = request.send().await.map_err(|error| error.to_string())?;
            let is_success = response.status().is_success();
            let text = response.text().await.unwrap();
            if is_success { Ok(serde_json::from_str(&text).unwrap()) } else { Err(text) }
        })
        .await
    }

    /// Waits until every node reports this number of messages in a queue.
    pub(super) async fn until_messages(&self, queue: &str, count: u64) {
        for node in &self.nodes {
            eventually(&format!("{queue} has {count} messages"), async || {
                let response = node.get(&format!("/v1/queues/{queue}")).send().await.unwrap();
                response.json::<Value>().await.unwrap()["stats"]["messages"] == count
            })
            .await;
        }
    }

    /// Stops the nodes, which flushes their spans.
    pub(super) async fn stop(mut self) -> Traces {
        for node in &mut self.nodes {
            node.terminate().await;
        }
        Traces(self.sink.spans())
    }
}

/// All spans of a test.
pub(super) struct Traces(pub(super) Vec<ExportedSpan>);

impl Traces {
    /// Returns the spans that have handled messages. A client's attempt at the wrong broker has not.
    fn hops(&self) -> impl Iterator<Item = &ExportedSpan> {
        self.0.iter().filter(|span| {
            span.attribute("messaging.operation.type").is_some() && !has_failed(span)
        })
    }

    fn parent(&self, child: &ExportedSpan) -> Option<&ExportedSpan> {
        self.0.iter().find(|span| child.is_child_of(span))
    }

    /// Returns the nearest ancestor that has handled messages.
    fn previous_hop(&self, span: &ExportedSpan) -> Option<&ExportedSpan> {
        let parent = self.parent(span)?;
        self.hops().find(|hop| std::ptr::eq(*hop, parent)).or_else(|| self.previous_hop(parent))
    }

    /// Renders all hops as trees, with sorted siblings. A stray span is a further root.
    pub(super) fn trees(&self) -> String {
        self.render(None, 0)
    }

    fn render(&self, parent: Option<&ExportedSpan>, depth: usize) -> String {
        let id = |span: Option<&ExportedSpan>| span.map(|span| span.span.span_id.clone());
        let mut trees = Vec::new();
        for hop in self.hops().filter(|hop| id(self.previous_hop(hop)) == id(parent)) {
            let below = self.render(Some(hop), depth + 1);
            trees.push(format!("{}{}\n{below}", "  ".repeat(depth), hop.span.name));
        }
        trees.sort();
        trees.concat()
    }

    /// Returns the only hop with this name.
    pub(super) fn hop(&self, name: &str) -> &ExportedSpan {
        let found: Vec<_> = self.hops().filter(|hop| hop.span.name == name).collect();
        assert_eq!(found.len(), 1, "`{name}` in\n{}", self.trees());
        found[0]
    }

    /// Returns the name of the hop below which an application continues a `traceparent`.
    pub(super) fn hop_of(&self, traceparent: &str) -> &str {
        let is_named = |span: &&ExportedSpan| {
            traceparent == format!("00-{}-{}-01", span.trace_id(), hex(&span.span.span_id))
        };
        let span = self.0.iter().find(is_named).unwrap_or_else(|| panic!("no span {traceparent}"));
        let hop = self.hops().find(|hop| std::ptr::eq(*hop, span));
        &hop.or_else(|| self.previous_hop(span)).unwrap().span.name
    }

    /// Returns the names of the spans whose parent was not exported.
    pub(super) fn orphans(&self) -> Vec<&str> {
        let has_parent = |span: &&ExportedSpan| !span.span.parent_span_id.is_empty();
        let orphans = self.0.iter().filter(has_parent).filter(|span| self.parent(span).is_none());
        orphans.map(|span| span.span.name.as_str()).collect()
    }
}
