//! Subscriptions: their tables, and the page of one with its settings and consumers.

use api::broker::Condition;
use api::broker::latest::{SubscriptionStats, SubscriptionView};
use axum::response::Response;
use chassis::extract::Path;
use chassis::problem::Problem;
use maud::{Html, html};
use serde::Deserialize;

use super::{GroupRow, Subscriptions};
use crate::rpc::template::encode;
use crate::ui::broker_lists::BrokerList;
use crate::ui::clients::consumers::{self, ConsumedBy};
use crate::ui::clients::counts::ConsumerCounts;
use crate::ui::context::PageContext;
use crate::ui::deletion::{Kind, Target};
use crate::ui::format::{self, Tone};
use crate::ui::order::{Order, SortKey};
use crate::ui::page::{Flash, heading, live, render_page};
use crate::ui::pager::PAGE_ROWS;
use crate::ui::{exchanges, notation, paths, redact};

/// A subscription with the setting that is not part of its `config`.
#[derive(Deserialize)]
pub(super) struct SubscriptionResponse {
    #[serde(flatten)]
    pub(super) view: SubscriptionView,
    pub(super) forward: Option<Forward>,
}

/// The subscriptions of one topic, or a page of those of all topics.
#[derive(Deserialize)]
pub(in crate::ui) struct SubscriptionListResponse {
    pub(super) subscriptions: Vec<SubscriptionResponse>,
    #[serde(default)]
    pub(super) unavailable: Vec<String>,
    pub(super) cursor: Option<String>,
}

impl BrokerList for SubscriptionListResponse {
    fn cursor(&self) -> Option<&str> {
        self.cursor.as_deref()
    }
}

/// The exchange to which a subscription publishes its messages.
#[derive(Deserialize)]
pub(super) struct Forward {
    exchange: String,
    routing_key: Option<String>,
}

pub(in crate::ui) fn state(subscription: &SubscriptionView) -> Html {
    let stats = &subscription.stats;
    if subscription.push_paused.is_some() {
        format::badge(Tone::Bad, "paused")
    } else if subscription.push_failing.is_some() {
        format::badge(Tone::Bad, "failing")
    } else if !subscription.paused.is_empty() {
        format::badge(Tone::Warning, "delayed")
    } else if stats.in_flight > 0 {
        format::badge(Tone::Good, "delivering")
    } else if stats.lag > 0 {
        format::badge(Tone::Neutral, "waiting")
    } else {
        format::badge(Tone::Good, "caught up")
    }
}

pub(super) fn row<'a>(
    subscription: &'a SubscriptionView,
    all: &Subscriptions,
    counts: &ConsumerCounts,
) -> GroupRow<'a> {
    let (kind, consumers) = if subscription.config.push.is_some() {
        ("webhook", None)
    } else if all.is_forwarding(subscription) {
        ("forward", None)
    } else {
        ("subscription", Some(counts.subscription(&subscription.topic, &subscription.name)))
    };
    GroupRow {
        name: &subscription.name,
        page: paths::subscription(&subscription.topic, &subscription.name),
        kind,
        topics: vec![&subscription.topic],
        state: state(subscription),
        consumers,
        lag: Some(subscription.stats.lag),
        is_lag_partial: false,
    }
}

/// `id` has the form `TOPIC/NAME`.
pub(super) fn unavailable_row(id: &str) -> GroupRow<'_> {
    let (topic, name) = id.split_once('/').unwrap_or((id, id));
    GroupRow {
        name,
        page: paths::subscription(topic, name),
        kind: "subscription",
        topics: vec![topic],
        state: format::badge(Tone::Bad, "unavailable"),
        consumers: None,
        lag: None,
        is_lag_partial: false,
    }
}

fn delivery(subscription: &SubscriptionResponse) -> Html {
    html! {
        @if let Some(forward) = &subscription.forward {
            "exchange " (exchanges::link(&forward.exchange))
            @if let Some(key) = &forward.routing_key { " with key " (notation::name(key)) }
        } @else if let Some(push) = &subscription.view.config.push { (redact::url(&push.url)) }
        @else { "pull" }
    }
}

/// Renders the subscriptions of one topic, with the largest lag first.
pub(in crate::ui) fn topic_table(
    topic: &str,
    list: &SubscriptionListResponse,
    counts: &ConsumerCounts,
) -> Html {
    let subscriptions = Order::Depth.sorted(&list.subscriptions, |response| SortKey {
        name: &response.view.name,
        depth: Some(response.view.stats.lag),
        consumers: None,
    });
    if subscriptions.is_empty() {
        return Html::default();
    }
    html! {
        table {
            thead {
                tr {
                    th { "Subscription" } th.number { "Lag" } th.number { "Consumers" } th.number { "In flight" } th.number { "Oldest" }
                    th.number { "Redelivered" } th.number { "Dead-lettered" } th.number { "Dropped" } th { "State" } th { "Delivery" }
                }
            }
            tbody {
                @for response in subscriptions.iter().take(PAGE_ROWS) {
                    @let subscription = &response.view;
                    @let stats = &subscription.stats;
                    tr {
                        td { a href=(paths::subscription(topic, &subscription.name)) { (subscription.name) } }
                        td.number { (format::count(stats.lag)) }
                        td.number {
                            @if response.forward.is_some() || subscription.config.push.is_some() { "–" }
                            @else { (counts.subscription(topic, &subscription.name).render()) }
                        }
                        td.number { (format::count(stats.in_flight)) }
                        td.number { (format::maybe(stats.oldest_unacked_seconds, format::seconds)) }
                        td.number { (format::count(stats.redelivered)) }
                        td.number.bad[stats.dead_lettered > 0] { (format::count(stats.dead_lettered)) }
                        td.number.bad[stats.lost() > 0] { (format::count(stats.lost())) }
                        td { (state(subscription)) }
                        td { (delivery(response)) }
                    }
                }
            }
        }
        @if subscriptions.len() > PAGE_ROWS {
            p { a href=(notation::link(super::PATH, &[("filter", topic)])) { "All " (subscriptions.len()) " subscriptions" } }
        }
    }
}

pub(in crate::ui) async fn page(
    context: PageContext,
    Path((topic, name)): Path<(String, String)>,
    flash: Flash,
) -> Result<Response, Problem> {
    let path = format!("{}/subscriptions/{}", paths::topic_api(&topic), encode(&name));
    let response: SubscriptionResponse = context.get("broker", &path).await?;
    let subscription = &response.view;
    let consumed = ConsumedBy::Subscription { topic: &topic, name: &name };
    let consumers = match (&response.forward, &subscription.config.push) {
        (None, None) => consumers::section(&context, consumed).await,
        _ => Html::default(),
    };
    let title = html! { "Subscription " (name) " of " a href=(paths::topic(&topic)) { (topic) } };
    let target = Target::new(Kind::Subscription, name.as_bytes()).within(&topic);
    let main = html! {
        (heading(&title, &target.button(&context.caller)))
        (live("statistics", "Statistics", &statistics(subscription)))
        (consumers)
        (live("settings", "Settings", &settings(&response)))
    };
    Ok(render_page(&format!("Consumer groups: {name}"), &flash, &main))
}

fn statistics(subscription: &SubscriptionView) -> Html {
    let stats: &SubscriptionStats = &subscription.stats;
    let counts = [
        ("Lag", stats.lag),
        ("In flight", stats.in_flight),
        ("Retrying", stats.retrying),
        ("Acknowledged", stats.acked),
        ("Redelivered", stats.redelivered),
        ("Dead-lettered", stats.dead_lettered),
        ("Dropped", stats.lost()),
    ];
    html! {
        dl {
            (format::fact("State", &state(subscription)))
            @for (name, count) in counts { (format::fact(name, &html! { (format::count(count)) })) }
            (format::fact("Oldest", &html! { (format::maybe(stats.oldest_unacked_seconds, format::seconds)) }))
        }
        @if let Some(failing) = &subscription.push_failing { p.problem { "The webhook has failed since " time { (failing.since) } ": " (failing.reason) } }
        @for pause in &subscription.paused { p.problem { "Delivery is paused: " (pause.reason) } }
    }
}

fn settings(subscription: &SubscriptionResponse) -> Html {
    let spec = &subscription.view.config;
    let facts = [
        (
            "Ack deadline",
            format::maybe(spec.ack_deadline_seconds, |seconds| format!("{seconds} s")),
        ),
        ("Max deliveries", format::limit(spec.max_deliveries.map(|max| format::count(max.into())))),
        ("Retry backoff", format::maybe(spec.retry.as_ref(), format::backoff)),
        ("Ordered by key", format::yes_or_no(spec.ordered_by_key)),
    ];
    let dead_letter = spec.dead_letter.as_deref().map(|queue| queue.trim_start_matches("queue/"));
    let filter = html! {
        @if spec.filter.is_empty() { "none" }
        @for (name, condition) in &spec.filter {
            span.attribute {
                @match condition {
                    Condition::Equals(value) => { (name) " = " (value) }
                    Condition::Prefix { prefix } => { (name) " starts with " (prefix) }
                }
            }
            " "
        }
    };
    html! {
        dl {
            (format::fact("Delivery", &delivery(subscription)))
            @for (name, value) in &facts { (format::fact(name, &html! { (value) })) }
            (format::fact("Dead-letter queue", &html! { @if let Some(queue) = dead_letter { a href=(paths::queue(queue)) { (queue) } } @else { "none" } }))
            (format::fact("Filter", &filter))
        }
    }
}
