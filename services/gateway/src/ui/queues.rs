//! Queues: how deep and how fast, what waits in them, and what to do about it.

use api::broker::{Peeked, Purged, QueueList, QueueView, Redriven};
use api::headers::PRIORITY;
use axum::response::Response;
use bytes::Bytes;
use chassis::extract::Path;
use chassis::problem::Problem;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use maud::{Markup, html};

use super::context::Visitor;
use super::form::Form;
use super::history::Course;
use super::page::{Done, Ended, live, page, then};
use super::{Dashboard, chart, format};
use crate::rpc::template::encode;

const SERVICE: &str = "broker";
/// Messages that a page shows of what waits.
const PEEKED: u32 = 50;

pub(super) async fn list(visitor: Visitor, ended: Ended) -> Result<Response, Problem> {
    let QueueList { mut queues } = visitor.look(SERVICE, "/v1/queues").await?;
    queues.sort_by(|a, b| format::natural_order(&a.name, &b.name));
    let rows = queues.iter().map(|queue| (queue, visitor.dashboard.course(queue)));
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
                @for (queue, course) in rows {
                    @let stats = &queue.stats;
                    tr data-testid={ "queue-" (queue.name) } {
                        td { a href={ "/ui/queues/" (encode(&queue.name)) } { (queue.name) } }
                        td.number { (format::count(stats.messages)) }
                        td.number { (format::count(stats.ready)) }
                        td.number { (format::count(stats.in_flight)) }
                        td.number { (format::count(stats.delayed)) }
                        td.number { (format::rate(course.rate(SENT))) }
                        td.number { (format::rate(course.rate(ACKED))) }
                        td.number { (format::maybe(stats.oldest_age_seconds, format::seconds)) }
                        td.number.bad[0 < stats.dead_lettered] { (format::count(stats.dead_lettered)) }
                        td.number.bad[stats.lost() > 0] { (format::count(stats.lost())) }
                    }
                }
            }
        }
        @if queues.is_empty() { p.quiet { "No queues." } }
    };
    let create = html! {
        form.row method="post" {
            label { "New queue" input name="name" required autocomplete="off"; }
            button { "Create" }
        }
    };
    Ok(page(
        "Queues",
        &ended,
        &html! { h1 { "Queues" } (live("queues", "All queues", &table)) (create) },
    ))
}

pub(super) async fn one(
    visitor: Visitor,
    Path(name): Path<String>,
    ended: Ended,
) -> Result<Response, Problem> {
    let path = path_of(&name);
    let peek = format!("{path}/peek?limit={PEEKED}");
    let broker = visitor.reader(SERVICE).await?;
    let (queue, peeked) = tokio::join!(broker.get::<QueueView>(&path), broker.get::<Peeked>(&peek));
    let queue = queue?;
    let course = visitor.dashboard.course(&queue);
    let messages = match &peeked {
        Ok(Peeked { messages }) => html! {
            @if !messages.is_empty() { (visitor.dashboard.peeked(messages)) }
            p.quiet { "Showing " (messages.len()) " of " (format::count(queue.stats.messages)) " messages." }
        },
        // Who may only write sees the rest of the page.
        Err(problem) => html! { p.problem { (problem.details().detail) } },
    };
    let main = html! {
        h1 { "Queue " (queue.name) }
        (live("depth", "Statistics", &now(&queue, &course)))
        (live("waiting", "Messages in delivery order", &messages))
        h2 { "Actions" }
        (forms(&queue))
    };
    Ok(page(&format!("Queues: {name}"), &ended, &main))
}

fn now(queue: &QueueView, course: &Course) -> Markup {
    let stats = &queue.stats;
    html! {
        dl {
            (format::fact("Messages", &html! { (format::count(stats.messages)) " (" (format::bytes(stats.bytes)) ")" }))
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
            @if let Some(dead) = &queue.config.dead_letter {
                (format::fact("Dead-letter queue", &html! { a href={ "/ui/queues/" (encode(dead)) } { (dead) } }))
            }
        }
        @if 1 < stats.by_priority.len() {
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
            (chart::over_time("Messages", &[("all", course.values(MESSAGES))]))
            (chart::over_time("Messages per second", &[("sent", course.rates(SENT)), ("acked", course.rates(ACKED))]))
        }
    }
}

fn forms(queue: &QueueView) -> Markup {
    let at = |what: &str| format!("/ui/queues/{}/{what}", encode(&queue.name));
    html! {
        form method="post" action=(at("send")) {
            label { "Message" textarea name="data" rows="3" required {} }
            div.row {
                label { "Type" select name="type" { option { "application/json" } option { "text/plain" } } }
                label { "Priority" input name="priority" type="number" min="0" max=(queue.config.max_priority.unwrap_or(9)) value="0"; }
                button { "Send" }
            }
        }
        form.row method="post" action=(at("redrive")) {
            button {
                @match &queue.config.dead_letter {
                    Some(dead) => { "Redrive this queue's dead letters from " (dead) }
                    None => { "Redrive dead letters to their sources" }
                }
            }
        }
        form.row method="post" action=(at("purge")) {
            label.check { input type="checkbox" name="sure" value="yes" required; "Confirm" }
            button.danger { "Purge all messages" }
        }
    }
}

pub(super) async fn create(visitor: Visitor, form: Form) -> Result<Response, Problem> {
    let name = form.get("name").trim();
    let done = visitor.create(SERVICE, &path_of(name), as_json("{}")).await?;
    Ok(then(&page_of(name), done, 0))
}

pub(super) async fn send(
    visitor: Visitor,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    let (mut headers, body) = typed(&form);
    if let Ok(priority) = HeaderValue::from_str(form.get("priority")) {
        headers.insert(HeaderName::from_static(PRIORITY), priority);
    }
    let path = format!("{}/messages", path_of(&name));
    visitor.act(SERVICE, (Method::POST, &path), (headers, body)).await?;
    Ok(then(&page_of(&name), Done::Sent, 1))
}

pub(super) async fn redrive(
    visitor: Visitor,
    Path(name): Path<String>,
    _: Form,
) -> Result<Response, Problem> {
    let path = format!("{}/redrive", path_of(&name));
    let answer = visitor.act(SERVICE, (Method::POST, &path), as_json("{}")).await?;
    let redriven: Redriven = serde_json::from_slice(&answer).unwrap_or_default();
    Ok(then(&page_of(&name), Done::Redriven, redriven.moved))
}

pub(super) async fn purge(
    visitor: Visitor,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    form.is_meant()?;
    let path = format!("{}/purge", path_of(&name));
    let answer = visitor.act(SERVICE, (Method::POST, &path), as_json("{}")).await?;
    let purged: Purged = serde_json::from_slice(&answer).unwrap_or_default();
    Ok(then(&page_of(&name), Done::Purged, purged.removed))
}

fn path_of(name: &str) -> String {
    format!("/v1/queues/{}", encode(name))
}

fn page_of(name: &str) -> String {
    format!("/ui/queues/{}", encode(name))
}

pub(super) fn as_json(text: &'static str) -> (HeaderMap, Bytes) {
    let json = HeaderValue::from_static("application/json");
    (HeaderMap::from_iter([(header::CONTENT_TYPE, json)]), Bytes::from_static(text.as_bytes()))
}

/// The message of a form.
pub(super) fn typed(form: &Form) -> (HeaderMap, Bytes) {
    let kind = match form.get("type") {
        "application/json" => HeaderValue::from_static("application/json"),
        _ => HeaderValue::from_static("text/plain; charset=utf-8"),
    };
    let data = Bytes::from(form.get("data").to_owned());
    (HeaderMap::from_iter([(header::CONTENT_TYPE, kind)]), data)
}

/// What is remembered of a queue.
const MESSAGES: usize = 0;
const SENT: usize = 1;
const ACKED: usize = 2;

impl Dashboard {
    fn course(&self, queue: &QueueView) -> Course {
        let stats = &queue.stats;
        let counts = [stats.messages, stats.sent, stats.acked].map(|count| count as f64);
        // A re-created queue starts a new series.
        self.history.note(
            &format!("queue/{}/{}", queue.name, queue.created_at),
            self.clock.now(),
            &counts,
        )
    }
}
