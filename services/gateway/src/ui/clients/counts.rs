//! The number of consumers of each queue, topic and subscription, for the lists of these resources.
//!
//! A client that polls uses several connections, and through a gateway several brokers. Consumers with
//! the same protocol, address, name and user therefore count as one.

use std::collections::{BTreeMap, BTreeSet};

use api::connections::{CONSUMERS, ClientConsumer, ConsumerList};
use erased::join_all;
use maud::{Html, html};
use telemetry::trace::WithContext as _;

use super::nodes::{Node, TIMEOUT};
use crate::ui::context::PageContext;
use crate::ui::format;
use crate::ui::notation::link;

/// Maximum number of pages that are read from one broker.
const MAX_PAGES: usize = 10;
/// The protocols whose consumers register with their queue, which counts them exactly.
const REGISTERING_PROTOCOLS: [&str; 2] = ["amqp", "sse"];

/// The number of consumers of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::ui) struct ConsumerCount {
    pub(in crate::ui) known: u64,
    /// False if the resource may have further consumers.
    pub(in crate::ui) is_complete: bool,
}

impl ConsumerCount {
    pub(in crate::ui) fn render(self) -> Html {
        html! {
            @if self.is_complete { (format::count(self.known)) }
            @else if self.known > 0 { "≥ " (format::count(self.known)) }
            @else { "–" }
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Client {
    /// Empty unless the client consumes a subscription.
    subscription: String,
    protocol: String,
    /// The address, the name and the user.
    identity: String,
}

/// The consumers on all brokers. The default has none, and is incomplete.
#[derive(Default)]
pub(in crate::ui) struct ConsumerCounts {
    /// The clients by the name of their queue or topic.
    clients: BTreeMap<Vec<u8>, BTreeSet<Client>>,
    is_complete: bool,
}

impl ConsumerCounts {
    pub(in crate::ui) async fn of_queues(context: &PageContext) -> Self {
        Box::pin(Self::read(context, &[("kind", "queue")])).await
    }

    /// Reads the consumers of all topics and their subscriptions.
    pub(in crate::ui) async fn of_topics(context: &PageContext) -> Self {
        Box::pin(Self::read(context, &[("kind", "topic,subscription")])).await
    }

    /// Reads the consumers of the subscriptions of one topic, which a token with prefixes may do too.
    pub(in crate::ui) async fn of_subscriptions(context: &PageContext, topic: &str) -> Self {
        Box::pin(Self::read(context, &[("kind", "subscription"), ("name", topic)])).await
    }

    async fn read(context: &PageContext, filters: &[(&str, &str)]) -> Self {
        let first_page = link(&format!("{CONSUMERS}?limit=1000"), filters);
        let nodes = Node::all(context);
        let mut reads = Vec::new();
        for node in nodes.iter().filter(|node| node.service == "broker") {
            reads.extend(node.url.as_deref().map(|url| read_broker(context, url, &first_page)));
        }
        let mut counts = Self { is_complete: !reads.is_empty(), ..Self::default() };
        for pages in join_all(reads).untraced().await {
            counts.is_complete &= pages.last().is_some_and(|page| page.cursor.is_none());
            for consumer in pages.into_iter().flat_map(|page| page.consumers) {
                counts.add(consumer);
            }
        }
        counts
    }

    fn add(&mut self, consumer: ClientConsumer) {
        let ClientConsumer { resource, protocol, address, name, user, .. } = consumer;
        let client = Client {
            subscription: resource.subscription.unwrap_or_default(),
            protocol,
            identity: format!("{address} {name:?} {user:?}"),
        };
        let name = resource.name.decode().unwrap_or_default().to_vec();
        self.clients.entry(name).or_default().insert(client);
    }

    fn count(&self, name: &str, selects: &dyn Fn(&Client) -> bool) -> ConsumerCount {
        let clients = self.clients.get(name.as_bytes()).into_iter().flatten();
        let known = clients.filter(|client| selects(client)).count() as u64;
        ConsumerCount { known, is_complete: self.is_complete }
    }

    /// `registered` is the number of AMQP consumers and open streams that the queue reports.
    pub(in crate::ui) fn queue(&self, name: &str, registered: u64) -> ConsumerCount {
        let registers = |client: &Client| REGISTERING_PROTOCOLS.contains(&&*client.protocol);
        let mut count = self.count(name, &|client| !registers(client));
        // An AMQP client that polls with `basic.get` does not register.
        count.known += registered.max(self.count(name, &registers).known);
        count
    }

    /// Includes the consumers of the topic's subscriptions.
    pub(in crate::ui) fn topic(&self, name: &str) -> ConsumerCount {
        self.count(name, &|_| true)
    }

    pub(in crate::ui) fn subscription(&self, topic: &str, name: &str) -> ConsumerCount {
        self.count(topic, &|client| client.subscription == name)
    }
}

/// Returns the pages up to the first failure.
async fn read_broker(context: &PageContext, url: &str, first_page: &str) -> Vec<ConsumerList> {
    let fetcher = context.fetcher().with_timeout(TIMEOUT);
    let mut pages = Vec::new();
    let mut target = first_page.to_owned();
    while pages.len() < MAX_PAGES
        && let Ok(page) = fetcher.json::<ConsumerList>(url, &target).await
    {
        let next = page.cursor.as_deref().map(|cursor| link(first_page, &[("cursor", cursor)]));
        pages.push(page);
        let Some(next) = next else { break };
        target = next;
    }
    pages
}
