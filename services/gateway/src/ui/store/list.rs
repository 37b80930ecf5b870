//! The list of keys.

use api::problem::Code;
use api::replica::{Consistency, Item, Page};
use axum::response::Response;
use chassis::Caller;
use chassis::extract::Query;
use chassis::problem::Problem;
use futures_util::{StreamExt as _, stream};
use http::{StatusCode, Uri};
use maud::{Html, html};
use serde::Deserialize;

use super::elements::{self, PageRequest};
use super::value::{self, Value};
use super::{PATH, SERVICE, StoreKey, forms, read_page, ttl_seconds};
use crate::ui::context::{NodeReader, PageContext};
use crate::ui::format;
use crate::ui::notation::{self, escaped, link};
use crate::ui::page::{Flash, actions_header, live, outside_prefixes, render_page};
use crate::ui::pager::PAGE_ROWS;

/// Number of a collection's elements that the list shows.
const PREVIEWED_ELEMENTS: usize = 3;
/// Number of large collections whose first elements are read concurrently.
const CONCURRENT_PREVIEWS: usize = 4;

#[derive(Debug, Default, Deserialize)]
pub(in crate::ui) struct StartQuery {
    /// The cursor from the previous page.
    #[serde(default)]
    start: String,
}

pub(in crate::ui) async fn page(
    context: PageContext,
    uri: Uri,
    flash: Flash,
    Query(StartQuery { start }): Query<StartQuery>,
) -> Result<Response, Problem> {
    let prefix = StoreKey::of_query(&uri, "prefix")?;
    // The page must also load while the group has no primary.
    let mut request = format!("/v1/kv?limit={PAGE_ROWS}&consistency=eventual");
    // Without the parameter, a 403 explains that the token needs a prefix.
    if !prefix.stored().is_empty() {
        request = format!("{request}&prefix={}", prefix.url_encoded());
    }
    let replica = context.reader(SERVICE).await?;
    let keys = read_page(&replica, &link(&request, &[("start", &start)])).await;
    let content = match &keys {
        Ok(keys) => {
            let now_ms = context.dashboard.clock.unix_ms();
            let table =
                Box::pin(table(&context.caller, &replica, keys, prefix.database, now_ms)).await;
            let links = page_links(&prefix, &start, keys.next.as_deref());
            live("keys", "Keys in byte order", &html! { (table) (links) })
        }
        Err(problem) if problem.code() == Code::Forbidden => {
            outside_prefixes(problem, &context.caller)
        }
        Err(problem) => return Err(problem.details().clone().into()),
    };
    let main = html! {
        h1 { "Replica keys" }
        form.row method="get" {
            label { "Key prefix" input name="prefix" value=(escaped(&prefix.name)) autocomplete="off"; }
            label {
                "Redis database"
                select name="db" { @for number in 0..redis::DATABASES { option selected[number == prefix.database] { (number) } } }
            }
            button { "Filter" }
        }
        (content)
        @if context.shows_actions() {
            h2 { "Set a key" }
            (forms::set_form(prefix.database))
        }
    };
    let mut response = render_page("Replica keys", &flash, &main);
    if keys.is_err() {
        *response.status_mut() = StatusCode::FORBIDDEN;
    }
    Ok(response)
}

fn page_links(prefix: &StoreKey, start: &str, next: Option<&str>) -> Html {
    let first =
        link(PATH, &[("prefix", &escaped(&prefix.name)), ("db", &prefix.database_parameter())]);
    html! {
        nav.pager aria-label="Pagination" {
            @if !start.is_empty() { a href=(first) { "First page" } }
            @if let Some(next) = next { a href=(link(&first, &[("start", next)])) { "Next page" } }
        }
    }
}

async fn table(
    caller: &Caller,
    replica: &NodeReader<'_>,
    keys: &Page,
    database: u8,
    now_ms: u64,
) -> Html {
    if keys.items.is_empty() {
        return html! { p.quiet { "No matching keys." } };
    }
    let rows: Vec<_> =
        keys.items.iter().map(|item| row(caller, replica, item, database, now_ms)).collect();
    let rows: Vec<Html> = stream::iter(rows).buffered(CONCURRENT_PREVIEWS).collect().await;
    html! {
        table {
            thead { tr { th { "Key" } th { "Value" } th { "Type" } th.number { "Size" } th.number { "TTL" } (actions_header()) } }
            tbody { @for row in rows { (row) } }
        }
    }
}

async fn row(
    caller: &Caller,
    replica: &NodeReader<'_>,
    item: &Item,
    database: u8,
    now_ms: u64,
) -> Html {
    let key = StoreKey::of_item(database, item);
    let value = Value::of(item);
    let id = format!("value-{}", item.key);
    let mut size = value.size();
    let (preview, has_more) = match &value {
        Value::String(bytes) => (format::expandable(&id, &value::text(bytes)), false),
        Value::Collection(collection) => {
            let rows: Vec<_> = value::rows(collection).take(PREVIEWED_ELEMENTS).collect();
            let table = value::table(&id, value::kind_of(collection), &rows);
            (table, collection.elements().len() > PREVIEWED_ELEMENTS)
        }
        Value::Omitted => (
            html! { span.quiet { "Not shown, because a value on this page is too large." } },
            false,
        ),
        Value::Paged(_) => {
            let consistency = Consistency::Eventual;
            let request = PageRequest { cursor: "", limit: PREVIEWED_ELEMENTS, consistency };
            match elements::read(replica, &key, request).await {
                Ok(page) => {
                    size = Some(value::length(page.kind, page.length));
                    (elements::table(&id, &page), page.cursor.is_some())
                }
                Err(problem) => (html! { span.quiet { (problem.details().detail) } }, false),
            }
        }
    };
    let size = size.as_deref().unwrap_or("–");
    let type_name = if matches!(value, Value::Omitted) { "–" } else { value.type_name() };
    html! {
        tr data-testid="key" {
            td.key { a href=(key.page()) { (notation::name(&key.name)) } }
            td.wide { (preview) @if has_more { a href=(key.page()) { "All " (size) } } }
            td.name { (type_name) }
            td.number { (size) }
            td.number { (format::ttl(ttl_seconds(item, now_ms))) }
            td { (forms::delete_form(caller, &key)) }
        }
    }
}
