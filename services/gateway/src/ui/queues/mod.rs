//! The page of a queue: statistics, waiting messages, and forms to send, redrive and purge.

pub(super) mod list;
mod routing;

use api::auth::Role;
use api::broker::latest::QueueView;
use api::broker::{Overflow, Peeked, Purged, Redriven};
use api::headers::PRIORITY;
use axum::response::Response;
use chassis::Caller;
use chassis::extract::{Path, Query};
use chassis::problem::Problem;
use client::broker::QueueDetails;
use http::{HeaderName, HeaderValue, Method, Uri};
use maud::{Html, html};

use super::clients::consumers::{self, ConsumedBy};
use super::context::{PageContext, Payload};
use super::deletion::{Kind, Target};
use super::form::Form;
use super::history::Series;
use super::page::{Flash, FormOutcome, heading, live, redirect_with_flash, render_page};
use super::pager::Pager;
use super::{Dashboard, capture, chart, format, notation, paths};
use crate::rpc::template::encode;

const SERVICE: &str = "broker";
/// Number of messages that a queue's page shows at first.
const PEEK_LIMIT: usize = 10;
/// Number of messages that it shows with `?messages=more`.
const LONG_PEEK_LIMIT: usize = 50;

pub(super) async fn detail(
    context: PageContext,
    Path(name): Path<String>,
    uri: Uri,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let path = path_of(&name);
    let shows_more = notation::query_name(&uri, "messages") == b"more";
    let peek =
        format!("{path}/peek?limit={}", if shows_more { LONG_PEEK_LIMIT } else { PEEK_LIMIT });
    let delete_button = |kind| Target::new(kind, name.as_bytes()).button(&context.caller);
    let broker = context.reader(SERVICE).await?;
    let (details, peeked, routing, capture) = tokio::join!(
        broker.get::<QueueDetails>(&path),
        broker.get::<Peeked>(&peek),
        Box::pin(routing::sections(&broker, &path, &pager)),
        Box::pin(capture::section(&broker, &path, delete_button(Kind::QueueCapture))),
    );
    let details = details?;
    let queue = &details.queue;
    let series = context.dashboard.queue_series(queue);
    let consumers = consumers::section(&context, ConsumedBy::Queue(&name)).await;
    let messages = match &peeked {
        Ok(Peeked { messages }) if messages.is_empty() => Html::default(),
        Ok(Peeked { messages }) => html! {
            (context.dashboard.queue_messages(messages))
            @if queue.stats.messages > messages.len() as u64 {
                nav.pager aria-label="Messages" {
                    span.quiet { "Showing " (messages.len()) " of " (format::count(queue.stats.messages)) " messages." }
                    @if !shows_more && messages.len() == PEEK_LIMIT { a href={ (paths::queue(&name)) "?messages=more" } { "Show more" } }
                }
            }
        },
        // A user with only write access still sees the rest of the page.
        Err(problem) => html! { p.problem { (problem.details().detail) } },
    };
    let main = html! {
        (heading(&html! { "Queue " (notation::name(&queue.name)) }, &delete_button(Kind::Queue)))
        (live("depth", "Statistics", &statistics(queue)))
        (live("waiting", "Messages in delivery order", &messages))
        (consumers)
        (routing)
        (capture)
        (live("traffic", "Traffic", &charts(&series)))
        (live("settings", "Settings", &settings(&details)))
        (live("replication", "Replication", &replication(&details)))
        @if context.shows_actions() {
            h2 { "Actions" }
            (forms(&context.caller, queue))
        }
    };
    Ok(render_page(&format!("Queues: {name}"), &flash, &main))
}

fn statistics(queue: &QueueView) -> Html {
    let stats = &queue.stats;
    // Most queues never count any of these.
    let rare_counts = [
        ("Delayed", stats.delayed),
        ("Redelivered", stats.redelivered),
        ("Dead-lettered", stats.dead_lettered),
        ("Dropped (expired)", stats.expired),
        ("Dropped (max deliveries)", stats.discarded),
        ("Dropped (queue full)", stats.dropped),
        ("Rejected (queue full)", stats.refused),
    ];
    html! {
        dl {
            (format::fact("Messages", &html! { (format::count(stats.messages)) " (" (format::bytes(stats.bytes)) ")" }))
            (format::fact("Ready", &html! { (format::count(stats.ready)) }))
            (format::fact("In flight", &html! { (format::count(stats.in_flight)) }))
            (format::fact("Oldest", &html! { (format::maybe(stats.oldest_age_seconds, format::seconds)) }))
            @for (name, count) in rare_counts { @if count > 0 { (format::fact(name, &html! { (format::count(count)) })) } }
        }
        @if stats.by_priority.len() > 1 {
            table.collection {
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
    }
}

fn charts(series: &Series) -> Html {
    html! {
        div.charts {
            (chart::over_time("Messages", &[("all", series.values(MESSAGES))]))
            (chart::over_time("Messages per second", &[("sent", series.rates(SENT)), ("acked", series.rates(ACKED))]))
        }
    }
}

fn replication(details: &QueueDetails) -> Html {
    let Some(group) = &details.queue.placement else { return Html::default() };
    let replicas = format::replicas(&group.replicas.len().to_string(), group.wanted.into());
    html! {
        dl {
            (format::fact("Replicas", &html! { (replicas) " (" (group.replicas.join(", ")) ")" }))
            (format::fact("Leader", &html! { (group.leader.as_deref().unwrap_or("–")) }))
            @if let Some(term) = group.term { (format::fact("Term", &html! { (term) })) }
            @if let Some(bytes) = details.pinned_bytes { (format::fact("Pinned in the log", &html! { (format::bytes(bytes)) })) }
        }
    }
}

/// Shows exact values, unlike the statistics.
fn settings(details: &QueueDetails) -> Html {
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
        ("Capacity (size)", format::limit(spec.capacity.bytes.map(format::exact_bytes))),
        ("Overflow", overflow.to_owned()),
        ("Max in flight", format::limit(spec.max_in_flight.map(format::count))),
        ("Max priority", format::maybe(spec.max_priority, |priority| priority.to_string())),
        ("FIFO", format::yes_or_no(spec.fifo)),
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

fn forms(caller: &Caller, queue: &QueueView) -> Html {
    html! {
        form method="post" action={ (paths::queue(&queue.name)) "/send" } {
            label { "Message" textarea name="data" rows="3" required {} }
            div.row {
                label { "Type" select name="type" { option { "application/json" } option { "text/plain" } } }
                label { "Priority" input name="priority" type="number" min="0" max=(queue.config.max_priority.unwrap_or(9)) value="0"; }
                button { "Send" }
            }
        }
        @if caller.may(Role::Admin, &queue.name).is_ok() { (admin_forms(queue)) }
    }
}

fn admin_forms(queue: &QueueView) -> Html {
    let url = |action: &str| format!("{}/{action}", paths::queue(&queue.name));
    html! {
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

pub(super) async fn send(
    context: PageContext,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    let mut message = Payload::message(&form);
    if let Ok(priority) = HeaderValue::from_bytes(form.get("priority").as_bytes()) {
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
