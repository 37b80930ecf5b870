//! The reasons for which a message was dead-lettered: the broker's own record, and AMQP's `x-death`.

use ::amqp::{FieldTable, Value};
use api::broker::DeadLetter;
use maud::{Html, html};

use super::amqp;
use super::attributes::{self, DecodedAttributes};
use crate::ui::format;

/// Number of entries of `x-death` that have a line of their own.
const LISTED_DEATHS: usize = 5;

/// Renders nothing for a message that was never dead-lettered. `id` must be unique on the page.
pub(super) fn render(id: &str, origin: Option<&DeadLetter>, decoded: &DecodedAttributes) -> Html {
    let newest_death = decoded.deaths.first();
    let origin = origin.filter(|origin| !newest_death.is_some_and(|entry| repeats(entry, origin)));
    html! {
        @if let Some(origin) = origin { div { (origin_line(origin)) } }
        @for entry in decoded.deaths.iter().take(LISTED_DEATHS) { div { (death_line(entry)) } }
        @if !decoded.deaths.is_empty() {
            details id={ "x-death-" (id) } {
                summary.quiet { "x-death" }
                (attributes::fields(&format!("{id}-death"), &decoded.death_headers))
            }
        }
    }
}

/// Returns true if an entry of `x-death` describes the same move as the broker's own record.
fn repeats(entry: &FieldTable, origin: &DeadLetter) -> bool {
    let queue = entry.get("queue");
    let name = queue.as_ref().and_then(Value::as_str);
    origin.failure.is_none() && name.is_some_and(|name| origin.source == format!("queue/{name}"))
}

fn origin_line(origin: &DeadLetter) -> Html {
    let DeadLetter { source, reason, failure, deliveries, moved_at, .. } = origin;
    html! {
        strong { (reason) } " after " (deliveries) (if *deliveries == 1 { " delivery" } else { " deliveries" })
        " from " code.data { (source) }
        @if let Some(failure) = failure { ": " (failure) }
        " " time.quiet { (moved_at) }
    }
}

/// Renders an entry of `x-death`. A publisher can send the header too, so any field may be missing.
fn death_line(entry: &FieldTable) -> Html {
    let text = |name| entry.get(name).map(|value| amqp::text(&value));
    let count = entry.get("count").and_then(|count| count.as_integer()).unwrap_or(1);
    let keys: Vec<String> = match entry.get("routing-keys") {
        Some(Value::Array(keys)) => keys.iter().map(|key| amqp::text(&key)).collect(),
        _ => Vec::new(),
    };
    let exchange = text("exchange").filter(|name| !name.is_empty());
    html! {
        strong { (text("reason").as_deref().unwrap_or("dead-lettered")) }
        @if count > 1 { " " (format::count(count.unsigned_abs())) " times" }
        @if let Some(queue) = text("queue") { " in " code.data { (queue) } }
        @if let Some(exchange) = exchange {
            ", published to " code.data { (exchange) }
            @if keys.iter().any(|key| !key.is_empty()) {
                " with key " (format::first_few(&keys, LISTED_DEATHS, |key| html! { code.data { (key) } }))
            }
        }
        @if let Some(time) = text("time") { " " time.quiet { (time) } }
    }
}
