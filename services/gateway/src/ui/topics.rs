//! Topics: what is published, who is behind, and the messages themselves.

use api::broker::{SubscriptionList, TopicList, TopicView};
use api::headers::KEY;
use axum::response::Response;
use chassis::extract::{Path, Query};
use chassis::problem::Problem;
use http::{HeaderName, HeaderValue, Method};
use maud::{Markup, html};
use serde::Deserialize;

use super::context::Visitor;
use super::form::Form;
use super::history::Course;
use super::page::{Done, Ended, live, page, then};
use super::queues::{as_json, typed};
use super::recent::{self, RecentMessages};
use super::{Dashboard, chart, format, redact};
use crate::rpc::template::encode;

const SERVICE: &str = "broker";

/// Query parameters of a topic's page.
#[derive(Debug, Default, Deserialize)]
pub(super) struct TopicQuery {
    /// See [`recent::read`].
    #[serde(default)]
    before: String,
}

pub(super) async fn list(visitor: Visitor, ended: Ended) -> Result<Response, Problem> {
    let TopicList { mut topics } = visitor.look(SERVICE, "/v1/topics").await?;
    topics.sort_by(|a, b| format::natural_order(&a.name, &b.name));
    for topic in &mut topics {
        topic.subscriptions.sort_by(|a, b| format::natural_order(a, b));
    }
    let rows = topics.iter().map(|topic| (topic, visitor.dashboard.published(topic)));
    let table = html! {
        table {
            thead {
                tr {
                    th { "Topic" } th.number { "Partitions" } th.number { "Messages" } th.number { "Size" }
                    th.number { "Published" } th { "Subscriptions" }
                }
            }
            tbody {
                @for (topic, course) in rows {
                    tr data-testid={ "topic-" (topic.name) } {
                        td { a href=(page_of(&topic.name)) { (topic.name) } }
                        td.number { (topic.partitions) }
                        td.number { (format::count(topic.messages)) }
                        td.number { (format::bytes(topic.bytes)) }
                        td.number { (format::rate(course.rate(0))) }
                        td { (topic.subscriptions.join(", ")) }
                    }
                }
            }
        }
        @if topics.is_empty() { p.quiet { "No topics." } }
    };
    let create = html! {
        form.row method="post" {
            label { "New topic" input name="name" required autocomplete="off"; }
            label { "Partitions" input name="partitions" type="number" min="1" max="64" value="1"; }
            button { "Create" }
        }
    };
    Ok(page(
        "Topics",
        &ended,
        &html! { h1 { "Topics" } (live("topics", "All topics", &table)) (create) },
    ))
}

pub(super) async fn one(
    visitor: Visitor,
    Path(name): Path<String>,
    ended: Ended,
    Query(TopicQuery { before }): Query<TopicQuery>,
) -> Result<Response, Problem> {
    let broker = visitor.reader(SERVICE).await?;
    let topic: TopicView = broker.get(&path_of(&name)).await?;
    let subscriptions = format!("{}/subscriptions", path_of(&name));
    let (subscriptions, messages) = tokio::join!(
        broker.get::<SubscriptionList>(&subscriptions),
        recent::read(&broker, &topic, &before),
    );
    let messages = match &messages {
        Ok(RecentMessages { messages, older }) => html! {
            @if messages.is_empty() { p.quiet { "No messages in this range." } }
            @else { (visitor.dashboard.messages(messages)) }
            nav.pager aria-label="Messages" {
                @if !before.is_empty() { a href=(page_of(&name)) { "Newest" } }
                @if let Some(older) = older { a href={ (page_of(&name)) "?before=" (older) } { "Older" } }
            }
        },
        Err(problem) => html! { p.problem { (problem.details().detail) } },
    };
    let course = visitor.dashboard.published(&topic);
    let subscriptions = match subscriptions {
        Ok(list) => consumers(list),
        Err(problem) => html! { p.problem { (problem.details().detail) } },
    };
    let main = html! {
        h1 { "Topic " (topic.name) }
        (live("partitions", "Partitions", &partitions(&topic, &course)))
        (live("subscriptions", "Subscriptions", &subscriptions))
        (live("messages", "Messages, newest first", &messages))
        h2 { "Publish" }
        form method="post" action={ (page_of(&name)) "/publish" } {
            label { "Message" textarea name="data" rows="3" required {} }
            div.row {
                label { "Type" select name="type" { option { "application/json" } option { "text/plain" } } }
                label { "Key" input name="key" autocomplete="off" required[topic.compact_by_key]; }
                button { "Publish" }
            }
        }
    };
    Ok(page(&format!("Topics: {name}"), &ended, &main))
}

fn partitions(topic: &TopicView, course: &Course) -> Markup {
    html! {
        dl {
            (format::fact("Messages", &html! { (format::count(topic.messages)) " (" (format::bytes(topic.bytes)) ")" }))
            (format::fact("Oldest", &html! { (format::maybe(topic.oldest_age_seconds, format::seconds)) }))
        }
        table {
            thead {
                tr { th.number { "Partition" } th { "Leader" } th.number { "Term" } th { "Replicas" } th.number { "Earliest offset" } th.number { "Next offset" } th.number { "Messages" } th.number { "Size" } }
            }
            tbody {
                @for partition in &topic.partition_stats {
                    @let place = topic.placement.iter().find(|group| group.partition == Some(partition.partition));
                    tr {
                        td.number { (partition.partition) }
                        td { (place.and_then(|place| place.leader.as_deref()).unwrap_or("–")) }
                        td.number { (format::maybe(place.and_then(|place| place.term), format::count)) }
                        td { (place.map(|place| place.replicas.join(", ")).unwrap_or_default()) }
                        td.number { (partition.earliest) } td.number { (partition.next) }
                        td.number { (format::count(partition.messages)) } td.number { (format::bytes(partition.bytes)) }
                    }
                }
            }
        }
        (chart::over_time("Messages per second", &[("published", course.rates(0))]))
    }
}

fn consumers(mut list: SubscriptionList) -> Markup {
    list.subscriptions.sort_by(|a, b| format::natural_order(&a.name, &b.name));
    if list.subscriptions.is_empty() {
        return html! { p.quiet { "No subscriptions." } };
    }
    html! {
        table {
            thead {
                tr { th { "Subscription" } th.number { "Lag" } th.number { "In flight" } th.number { "Oldest" } th.number { "Redelivered" } th.number { "Dead-lettered" } th.number { "Dropped" } th { "Delivery" } }
            }
            tbody {
                @for subscription in &list.subscriptions {
                    @let stats = &subscription.stats;
                    tr {
                        td { (subscription.name) }
                        td.number { (format::count(stats.lag)) } td.number { (format::count(stats.in_flight)) }
                        td.number { (format::maybe(stats.oldest_unacked_seconds, format::seconds)) }
                        td.number { (format::count(stats.redelivered)) }
                        td.number.bad[0 < stats.dead_lettered] { (format::count(stats.dead_lettered)) }
                        td.number.bad[stats.lost() > 0] { (format::count(stats.lost())) }
                        td {
                            @match (&subscription.config.push, &subscription.push_paused, &subscription.push_failing) {
                                (None, ..) => "pull",
                                (Some(push), Some(_), _) => { span.bad { "paused" } " " (redact::url(&push.url)) }
                                (Some(push), None, Some(_)) => { span.bad { "failing" } " " (redact::url(&push.url)) }
                                (Some(push), None, None) => { (redact::url(&push.url)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

pub(super) async fn create(visitor: Visitor, form: Form) -> Result<Response, Problem> {
    let name = form.get("name").trim();
    let partitions: u32 = form.get("partitions").parse().unwrap_or(1);
    let (headers, _) = as_json("");
    let spec = format!("{{\"partitions\":{partitions}}}").into();
    let done = visitor.create(SERVICE, &path_of(name), (headers, spec)).await?;
    Ok(then(&page_of(name), done, 0))
}

pub(super) async fn publish(
    visitor: Visitor,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    let (mut headers, body) = typed(&form);
    if let Some(key) = HeaderValue::from_str(form.get("key")).ok().filter(|key| !key.is_empty()) {
        headers.insert(HeaderName::from_static(KEY), key);
    }
    let path = format!("{}/messages", path_of(&name));
    visitor.act(SERVICE, (Method::POST, &path), (headers, body)).await?;
    Ok(then(&page_of(&name), Done::Sent, 1))
}

pub(super) fn path_of(name: &str) -> String {
    format!("/v1/topics/{}", encode(name))
}

fn page_of(name: &str) -> String {
    format!("/ui/topics/{}", encode(name))
}

impl Dashboard {
    /// How many messages a topic ever got.
    fn published(&self, topic: &TopicView) -> Course {
        let next: u64 = topic.partition_stats.iter().map(|partition| partition.next).sum();
        self.history.note(
            &format!("topic/{}/{}", topic.name, topic.created_at),
            self.clock.now(),
            &[next as f64],
        )
    }
}
