//! The queue pages: statistics, waiting messages, and forms to send, redrive and purge.

mod routing;

use api::broker::latest::{QueueList, QueueView};
use api::broker::{Overflow, Peeked, Purged, QUEUES, Redriven};
use api::headers::PRIORITY;
use axum::response::Response;
use chassis::extract::{Path, Query};
use chassis::problem::Problem;
use client::broker::QueueDetails;
use http::{HeaderName, HeaderValue, Method};
use maud::{Markup, html};

use super::clients::consumers::{self, ConsumedBy};
use super::context::{PageContext, Payload};
use super::form::Form;
use super::history::Series;
use super::page::{Flash, FormOutcome, live, redirect_with_flash, render_page};
use super::pager::Pager;
use super::{Dashboard, broker_lists, capture, chart, format, notation, paths};
use crate::rpc::template::encode;

const SERVICE: &str = "broker";
/// Number of messages that a queue's page shows.
const PEEK_LIMIT: u32 = 50;
/// Maximum length of the name of a queue without options.
const MAX_PLAIN_NAME_BYTES: usize = 80;

pub(super) async fn list(
    context: PageContext,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let broker = context.reader(SERVICE).await?;
    let lists = broker_lists::read::<QueueList>(&context, &broker, QUEUES).await?;
    let mut queues: Vec<QueueView> = lists.into_iter().flat_map(|list| list.queues).collect();
    queues.retain(|queue| pager.matches(&queue.name));
    queues.sort_by(|a, b| format::natural_order(&a.name, &b.name));
    let (queues, links) = pager.select(&queues);
    let rows = queues.iter().map(|queue| (queue, context.dashboard.queue_series(queue)));
    let table = html! {
        table {
            thead {
                tr {
                    th { "Queue" } th.number { "Messages" } th.number { "Ready" } th.number { "In flight" }
                    th.number { "Delayed" } th.number { "Sent" } th.number { "Acked" } th.number { "Oldest" }
                    th.number { "Dead-lettered" } th.number { "Dropped" }
                }
            }
            tbody {
                @for (queue, series) in rows {
                    @let stats = &queue.stats;
                    tr data-testid={ "queue-" (queue.name) } {
                        td.label { a href=(paths::queue(&queue.name)) { (notation::name(&queue.name)) } }
                        td.number { (format::count(stats.messages)) }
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
        @if queues.is_empty() { p.quiet { "No queues." } }
        (links)
    };
    let create = html! {
        form.row method="post" {
            label { "New queue" input name="name" required autocomplete="off"; }
            button { "Create" }
        }
    };
    let main = html! {
        h1 { "Queues" }
        (pager.filter_form("Name contains", &Markup::default()))
        (live("queues", "Queues by name", &table))
        @if context.shows_actions() {
            h2 { "Create a queue" }
            (create)
        }
    };
    Ok(render_page("Queues", &flash, &main))
}

pub(super) async fn detail(
    context: PageContext,
    Path(name): Path<String>,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let path = path_of(&name);
    let peek = format!("{path}/peek?limit={PEEK_LIMIT}");
    let broker = context.reader(SERVICE).await?;
    let (details, peeked, routing, capture) = tokio::join!(
        broker.get::<QueueDetails>(&path),
        broker.get::<Peeked>(&peek),
        Box::pin(routing::sections(&broker, &path, &pager)),
        Box::pin(capture::section(&broker, &path)),
    );
    let details = details?;
    let queue = &details.queue;
    let series = context.dashboard.queue_series(queue);
    let consumers = consumers::section(&context, ConsumedBy::Queue(&name)).await;
    let messages = match &peeked {
        Ok(Peeked { messages }) => html! {
            @if !messages.is_empty() { (context.dashboard.queue_messages(messages)) }
            p.quiet { "Showing " (messages.len()) " of " (format::count(queue.stats.messages)) " messages." }
        },
        // A user with only write access still sees the rest of the page.
        Err(problem) => html! { p.problem { (problem.details().detail) } },
    };
    let main = html! {
        h1 { "Queue " (notation::name(&queue.name)) }
        (live("depth", "Statistics", &statistics(queue, details.pinned_bytes, &series)))
        (live("settings", "Settings", &settings(&details)))
        (capture)
        (consumers)
        (routing)
        (live("waiting", "Messages in delivery order", &messages))
        @if context.shows_actions() {
            h2 { "Actions" }
            (forms(queue))
        }
    };
    Ok(render_page(&format!("Queues: {name}"), &flash, &main))
}

fn statistics(queue: &QueueView, pinned_bytes: Option<u64>, series: &Series) -> Markup {
    let stats = &queue.stats;
    html! {
        dl {
            (format::fact("Messages", &html! { (format::count(stats.messages)) " (" (format::bytes(stats.bytes)) ")" }))
            (format::fact("Pinned in the log", &html! { (format::maybe(pinned_bytes, format::bytes)) }))
            (format::fact("Ready", &html! { (format::count(stats.ready)) }))
            (format::fact("In flight", &html! { (format::count(stats.in_flight)) }))
            (format::fact("Delayed", &html! { (format::count(stats.delayed)) }))
            (format::fact("Oldest", &html! { (format::maybe(stats.oldest_age_seconds, format::seconds)) }))
            (format::fact("Redelivered", &html! { (format::count(stats.redelivered)) }))
            (format::fact("Dead-lettered", &html! { (format::count(stats.dead_lettered)) }))
            (format::fact("Dropped (expired)", &html! { (format::count(stats.expired)) }))
            (format::fact("Dropped (max deliveries)", &html! { (format::count(stats.discarded)) }))
            (format::fact("Dropped (queue full)", &html! { (format::count(stats.dropped)) }))
            (format::fact("Rejected (queue full)", &html! { (format::count(stats.refused)) }))
            @if let Some(leader) = queue.placement.as_ref().and_then(|group| group.leader.as_ref()) {
                (format::fact("Leader", &html! { (leader) }))
            }
            @if let Some(term) = queue.placement.as_ref().and_then(|group| group.term) {
                (format::fact("Term", &html! { (term) }))
            }
        }
        @if stats.by_priority.len() > 1 {
            table {
                thead { tr { th.number { "Priority" } th.number { "Ready" } th.number { "In flight" } th.number { "Delayed" } } }
                tbody {
                    @for depth in &stats.by_priority {
                        tr {
                            td.number { (depth.priority) } td.number { (format::count(depth.ready)) }
                            td.number { (format::count(depth.in_flight)) } td.number { (format::count(depth.delayed)) }
                        }
                    }
                }
            }
        }
        div.charts {
            (chart::over_time("Messages", &[("all", series.values(MESSAGES))]))
            (chart::over_time("Messages per second", &[("sent", series.rates(SENT)), ("acked", series.rates(ACKED))]))
        }
    }
}

/// Shows exact values, unlike the statistics.
fn settings(details: &QueueDetails) -> Markup {
    let spec = &details.queue.config;
    let seconds = |seconds: f64| format!("{seconds} s");
    let overflow = match spec.overflow.unwrap_or_default() {
        Overflow::Reject => "reject",
        Overflow::DropOldest => "drop oldest",
    };
    let facts = [
        ("Ack deadline", format::maybe(spec.ack_deadline_seconds, seconds)),
        ("Max deliveries", format::limit(spec.max_deliveries.map(|max| format::count(max.into())))),
        ("Retry backoff", format::maybe(spec.retry.as_ref(), format::backoff)),
        ("Message TTL", format::limit(spec.message_ttl_seconds.map(seconds))),
        ("Delay", format::maybe(spec.delay_ms, |ms| format!("{ms} ms"))),
        ("Deduplication window", format::maybe(spec.dedup_window_seconds, seconds)),
        ("Capacity (messages)", format::limit(spec.capacity.messages.map(format::count))),
        ("Capacity (bytes)", format::limit(spec.capacity.bytes.map(format::count))),
        ("Overflow", overflow.to_owned()),
        ("Max in flight", format::limit(spec.max_in_flight.map(format::count))),
        ("Max priority", format::maybe(spec.max_priority, |priority| priority.to_string())),
        ("FIFO", format::yes_or_no(spec.fifo)),
        ("Replicas", format::maybe(spec.replicas, |replicas| replicas.to_string())),
    ];
    let dead_letter = html! {
        @match &spec.dead_letter {
            Some(dead) => { a href=(paths::queue(dead)) { (notation::name(dead)) } }
            None => { "none" }
        }
    };
    html! {
        dl {
            (format::fact("Dead-letter queue", &dead_letter))
            @for (name, value) in &facts { (format::fact(name, &html! { (value) })) }
            (routing::option_facts(details))
        }
    }
}

fn forms(queue: &QueueView) -> Markup {
    let url = |action: &str| format!("{}/{action}", paths::queue(&queue.name));
    html! {
        form method="post" action=(url("send")) {
            label { "Message" textarea name="data" rows="3" required {} }
            div.row {
                label { "Type" select name="type" { option { "application/json" } option { "text/plain" } } }
                label { "Priority" input name="priority" type="number" min="0" max=(queue.config.max_priority.unwrap_or(9)) value="0"; }
                button { "Send" }
            }
        }
        form.row method="post" action=(url("redrive")) {
            button {
                @match &queue.config.dead_letter {
                    Some(dead) => { "Redrive this queue's dead letters from " (dead) }
                    None => { "Redrive dead letters to their sources" }
                }
            }
        }
        form.row method="post" action=(url("purge")) {
            label.check { input type="checkbox" name="sure" value="yes" required; "Confirm" }
            button.danger { "Purge all messages" }
        }
    }
}

pub(super) async fn create(context: PageContext, form: Form) -> Result<Response, Problem> {
    let name = form.get("name").trim();
    // The broker accepts any other name only with `options`, which a broker of an older release rejects.
    let is_plain = name.len() <= MAX_PLAIN_NAME_BYTES
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let settings = if is_plain { "{}" } else { r#"{"options": {}}"# };
    let done = context.create(SERVICE, &path_of(name), Payload::json(settings)).await?;
    Ok(redirect_with_flash(&paths::queue(name), done, 0))
}

pub(super) async fn send(
    context: PageContext,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    let mut message = Payload::message(&form);
    if let Ok(priority) = HeaderValue::from_str(form.get("priority")) {
        message.headers.insert(HeaderName::from_static(PRIORITY), priority);
    }
    let path = format!("{}/messages", path_of(&name));
    context.request(SERVICE, Method::POST, &path, message).await?;
    Ok(redirect_with_flash(&paths::queue(&name), FormOutcome::Sent, 1))
}

pub(super) async fn redrive(
    context: PageContext,
    Path(name): Path<String>,
    _: Form,
) -> Result<Response, Problem> {
    let path = format!("{}/redrive", path_of(&name));
    let response = context.request(SERVICE, Method::POST, &path, Payload::json("{}")).await?;
    let redriven: Redriven = serde_json::from_slice(&response.body).unwrap_or_default();
    Ok(redirect_with_flash(&paths::queue(&name), FormOutcome::Redriven, redriven.moved))
}

pub(super) async fn purge(
    context: PageContext,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    form.require_confirmation()?;
    let path = format!("{}/purge", path_of(&name));
    let response = context.request(SERVICE, Method::POST, &path, Payload::json("{}")).await?;
    let purged: Purged = serde_json::from_slice(&response.body).unwrap_or_default();
    Ok(redirect_with_flash(&paths::queue(&name), FormOutcome::Purged, purged.removed))
}

fn path_of(name: &str) -> String {
    format!("/v1/queues/{}", encode(name))
}

/// Indexes of the counters in a queue's series.
const MESSAGES: usize = 0;
const SENT: usize = 1;
const ACKED: usize = 2;

impl Dashboard {
    fn queue_series(&self, queue: &QueueView) -> Series {
        let stats = &queue.stats;
        let counts = [stats.messages, stats.sent, stats.acked].map(|count| count as f64);
        // A re-created queue starts a new series.
        let name = format!("queue/{}/{}", queue.name, queue.created_at);
        self.history.record(&name, self.clock.now(), &counts)
    }
}
