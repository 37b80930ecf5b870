//! The consumers of all nodes: their page, and their section on the page of a topic or a queue.

use api::auth::Role;
use api::connections::{ClientConsumer, ConsumerList};
use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use maud::{Html, html};

use super::nodes::{ClusterPage, Node, NodeRow, Position};
use super::webhooks::{self, Webhooks};
use super::{ClientQuery, protocol_name, resource};
use crate::ui::context::PageContext;
use crate::ui::page::{Flash, live, render_page};
use crate::ui::{format, notation};

const PATH: &str = "/ui/consumers";

pub(in crate::ui) async fn page(
    context: PageContext,
    Query(query): Query<ClientQuery>,
    flash: Flash,
) -> Result<Response, Problem> {
    // The same rule as for `/v1/node/consumers`.
    context.caller.may_all(Role::Read)?;
    let mut nodes = Node::all(&context);
    let form = query.form(&nodes);
    // A gateway only forwards the requests of consumers.
    nodes.retain(|node| query.selects(node) && node.service != "gateway");
    let search = query.search_text();
    let filters = [("protocol", query.protocol.as_str()), ("search", search.as_str())];
    let start = Position { node: query.from.clone(), cursor: query.cursor.clone() };
    let (mut page, webhooks) = tokio::join!(
        Box::pin(ClusterPage::read::<ConsumerList>(&context, &nodes, &filters, &start)),
        Box::pin(Webhooks::read(&context, &nodes, &search)),
    );
    if webhooks.count() > 0 {
        page.protocols.insert(webhooks::PROTOCOL.to_owned(), webhooks.count());
    }
    let is_first_page = query.from.is_empty();
    let shows_webhooks = is_first_page && ["", webhooks::PROTOCOL].contains(&&*query.protocol);
    let has_webhook_rows = shows_webhooks && webhooks.count() > 0;
    let content = html! {
        (page.warnings())
        (query.protocol_tabs(PATH, &page.protocols))
        @if !page.rows.is_empty() { (table(&page.rows)) }
        @else if !has_webhook_rows { p.quiet { "No matching consumers." } }
        (query.page_links(PATH, &page))
        @if shows_webhooks { (webhooks.render()) }
    };
    let main = html! {
        h1 { "Consumers" }
        (form)
        (live("consumers", "Clients that receive messages or watch keys", &content))
    };
    Ok(render_page("Consumers", &flash, &main))
}

/// The resource of the broker whose consumers a section lists.
#[derive(Clone, Copy)]
pub(in crate::ui) enum ConsumedBy<'a> {
    /// A topic and its subscriptions.
    Topic(&'a str),
    Subscription {
        topic: &'a str,
        name: &'a str,
    },
    Queue(&'a str),
}

/// Renders the consumers of a resource that the user has been able to read.
pub(in crate::ui) async fn section(context: &PageContext, consumed: ConsumedBy<'_>) -> Html {
    let filters = match consumed {
        ConsumedBy::Topic(topic) => [("name", topic), ("kind", "topic,subscription")],
        ConsumedBy::Subscription { topic, name } => [("name", topic), ("subscription", name)],
        ConsumedBy::Queue(queue) => [("name", queue), ("kind", "queue")],
    };
    let [(_, name), _] = filters;
    let mut nodes = Node::all(context);
    nodes.retain(|node| node.service == "broker");
    let start = Position::default();
    let page = Box::pin(ClusterPage::read::<ConsumerList>(context, &nodes, &filters, &start)).await;
    let content = html! {
        (page.warnings())
        @if !page.rows.is_empty() { (table(&page.rows)) }
        @if page.next.is_some() {
            p { a href=(notation::link(PATH, &[("search", name), ("node", "broker")])) { "All " (page.protocols.values().sum::<u64>()) " consumers" } }
        }
    };
    live("consumers", "Consumers", &content)
}

fn table(rows: &[NodeRow<ClientConsumer>]) -> Html {
    html! {
        table {
            thead {
                tr {
                    th { "Consumes" } th { "Protocol" } th { "Client address" } th { "Name" } th { "User" } th { "Node" }
                    th.number { "Connections" } th.number { "Age" } th.number { "Idle" }
                }
            }
            tbody {
                @for NodeRow { node, row } in rows {
                    tr data-testid="consumer" {
                        td.key { (resource(&row.resource)) }
                        td.name { (protocol_name(&row.protocol)) }
                        td { code { (row.address) } @if let Some(via) = &row.via { div.quiet { "via " code { (via) } } } }
                        td.label { (notation::optional_name(row.name.as_ref())) }
                        td.name { (notation::optional_name(row.user.as_ref())) }
                        td.name { (node) }
                        td.number { (format::count(row.connections)) }
                        td.number { (format::age(row.age_seconds)) }
                        td.number { (format::age(row.idle_seconds)) }
                    }
                }
            }
        }
    }
}
