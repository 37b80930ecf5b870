//! The page of one key: its TTL, its whole value, and the forms that change them.

use api::problem::Code;
use api::replica::{Consistency, Item};
use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use http::Uri;
use maud::{Markup, html};

use super::value::{self, Element, Value};
use super::{SERVICE, StoreKey, forms, ttl_seconds};
use crate::ui::context::PageContext;
use crate::ui::notation::{self, escaped};
use crate::ui::page::{Flash, live, render_page};
use crate::ui::pager::Pager;
use crate::ui::{NODE_TIMEOUT, format};

pub(in crate::ui) async fn page(
    context: PageContext,
    uri: Uri,
    flash: Flash,
    Query(pager): Query<Pager>,
) -> Result<Response, Problem> {
    let key = StoreKey::of_query(&uri, "key")?;
    let name = escaped(&key.name);
    let item = read(&context, &key).await?.ok_or_else(|| {
        Problem::new(Code::KeyNotFound, format!("key `{name}` does not exist or has expired"))
    })?;
    let value = Value::of(&item);
    let ttl = ttl_seconds(&item, context.dashboard.clock.unix_ms());
    let main = html! {
        h1 { "Key " (notation::name(&key.name)) }
        (live("key", "Details", &details(&key, &item, &value, ttl)))
        @match &value {
            Value::String(bytes) => {
                (live("value", "Value", &format::block(&value::text(bytes))))
                h2 { "Edit the value" }
                (forms::edit_form(&key, &item, bytes))
            }
            Value::Collection(collection) => {
                @let is_match = |element: &Element<'_>| element.items.iter().any(|item| pager.matches(&escaped(item)));
                @let elements: Vec<_> = value::elements(collection).filter(is_match).collect();
                @let (rows, links) = pager.select_on(&key.page(), &elements);
                (pager.filter_form("Element contains", &key.hidden_fields()))
                (live("value", "Elements", &html! {
                    @if rows.is_empty() { p.quiet { "No matching elements." } }
                    @else { (value::table("element", collection, rows)) (links) }
                }))
            }
        }
        h2 { "Expire or delete" }
        (forms::ttl_form(&key))
        (forms::delete_form(&key))
    };
    Ok(render_page(&format!("Replica keys: {name}"), &flash, &main))
}

/// Reads from the primary, so that the page shows a change that was just saved. Without a primary, it
/// reads from any node.
async fn read(context: &PageContext, key: &StoreKey) -> Result<Option<Item>, Problem> {
    let replica = context.reader(SERVICE).await?;
    match tokio::time::timeout(NODE_TIMEOUT, key.read(&replica, Consistency::Strong)).await {
        Ok(Ok(item)) => Ok(item),
        Ok(Err(_)) | Err(_) => key.read(&replica, Consistency::Eventual).await,
    }
}

fn details(key: &StoreKey, item: &Item, value: &Value, ttl: Option<u64>) -> Markup {
    html! {
        dl {
            (format::fact("Type", &html! { (value.type_name()) }))
            (format::fact("Size", &html! { (value.size()) }))
            (format::fact("TTL", &html! { (format::ttl(ttl)) }))
            (format::fact("Version", &html! { (item.version) }))
            (format::fact("Redis database", &html! { a href=(key.database_page()) { (key.database) } }))
            @if let (Value::String(_), Some(content_type)) = (value, &item.content_type) {
                (format::fact("Content type", &html! { (content_type) }))
            }
        }
    }
}
