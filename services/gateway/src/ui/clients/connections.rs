//! The page of the open connections of all nodes.

use api::auth::Role;
use api::connections::{ClientConnection, ConnectionList};
use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use maud::{Html, html};

use super::nodes::{ClusterPage, Node, NodeRow, Position};
use super::{ClientQuery, protocol_name, resource};
use crate::ui::context::PageContext;
use crate::ui::page::{Flash, live, render_page};
use crate::ui::{format, notation};

const PATH: &str = "/ui/connections";

pub(in crate::ui) async fn page(
    context: PageContext,
    Query(query): Query<ClientQuery>,
    flash: Flash,
) -> Result<Response, Problem> {
    // The same rule as for `/v1/node/connections`.
    context.caller.may_all(Role::Read)?;
    let mut nodes = Node::all(&context);
    let form = query.form(&nodes);
    nodes.retain(|node| query.selects(node));
    let search = query.search_text();
    let filters = [("protocol", query.protocol.as_str()), ("search", search.as_str())];
    let start = Position { node: query.from.clone(), cursor: query.cursor.clone() };
    let page = ClusterPage::read::<ConnectionList>(&context, &nodes, &filters, &start).await;
    let content = html! {
        (page.warnings())
        (query.protocol_tabs(PATH, &page.protocols))
        @if page.rows.is_empty() { p.quiet { "No matching connections." } } @else { (table(&page.rows)) }
        (query.page_links(PATH, &page))
    };
    let main = html! {
        h1 { "Connections" }
        (form)
        (live("connections", "Open connections by node, oldest first", &content))
    };
    Ok(render_page("Connections", &flash, &main))
}

fn table(rows: &[NodeRow<ClientConnection>]) -> Html {
    html! {
        table {
            thead { tr { th { "Client address" } th { "Protocol" } th { "Name" } th { "User" } th { "Node" } th.number { "Age" } th { "Consumes" } } }
            tbody {
                @for NodeRow { node, row } in rows {
                    @let unnamed = row.consumers.saturating_sub(row.consumes.len() as u64);
                    tr data-testid="connection" {
                        td { code { (row.address) } }
                        td.name title=(row.listener) { (protocol_name(&row.protocol)) }
                        td.label { @if row.proxy { span.quiet { "gateway or proxy" } } @else { (notation::optional_name(row.name.as_ref())) } }
                        td.name { (notation::optional_name(row.user.as_ref())) }
                        td.name { (node) }
                        td.number { (format::age(row.age_seconds)) }
                        td.wide {
                            @if row.consumes.is_empty() { "–" }
                            @for consumed in &row.consumes { div { (resource(consumed)) } }
                            @if unnamed > 0 { span.quiet { "and " (unnamed) " more" } }
                        }
                    }
                }
            }
        }
    }
}
