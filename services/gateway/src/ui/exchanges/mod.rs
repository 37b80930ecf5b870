//! The exchange pages: settings and bindings, and forms to create, bind, unbind and publish.

pub(super) mod bindings;

use axum::response::Response;
use chassis::extract::{Path, Query};
use chassis::problem::Problem;
use client::broker::{BindingList, Exchange, ExchangeList, RoutingResponse};
use erased::SortErased as _;
use http::{Method, StatusCode};
use maud::{Html, html};
use serde_json::json;

use super::context::{PageContext, Payload};
use super::deletion::{Kind, Target};
use super::form::Form;
use super::format::{self, Tone};
use super::notation::{self, url_encoded};
use super::page::{Flash, FormOutcome, heading, live, redirect_with_flash, render_page};
use super::pager::Pager;
use super::{broker_lists, paths};
use crate::rpc::template::encode;

const SERVICE: &str = "broker";
const EXCHANGES: &str = "/v1/exchanges";

pub(super) async fn list(
    context: PageContext,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let mut exchanges = read_all(&context).await?;
    exchanges.retain(|exchange| pager.matches(&exchange.name));
    exchanges.sort_erased_by(|a, b| format::natural_order(&a.name, &b.name));
    let (rows, links) = pager.select(&exchanges);
    let content = html! {
        @if rows.is_empty() { p.quiet { "No exchanges." } } @else { (table(rows)) (links) }
    };
    let main = html! {
        h1 { "Exchanges" }
        (pager.filter_form("Name contains", &Html::default()))
        (live("exchanges", "Exchanges by name", &content))
        @if context.shows_actions() {
            h2 { "Create an exchange" }
            form.row method="post" {
                label { "New exchange" input name="name" required autocomplete="off"; }
                label {
                    "Type"
                    select name="type" { @for kind in ["direct", "fanout", "topic", "headers", "x-jms-topic"] { option { (kind) } } }
                }
                label.check { input type="checkbox" name="delayed" value="yes"; "Delay messages by x-delay" }
                button { "Create" }
            }
        }
    };
    Ok(render_page("Exchanges", &flash, &main))
}

async fn read_all(context: &PageContext) -> Result<Vec<Exchange>, Problem> {
    let broker = context.reader(SERVICE).await?;
    match broker_lists::read::<ExchangeList>(context, &broker, EXCHANGES).await {
        Ok(pages) => Ok(pages.into_iter().flat_map(|page| page.exchanges).collect()),
        // A broker of 0.2.0 has no exchanges.
        Err(problem) if problem.details().status == StatusCode::NOT_FOUND => Ok(Vec::new()),
        Err(problem) => Err(problem),
    }
}

fn table(exchanges: &[Exchange]) -> Html {
    html! {
        table {
            thead { tr { th { "Exchange" } th { "Type" } th.number { "Bindings" } th { "Alternate exchange" } th { "Flags" } } }
            tbody {
                @for exchange in exchanges {
                    tr data-testid="exchange" {
                        td.key { (link(&exchange.name)) }
                        td.name { (exchange.spec.kind) }
                        td.number { (format::count(exchange.bindings)) }
                        td.label { (alternate(exchange)) }
                        td { (flags(exchange)) }
                    }
                }
            }
        }
    }
}

/// Renders the name of an exchange as a link to its page.
pub(super) fn link(name: &str) -> Html {
    html! { a href=(paths::exchange(name)) { (notation::name(name)) } }
}

fn alternate(exchange: &Exchange) -> Html {
    html! { @if let Some(name) = &exchange.spec.alternate_exchange { (link(name)) } @else { "–" } }
}

fn flags(exchange: &Exchange) -> Html {
    let flags = [
        ("built-in", exchange.built_in),
        ("auto-delete", exchange.spec.auto_delete),
        ("internal", exchange.spec.internal),
    ];
    html! { @for (flag, is_set) in flags { @if is_set { (format::badge(Tone::Neutral, flag)) " " } } }
}

pub(super) async fn detail(
    context: PageContext,
    Path(name): Path<String>,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let path = path_of(&name);
    let bindings_path = format!("{path}/bindings");
    let broker = context.reader(SERVICE).await?;
    let (exchange, list) =
        tokio::join!(broker.get::<Exchange>(&path), broker.get::<BindingList>(&bindings_path));
    let exchange = exchange?;
    let target = Target::new(Kind::Exchange, name.as_bytes());
    let delete_button = html! { @if !exchange.built_in { (target.button(&context.caller)) } };
    let main = html! {
        (heading(&html! { "Exchange " (notation::name(&name)) }, &delete_button))
        (live("settings", "Settings", &settings(&exchange)))
        (live("bindings", "Bindings", &bindings::of_exchange(&context.caller, list?.bindings, &pager)))
        @if exchange.bindings > 0 { (pager.filter_form("Destination or key contains", &Html::default())) }
        @if context.shows_actions() {
            h2 { "Add a binding" }
            (bindings::form(&exchange))
            @if !exchange.spec.internal { h2 { "Publish a message" } (publish_form(&name)) }
        }
    };
    Ok(render_page(&format!("Exchanges: {name}"), &flash, &main))
}

fn settings(exchange: &Exchange) -> Html {
    let spec = &exchange.spec;
    html! {
        dl {
            (format::fact("Type", &html! { (spec.kind) }))
            (format::fact("Alternate exchange", &alternate(exchange)))
            (format::fact("Declared durable", &html! { (format::yes_or_no(spec.durable)) }))
            (format::fact("Auto-delete", &html! { (format::yes_or_no(spec.auto_delete)) }))
            (format::fact("Internal", &html! { (format::yes_or_no(spec.internal)) }))
            @if !spec.arguments.is_empty() { (format::fact("Arguments", &bindings::arguments(&spec.arguments))) }
        }
    }
}

fn publish_form(name: &str) -> Html {
    html! {
        form method="post" action={ (paths::exchange(name)) "/publish" } {
            label { "Message" textarea name="data" rows="3" required {} }
            div.row {
                label { "Type" select name="type" { option { "application/json" } option { "text/plain" } } }
                label { "Routing key" input name="routing_key" autocomplete="off"; }
                button { "Publish" }
            }
        }
    }
}

pub(super) async fn create(context: PageContext, form: Form) -> Result<Response, Problem> {
    let name = form.get("name").trim();
    let kind = form.get("type");
    let settings = match form.get("delayed") {
        "yes" => json!({ "type": "x-delayed-message", "arguments": { "x-delayed-type": kind } }),
        _ => json!({ "type": kind }),
    };
    let settings = Payload::json(settings.to_string());
    let done = context.create(SERVICE, &path_of(name), settings).await?;
    Ok(redirect_with_flash(&paths::exchange(name), done, 0))
}

pub(super) async fn publish(
    context: PageContext,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    let key = url_encoded(&form.name("routing_key"));
    let path = format!("{}/messages?routing_key={key}&mandatory=true", path_of(&name));
    let response = context.request(SERVICE, Method::POST, &path, Payload::message(&form)).await?;
    let routing: RoutingResponse = serde_json::from_slice(&response.body).unwrap_or_default();
    let copies = routing.queues.len() + routing.topics.len();
    Ok(redirect_with_flash(&paths::exchange(&name), FormOutcome::Routed, copies as u64))
}

fn path_of(name: &str) -> String {
    format!("{EXCHANGES}/{}", encode(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_names_as_text_and_encodes_links() {
        let json = json!({ "name": "<b>/a", "type": "topic", "alternate_exchange": "\"x\n" });
        let page = table(&[serde_json::from_value(json).unwrap()]).into_string();
        assert!(page.contains("&lt;b&gt;/a") && page.contains(r"&quot;x\n"), "{page}");
        assert!(page.contains("href=\"/ui/exchanges/%3Cb%3E%2Fa\""), "{page}");
    }
}
