//! The page of one key: its TTL, its value or elements, and the forms that change them.

use api::problem::Code;
use api::replica::{Consistency, ElementsResponse, Item};
use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use http::Uri;
use maud::{Html, html};
use serde::Deserialize;

use super::elements::{self, PageRequest};
use super::value::{self, Row, Value};
use super::{SERVICE, StoreKey, forms, ttl_seconds};
use crate::ui::context::{NodeReader, PageContext};
use crate::ui::notation::{self, escaped};
use crate::ui::page::{Flash, live, render_page};
use crate::ui::pager::{PAGE_ROWS, Pager};
use crate::ui::{NODE_TIMEOUT, format};

#[derive(Debug, Default, Deserialize)]
pub(in crate::ui) struct CursorQuery {
    /// The cursor from the previous page of a large collection or a stream.
    #[serde(default)]
    cursor: String,
}

pub(in crate::ui) async fn page(
    context: PageContext,
    uri: Uri,
    flash: Flash,
    Query(pager): Query<Pager>,
    Query(CursorQuery { cursor }): Query<CursorQuery>,
) -> Result<Response, Problem> {
    let key = StoreKey::of_query(&uri, "key")?;
    let name = escaped(&key.name);
    let replica = context.reader(SERVICE).await?;
    let (item, consistency) = read(&replica, &key).await?;
    let item = item.ok_or_else(|| {
        Problem::new(Code::KeyNotFound, format!("key `{name}` does not exist or has expired"))
    })?;
    let value = Value::of(&item);
    let ttl = ttl_seconds(&item, context.dashboard.clock.unix_ms());
    let request = PageRequest { cursor: &cursor, limit: PAGE_ROWS, consistency };
    let page = match value {
        Value::Paged(_) => Some(Box::pin(elements::read(&replica, &key, request)).await),
        Value::String(_) | Value::Collection(_) | Value::Omitted => None,
    };
    let readable_page = page.as_ref().and_then(|page| page.as_ref().ok());
    let main = html! {
        h1 { "Key " (notation::name(&key.name)) }
        (live("key", "Details", &details(&key, &item, &value, ttl, readable_page)))
        @match &value {
            Value::String(bytes) => {
                (live("value", "Value", &format::block(&value::text(bytes))))
                @if context.shows_actions() {
                    h2 { "Edit the value" }
                    (forms::edit_form(&key, &item, bytes))
                }
            }
            Value::Collection(collection) => {
                @let is_match = |row: &Row<'_>| row.items.iter().any(|item| pager.matches(&escaped(item)));
                @let elements: Vec<_> = value::rows(collection).filter(is_match).collect();
                @let (rows, links) = pager.select_on(&key.page(), &elements);
                (pager.filter_form("Element contains", &key.hidden_fields()))
                (live("value", "Elements", &html! {
                    @if rows.is_empty() { p.quiet { "No matching elements." } }
                    @else { (value::table("element", value::kind_of(collection), rows)) (links) }
                }))
            }
            Value::Omitted => {
                (live("value", "Value", &html! { p.quiet { "The value is too large for the dashboard." } }))
            }
            Value::Paged(_) => {
                @if let Some(page) = readable_page { (paged_elements(&key, &cursor, page)) }
                @if let Some(Err(problem)) = &page {
                    (live("value", "Elements", &html! { p.problem { "Cannot read the elements: " (problem.details().detail) } }))
                }
            }
        }
        @if context.shows_actions() {
            h2 { "Expire or delete" }
            (forms::ttl_form(&key))
            (forms::delete_form(&context.caller, &key))
        }
    };
    Ok(render_page(&format!("Replica keys: {name}"), &flash, &main))
}

/// Reads from the primary, so that the page shows a change that was just saved. Without a primary, it
/// reads from any node. Returns the level that has succeeded.
async fn read(
    replica: &NodeReader<'_>,
    key: &StoreKey,
) -> Result<(Option<Item>, Consistency), Problem> {
    match tokio::time::timeout(NODE_TIMEOUT, key.read(replica, Consistency::Strong)).await {
        Ok(Ok(item)) => Ok((item, Consistency::Strong)),
        Ok(Err(_)) | Err(_) => {
            Ok((key.read(replica, Consistency::Eventual).await?, Consistency::Eventual))
        }
    }
}

fn paged_elements(key: &StoreKey, cursor: &str, page: &ElementsResponse) -> Html {
    html! {
        @if let Some(stream) = page.stream.as_ref().filter(|_| cursor.is_empty()) {
            (live("groups", "Consumer groups", &elements::groups(stream)))
        }
        (live("value", "Elements", &html! {
            @if page.elements.is_empty() { p.quiet { "No elements." } }
            @else { (elements::table("element", page)) }
            (elements::page_links(key, cursor, page))
        }))
    }
}

fn details(
    key: &StoreKey,
    item: &Item,
    value: &Value,
    ttl: Option<u64>,
    page: Option<&ElementsResponse>,
) -> Html {
    let size = page.map(|page| value::length(page.kind, page.length)).or_else(|| value.size());
    html! {
        dl {
            (format::fact("Type", &html! { (value.type_name()) }))
            (format::fact("Size", &html! { (size.as_deref().unwrap_or("–")) }))
            @if let Some(stream) = page.and_then(|page| page.stream.as_ref()) {
                (format::fact("Last ID", &html! { code { (stream.last_id) } }))
            }
            (format::fact("TTL", &html! { (format::ttl(ttl)) }))
            (format::fact("Version", &html! { (item.version) }))
            (format::fact("Redis database", &html! { a href=(key.database_page()) { (key.database) } }))
            @if let (Value::String(_), Some(content_type)) = (value, &item.content_type) {
                (format::fact("Content type", &html! { (content_type) }))
            }
        }
    }
}
