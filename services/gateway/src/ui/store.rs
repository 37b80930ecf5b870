//! The replicated store: its keys, to look at and to change.

use api::replica::{Item, Page};
use axum::response::Response;
use bytes::Bytes;
use chassis::extract::Query;
use chassis::problem::Problem;
use http::{HeaderMap, HeaderValue, Method, header};
use maud::{Markup, html};
use serde::Deserialize;

use super::context::Visitor;
use super::form::Form;
use super::format;
use super::page::{Done, Ended, live, page as paged, then};
use crate::rpc::template::encode;

const SERVICE: &str = "replica";
const PATH: &str = "/ui/store";

/// Which keys.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Asked {
    #[serde(default)]
    prefix: String,
    /// As the page before said.
    #[serde(default)]
    start: String,
}

pub(super) async fn page(
    visitor: Visitor,
    (ended, Query(asked)): (Ended, Query<Asked>),
) -> Result<Response, Problem> {
    let start = if asked.start.is_empty() {
        String::new()
    } else {
        format!("&start={}", encode(&asked.start))
    };
    let path = format!("/v1/kv?limit=50&prefix={}{start}", encode(&asked.prefix));
    let keys: Page = visitor.look(SERVICE, &path).await?;
    let main = html! {
        h1 { "Store" }
        form.row method="get" {
            label { "Key prefix" input name="prefix" value=(asked.prefix) autocomplete="off"; }
            button { "Filter" }
        }
        (live("keys", "Keys in byte order", &html! {
            (table(&keys))
            @if let Some(next) = &keys.next {
                nav.pager { a href={ (PATH) "?prefix=" (encode(&asked.prefix)) "&start=" (encode(next)) } { "Next page" } }
            }
        }))
        h2 { "Set a key" }
        form method="post" {
            label { "Key" input name="key" required autocomplete="off"; }
            label { "Value" textarea name="data" rows="3" {} }
            button { "Save" }
        }
    };
    Ok(paged("Store", &ended, &main))
}

fn table(keys: &Page) -> Markup {
    if keys.items.is_empty() {
        return html! { p.quiet { "No matching keys." } };
    }
    html! {
        table {
            thead { tr { th { "Key" } th { "Value" } th { "Type" } th { "Version" } th { "" } } }
            tbody {
                @for item in &keys.items {
                    @let Item { key, value, value_base64, .. } = item;
                    tr data-testid="key" {
                        td.key { (format::unfolding(&format!("key-{key}"), key)) }
                        @let binary = value_base64.as_ref().map(|bytes| format!("base64: {bytes}"));
                        td { (format::unfolding(&format!("value-{key}"), value.as_deref().or(binary.as_deref()).unwrap_or_default())) }
                        td { (item.content_type.as_deref().unwrap_or("–")) }
                        td { (item.version) }
                        td {
                            form.row method="post" action="/ui/store/delete" {
                                input type="hidden" name="key" value=(key);
                                label.check { input type="checkbox" name="sure" value="yes" required aria-label={ "Confirm deletion of " (key) }; }
                                button.danger { "Delete" }
                            }
                        }
                    }
                }
            }
        }
    }
}

pub(super) async fn put(visitor: Visitor, form: Form) -> Result<Response, Problem> {
    let path = format!("/v1/kv/{}", encode(form.get("key")));
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, text)]);
    let value = Bytes::from(form.get("data").to_owned());
    visitor.act(SERVICE, (Method::PUT, &path), (headers, value)).await?;
    Ok(then(PATH, Done::Stored, 1))
}

pub(super) async fn delete(visitor: Visitor, form: Form) -> Result<Response, Problem> {
    form.is_meant()?;
    // It is encoded as lists show it.
    let path = format!("/v1/kv/{}", form.get("key"));
    visitor.act(SERVICE, (Method::DELETE, &path), Default::default()).await?;
    Ok(then(PATH, Done::Deleted, 1))
}
