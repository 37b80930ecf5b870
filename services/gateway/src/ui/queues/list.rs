//! The list of queues, and the form that creates one.

use api::broker::QUEUES;
use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use client::broker::QueueDetails;
use maud::{Html, html};
use serde::Deserialize;

use super::{ACKED, SENT, SERVICE, path_of};
use crate::ui::broker_lists::{self, BrokerList};
use crate::ui::clients::counts::ConsumerCounts;
use crate::ui::context::{PageContext, Payload};
use crate::ui::form::Form;
use crate::ui::order::{Order, SortKey};
use crate::ui::page::{Flash, live, redirect_with_flash, render_page};
use crate::ui::pager::Pager;
use crate::ui::{Dashboard, format, notation, paths};

/// Maximum length of the name of a queue without options.
const MAX_PLAIN_NAME_BYTES: usize = 80;

#[derive(Deserialize)]
struct QueueListResponse {
    queues: Vec<QueueDetails>,
}

impl BrokerList for QueueListResponse {}

pub(in crate::ui) async fn page(
    context: PageContext,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let broker = context.reader(SERVICE).await?;
    let lists = broker_lists::read::<QueueListResponse>(&context, &broker, QUEUES).await?;
    let mut queues: Vec<QueueDetails> = lists.into_iter().flat_map(|list| list.queues).collect();
    queues.retain(|details| pager.matches(&details.queue.name));
    let counts = if broker.has_node_routes() && !queues.is_empty() {
        ConsumerCounts::of_queues(&context).await
    } else {
        ConsumerCounts::default()
    };
    let sorted = pager.order().sorted(&queues, |details| SortKey {
        name: &details.queue.name,
        depth: Some(details.queue.stats.messages),
        consumers: Some(counts.queue(&details.queue.name, details.consumers).known),
    });
    let (rows, links) = pager.select(&sorted);
    let content = html! {
        @if rows.is_empty() { p.quiet { "No queues." } }
        @else { (table(&context.dashboard, &pager, rows, &counts)) (links) }
    };
    let main = html! {
        h1 { "Queues" }
        (pager.filter_form("Name contains", &Html::default()))
        (live("queues", &pager.order().title("Queues", "depth"), &content))
        @if context.shows_actions() {
            h2 { "Create a queue" }
            form.row method="post" {
                label { "New queue" input name="name" required autocomplete="off"; }
                button { "Create" }
            }
        }
    };
    Ok(render_page("Queues", &flash, &main))
}

fn table(
    dashboard: &Dashboard,
    pager: &Pager,
    queues: &[&QueueDetails],
    counts: &ConsumerCounts,
) -> Html {
    html! {
        table {
            thead {
                tr {
                    (pager.header("Queue", Order::Name)) (pager.header("Messages", Order::Depth)) (pager.header("Consumers", Order::Consumers))
                    th.number { "Ready" } th.number { "In flight" } th.number { "Delayed" } th.number { "Sent" } th.number { "Acked" }
                    th.number { "Oldest" } th.number { "Dead-lettered" } th.number { "Dropped" }
                }
            }
            tbody {
                @for QueueDetails { queue, consumers, .. } in queues {
                    @let stats = &queue.stats;
                    @let series = dashboard.queue_series(queue);
                    tr data-testid={ "queue-" (queue.name) } {
                        td.label { a href=(paths::queue(&queue.name)) { (notation::name(&queue.name)) } }
                        td.number { (format::count(stats.messages)) }
                        td.number { (counts.queue(&queue.name, *consumers).render()) }
                        td.number { (format::count(stats.ready)) }
                        td.number { (format::count(stats.in_flight)) }
                        td.number { (format::count(stats.delayed)) }
                        td.number { (format::rate(series.rate(SENT))) }
                        td.number { (format::rate(series.rate(ACKED))) }
                        td.number { (format::maybe(stats.oldest_age_seconds, format::seconds)) }
                        td.number.bad[stats.dead_lettered > 0] { (format::count(stats.dead_lettered)) }
                        td.number.bad[stats.lost() > 0] { (format::count(stats.lost())) }
                    }
                }
            }
        }
    }
}

pub(in crate::ui) async fn create(context: PageContext, form: Form) -> Result<Response, Problem> {
    let name = form.get("name").trim();
    // The broker accepts any other name only with `options`, which a broker of an older release rejects.
    let is_plain = name.len() <= MAX_PLAIN_NAME_BYTES
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let settings = if is_plain { "{}" } else { r#"{"options": {}}"# };
    let done = context.create(SERVICE, &path_of(name), Payload::json(settings)).await?;
    Ok(redirect_with_flash(&paths::queue(name), done, 0))
}
