//! Reads one page of a list that is spread over all nodes, with one request to each.
//!
//! The rows are ordered by node. A page consists of whole responses, so the position of the next page is
//! a node and that node's own cursor.

use std::collections::BTreeMap;
use std::time::Duration;

use api::connections::{ClientConnection, ClientConsumer, ConnectionList, ConsumerList};
use chassis::connections::Connections;
use chassis::paging::PageQuery;
use diagnosis::describe;
use erased::{SortErased as _, join_all};
use http::StatusCode;
use maud::{Html, html};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use telemetry::trace::WithContext as _;

use crate::ui::context::PageContext;
use crate::ui::format;
use crate::ui::notation::link;
use crate::ui::pager::PAGE_ROWS;

/// The time that a page waits for a node.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Node {
    pub(super) service: &'static str,
    /// The node's name, or its address if the name is unknown.
    pub(super) name: String,
    /// `None` for this gateway, which reads its own lists directly.
    pub(super) url: Option<String>,
}

impl Node {
    /// Nodes of different services can have the same name.
    pub(super) fn id(&self) -> String {
        format!("{}/{}", self.service, self.name)
    }

    /// Returns the nodes of all services, ordered by service and name.
    pub(super) fn all(context: &PageContext) -> Vec<Self> {
        let dashboard = &context.dashboard;
        let upstreams = context.gateway.upstreams().view();
        let own = Self { service: "gateway", name: dashboard.node.to_string(), url: None };
        let mut nodes = Vec::new();
        for target in dashboard.roster.targets(&upstreams, dashboard.clock.unix_ms()) {
            let address = target.url.split_once("://").map_or(&*target.url, |(_, address)| address);
            let name = target.name.clone().unwrap_or_else(|| address.to_owned());
            let is_own = target.service == own.service && name == own.name;
            if !is_own && !target.is_conflicting() {
                nodes.push(Self { service: target.service, name, url: Some(target.url) });
            }
        }
        nodes.push(own);
        nodes.sort_erased_by(|a, b| format::natural_order(&a.id(), &b.id()));
        nodes
    }
}

/// One node's response.
pub(super) struct NodePage<Row> {
    rows: Vec<Row>,
    protocols: BTreeMap<String, u64>,
    cursor: Option<String>,
}

/// A list that every node has.
pub(super) trait NodeList: DeserializeOwned {
    type Row;
    const PATH: &'static str;

    /// Reads the list of this gateway.
    fn read_own(connections: &Connections, filters: Value, page: &PageQuery) -> Option<Self>;

    fn into_page(self) -> NodePage<Self::Row>;
}

impl NodeList for ConnectionList {
    type Row = ClientConnection;
    const PATH: &'static str = api::connections::CONNECTIONS;

    fn read_own(connections: &Connections, filters: Value, page: &PageQuery) -> Option<Self> {
        connections.connection_list(&serde_json::from_value(filters).ok()?, page).ok()
    }

    fn into_page(self) -> NodePage<ClientConnection> {
        NodePage { rows: self.connections, protocols: self.protocols, cursor: self.cursor }
    }
}

impl NodeList for ConsumerList {
    type Row = ClientConsumer;
    const PATH: &'static str = api::connections::CONSUMERS;

    fn read_own(connections: &Connections, filters: Value, page: &PageQuery) -> Option<Self> {
        connections.consumer_list(&serde_json::from_value(filters).ok()?, page).ok()
    }

    fn into_page(self) -> NodePage<ClientConsumer> {
        NodePage { rows: self.consumers, protocols: self.protocols, cursor: self.cursor }
    }
}

/// The start of a page. Both fields are empty on the first page.
#[derive(Default)]
pub(super) struct Position {
    /// The ID of a node.
    pub(super) node: String,
    pub(super) cursor: String,
}

/// A row with the name of its node.
pub(super) struct NodeRow<Row> {
    pub(super) node: String,
    pub(super) row: Row,
}

/// One page of the rows of all nodes.
pub(super) struct ClusterPage<Row> {
    pub(super) rows: Vec<NodeRow<Row>>,
    /// The number of rows on all pages, by protocol.
    pub(super) protocols: BTreeMap<String, u64>,
    pub(super) next: Option<Position>,
    /// The nodes whose rows are missing, by cause.
    failures: BTreeMap<String, Vec<String>>,
}

impl<Row> ClusterPage<Row> {
    /// `filters` are the query parameters of each request.
    pub(super) async fn read<List: NodeList<Row = Row> + Send>(
        context: &PageContext,
        nodes: &[Node],
        filters: &[(&str, &str)],
        start: &Position,
    ) -> Self {
        let mut reads = Vec::new();
        for node in nodes {
            let cursor = if node.id() == start.node { start.cursor.as_str() } else { "" };
            reads.push(read_node::<List>(context, node, filters, cursor));
        }
        let responses = join_all(reads).untraced().await;
        let mut page = Self {
            rows: Vec::new(),
            protocols: BTreeMap::new(),
            next: None,
            failures: BTreeMap::new(),
        };
        for (node, response) in nodes.iter().zip(responses) {
            match response {
                Ok(list) => page.add(node, list.into_page(), start),
                Err(cause) => page.failures.entry(cause).or_default().push(node.name.clone()),
            }
        }
        page
    }

    fn add(&mut self, node: &Node, response: NodePage<Row>, start: &Position) {
        for (protocol, count) in response.protocols {
            *self.protocols.entry(protocol).or_default() += count;
        }
        let precedes_page = format::natural_order(&node.id(), &start.node).is_lt();
        if precedes_page || self.next.is_some() || response.rows.is_empty() {
            return;
        }
        if self.rows.len() >= PAGE_ROWS {
            self.next = Some(Position { node: node.id(), cursor: String::new() });
            return;
        }
        let rows = response.rows.into_iter();
        self.rows.extend(rows.map(|row| NodeRow { node: node.name.clone(), row }));
        self.next = response.cursor.map(|cursor| Position { node: node.id(), cursor });
    }

    /// Names the nodes whose rows are missing.
    pub(super) fn warnings(&self) -> Html {
        html! {
            @for (cause, nodes) in &self.failures {
                p.problem { "The list omits " (nodes.join(", ")) ": " (cause) }
            }
        }
    }
}

/// Returns the cause as text if the node does not return the list.
async fn read_node<List: NodeList>(
    context: &PageContext,
    node: &Node,
    filters: &[(&str, &str)],
    cursor: &str,
) -> Result<List, String> {
    let Some(url) = &node.url else {
        let filters: Map<_, _> =
            filters.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
        let page: Option<PageQuery> =
            serde_json::from_value(json!({ "limit": PAGE_ROWS, "cursor": cursor })).ok();
        let connections = &context.dashboard.connections;
        let list = page.and_then(|page| List::read_own(connections, filters.into(), &page));
        return list.ok_or_else(|| "the position is invalid; open the first page".to_owned());
    };
    let first_page = link(&format!("{}?limit={PAGE_ROWS}", List::PATH), filters);
    let target = link(&first_page, &[("cursor", cursor)]);
    let response = context.fetcher().with_timeout(TIMEOUT).json(url, &target).await;
    response.map_err(|error| match error.status {
        Some(StatusCode::NOT_FOUND) => {
            "a node of 0.2.0 or earlier does not list its clients".to_owned()
        }
        Some(_) => describe(&error),
        None => format!("no response within {} s", TIMEOUT.as_secs()),
    })
}
