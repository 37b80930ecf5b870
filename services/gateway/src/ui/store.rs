//! The page for browsing and editing the keys of the replica service.

use api::replica::{Item, Page};
use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use http::Method;
use maud::{Markup, html};
use serde::Deserialize;

use super::context::{PageContext, Payload};
use super::form::Form;
use super::format;
use super::page::{Flash, FormOutcome, live, redirect_with_flash, render_page};
use crate::rpc::template::encode;

const SERVICE: &str = "replica";
const PATH: &str = "/ui/store";

#[derive(Debug, Default, Deserialize)]
pub(super) struct StoreQuery {
    #[serde(default)]
    prefix: String,
    /// The cursor from the previous page.
    #[serde(default)]
    start: String,
}

pub(super) async fn page(
    context: PageContext,
    flash: Flash,
    Query(query): Query<StoreQuery>,
) -> Result<Response, Problem> {
    let start = if query.start.is_empty() {
        String::new()
    } else {
        format!("&start={}", encode(&query.start))
    };
    let path = format!("/v1/kv?limit=50&prefix={}{start}", encode(&query.prefix));
    let keys: Page = context.get(SERVICE, &path).await?;
    let main = html! {
        h1 { "Store" }
        form.row method="get" {
            label { "Key prefix" input name="prefix" value=(query.prefix) autocomplete="off"; }
            button { "Filter" }
        }
        (live("keys", "Keys in byte order", &html! {
            (table(&keys))
            @if let Some(next) = &keys.next {
                nav.pager { a href={ (PATH) "?prefix=" (encode(&query.prefix)) "&start=" (encode(next)) } { "Next page" } }
            }
        }))
        h2 { "Set a key" }
        form method="post" {
            label { "Key" input name="key" required autocomplete="off"; }
            label { "Value" textarea name="data" rows="3" {} }
            button { "Save" }
        }
    };
    Ok(render_page("Store", &flash, &main))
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
                        td.key { (format::expandable(&format!("key-{key}"), key)) }
                        @let binary = value_base64.as_ref().map(|bytes| format!("base64: {bytes}"));
                        td { (format::expandable(&format!("value-{key}"), value.as_deref().or(binary.as_deref()).unwrap_or_default())) }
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

pub(super) async fn put(context: PageContext, form: Form) -> Result<Response, Problem> {
    let path = format!("/v1/kv/{}", encode(form.get("key")));
    context.request(SERVICE, Method::PUT, &path, Payload::text(form.get("data"))).await?;
    Ok(redirect_with_flash(PATH, FormOutcome::Stored, 1))
}

pub(super) async fn delete(context: PageContext, form: Form) -> Result<Response, Problem> {
    form.require_confirmation()?;
    // The key is already percent-encoded, as the list returned it.
    let path = format!("/v1/kv/{}", form.get("key"));
    context.request(SERVICE, Method::DELETE, &path, Payload::default()).await?;
    Ok(redirect_with_flash(PATH, FormOutcome::Deleted, 1))
}
