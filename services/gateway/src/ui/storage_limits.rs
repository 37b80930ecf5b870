//! The broker's storage limits and their usage, below the list of topics.

use api::broker::{STORAGE_LIMITS, StorageLimitList, StorageLimitView};
use chassis::Caller;
use maud::{Html, html};

use super::context::PageContext;
use super::deletion::{Kind, Target};
use super::format::{self, Tone};
use super::page::{actions_header, live};

/// Renders nothing unless the broker has storage limits.
pub(super) async fn section(context: &PageContext) -> Html {
    // An older broker has no such route. The list on the same page shows any other failure.
    let list = context.get::<StorageLimitList>("broker", STORAGE_LIMITS).await.unwrap_or_default();
    if list.storage_limits.is_empty() {
        return Html::default();
    }
    let table = html! {
        table {
            thead {
                tr {
                    th { "Prefix" } th.number { "Used" } th.number { "Limit" } th { "Usage" }
                    th { "State" } (actions_header())
                }
            }
            tbody { @for limit in &list.storage_limits { (row(&context.caller, limit)) } }
        }
    };
    live("storage-limits", "Storage limits", &table)
}

fn row(caller: &Caller, limit: &StorageLimitView) -> Html {
    let state = if limit.is_reached() {
        format::badge(Tone::Bad, "rejects writes")
    } else if limit.is_nearly_reached() {
        format::badge(Tone::Warning, "nearly reached")
    } else {
        format::badge(Tone::Good, "ok")
    };
    let percent = limit.used_percent();
    html! {
        tr data-testid={ "storage-limit-" (limit.prefix) } {
            td { (limit.prefix) }
            td.number { (format::bytes(limit.used_bytes)) }
            td.number { (format::bytes(limit.bytes)) }
            td { meter max="100" high="80" value=(percent) aria-label="Usage" {} " " (percent) "%" }
            td { (state) }
            td.action { (Target::new(Kind::StorageLimit, limit.prefix.as_bytes()).button(caller)) }
        }
    }
}
