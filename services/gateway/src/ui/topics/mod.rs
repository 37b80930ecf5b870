//! The topic pages: messages, consumers, settings and partitions.

mod cursor;
pub(super) mod list;
mod onward;
mod partition_reader;
pub(super) mod publish;
mod recent;
pub(super) mod search;

use std::collections::BTreeMap;

use api::broker::{KeyHash, TopicView};
use axum::response::Response;
use chassis::extract::{Path, Query};
use chassis::problem::Problem;
use maud::{Html, html};
use serde::Deserialize;

use self::cursor::MessagePage;
use self::partition_reader::PartitionReader;
use super::clients::consumers::{self, ConsumedBy};
use super::clients::counts::ConsumerCounts;
use super::consumer_groups::{kafka, subscription};
use super::context::PageContext;
use super::deletion::{Kind, Target};
use super::history::Series;
use super::page::{Flash, heading, live, render_page};
use super::pager::Pager;
use super::{Dashboard, capture, chart, format, paths};

const SERVICE: &str = "broker";
/// The page of a topic with more partitions lists no messages. That takes a request per partition, which
/// the page would repeat at every refresh.
const MAX_LISTED_PARTITIONS: u32 = 64;

#[derive(Debug, Default, Deserialize)]
pub(super) struct TopicQuery {
    /// See [`recent::read`].
    #[serde(default)]
    before: String,
}

/// The fields of an [`api::broker::TopicResponse`] that the page shows.
#[derive(Deserialize)]
struct TopicDetail {
    #[serde(flatten)]
    topic: TopicView,
    pinned_bytes: Option<u64>,
    dirty_bytes: Option<u64>,
    key_hash: Option<KeyHash>,
    #[serde(default, rename = "settings")]
    kafka_settings: BTreeMap<String, String>,
}

pub(super) async fn detail(
    context: PageContext,
    Path(name): Path<String>,
    flash: Flash,
    Query(TopicQuery { before }): Query<TopicQuery>,
    Query(pager): Query<Pager>,
) -> Result<Response, Problem> {
    let broker = context.reader(SERVICE).await?;
    let path = paths::topic_api(&name);
    let detail: TopicDetail = broker.get(&path).await?;
    let topic = &detail.topic;
    let subscriptions = format!("{path}/subscriptions");
    let reader = PartitionReader::new(&broker, &name, None);
    let is_listed = topic.partitions <= MAX_LISTED_PARTITIONS;
    let listed_partitions = if is_listed { &topic.partition_stats[..] } else { &[] };
    let delete_button = |kind| Target::new(kind, name.as_bytes()).button(&context.caller);
    let (groups, subscriptions, counts, consumers, messages, capture) = tokio::join!(
        Box::pin(kafka::topic_section(&context, &name)),
        Box::pin(broker.get::<subscription::SubscriptionListResponse>(&subscriptions)),
        ConsumerCounts::of_subscriptions(&context, &name),
        Box::pin(consumers::section(&context, ConsumedBy::Topic(&name))),
        Box::pin(recent::read(&reader, listed_partitions, &before)),
        Box::pin(capture::section(&broker, &path, delete_button(Kind::TopicCapture))),
    );
    let messages = match &messages {
        Ok(_) if topic.messages == 0 => Html::default(),
        Ok(_) if !is_listed => html! {
            p { a href={ (paths::topic(&name)) "/messages" } { "Read the newest messages of all " (topic.partitions) " partitions" } }
        },
        Ok(MessagePage { messages, next }) => html! {
            @if messages.is_empty() { p.quiet { "No messages in this range." } }
            @else { (context.dashboard.topic_messages(&name, messages)) }
            nav.pager aria-label="Messages" {
                @if !before.is_empty() { a href={ (paths::topic(&name)) "#messages" } { "Newest" } }
                @if let Some(older) = next { a href={ (paths::topic(&name)) "/messages?before=" (older) } { "Older" } }
            }
        },
        Err(problem) => html! { p.problem { (problem.details().detail) } },
    };
    let series = context.dashboard.topic_series(topic);
    let subscriptions = match subscriptions {
        Ok(list) => subscription::topic_table(&name, &list, &counts),
        Err(problem) => html! { p.problem { (problem.details().detail) } },
    };
    let main = html! {
        (heading(&html! { "Topic " (topic.name) }, &delete_button(Kind::Topic)))
        nav.tabs aria-label="Sections" {
            a href="#messages" { "Messages" } a href={ (paths::topic(&name)) "/messages" } { "Find messages" }
            a href="#subscriptions" { "Subscriptions" } a href="#consumer-groups" { "Kafka groups" }
            a href="#consumers" { "Consumers" } a href="#settings" { "Settings" } a href="#partitions" { "Partitions" }
            @if context.shows_actions() { a href="#publish" { "Publish" } }
        }
        section #statistics data-live { (statistics(topic, &series)) }
        (live("messages", "Messages, newest first", &messages))
        (live("subscriptions", "Subscriptions", &subscriptions))
        (groups)
        (consumers)
        (capture)
        (live("traffic", "Traffic", &chart::over_time("Messages per second", &[("published", series.rates(0))])))
        (live("settings", "Settings", &settings(&detail)))
        (live("partitions", "Partitions", &partitions(&detail, &pager)))
        @if context.shows_actions() {
            h2 #publish { "Publish" }
            (publish::form(topic))
        }
    };
    Ok(render_page(&format!("Topics: {name}"), &flash, &main))
}

fn statistics(topic: &TopicView, series: &Series) -> Html {
    html! {
        dl {
            (format::fact("Messages", &html! { (format::count(topic.messages)) " (" (format::bytes(topic.bytes)) ")" (partitions_down(topic)) }))
            (format::fact("Oldest", &html! { (format::maybe(topic.oldest_age_seconds, format::seconds)) }))
            (format::fact("Published", &html! { (format::rate(series.rate(0))) }))
        }
    }
}

/// Renders the number of replicas that each partition has, as a range if they differ.
fn replicas(topic: &TopicView) -> Html {
    let counts = topic.placement.iter().map(|group| group.replicas.len());
    let actual = match counts.clone().min().zip(counts.max()) {
        Some((min, max)) if min == max => min.to_string(),
        Some((min, max)) => format!("{min} to {max}"),
        None => "–".to_owned(),
    };
    format::replicas(&actual, topic.replicas)
}

fn settings(detail: &TopicDetail) -> Html {
    let TopicDetail { topic, key_hash, kafka_settings, .. } = detail;
    let facts = [
        ("Retention time", format::limit(topic.retention.seconds.map(format::exact_seconds))),
        (
            "Retention size per partition",
            format::limit(topic.retention.bytes.map(format::exact_bytes)),
        ),
        ("Compacted", format::yes_or_no(topic.compact_by_key)),
        (
            "Key hash",
            if *key_hash == Some(KeyHash::Murmur2) { "murmur2" } else { "fnv" }.to_owned(),
        ),
        ("Created", topic.created_at.clone()),
    ];
    html! {
        dl {
            (format::fact("Partitions", &html! { (topic.partitions) }))
            (format::fact("Replicas", &replicas(topic)))
            @for (name, value) in &facts { (format::fact(name, &html! { (value) })) }
        }
        @if !kafka_settings.is_empty() {
            dl { @for (name, value) in kafka_settings { (format::fact(name, &setting_value(name, value))) } }
        }
    }
}

/// A list can be empty, and a list of replicas can have thousands of elements.
fn setting_value(name: &str, value: &str) -> Html {
    html! { @if value.is_empty() { span.quiet { "empty" } } @else { (format::expandable(name, value)) } }
}

fn partitions(detail: &TopicDetail, pager: &Pager) -> Html {
    let topic = &detail.topic;
    let (rows, links) = pager.select_on(&paths::topic(&topic.name), &topic.partition_stats);
    html! {
        dl {
            @if let Some(bytes) = detail.pinned_bytes { (format::fact("Pinned in the log", &html! { (format::bytes(bytes)) })) }
            @if topic.compact_by_key {
                (format::fact("Awaiting compaction", &html! { (format::maybe(detail.dirty_bytes, format::bytes)) }))
            }
        }
        table {
            thead {
                tr { th.number { "Partition" } th { "Leader" } th.number { "Term" } th { "Replicas" } th.number { "Earliest offset" } th.number { "Next offset" } th.number { "Messages" } th.number { "Size" } }
            }
            tbody {
                @for partition in rows {
                    @let placement = topic.placement.iter().find(|group| group.partition == Some(partition.partition));
                    tr {
                        td.number { (partition.partition) }
                        td { (placement.and_then(|placement| placement.leader.as_deref()).unwrap_or("–")) }
                        td.number { (format::maybe(placement.and_then(|placement| placement.term), format::count)) }
                        td { (placement.map(|placement| placement.replicas.join(", ")).unwrap_or_default()) }
                        td.number { (partition.earliest) } td.number { (partition.next) }
                        td.number { (format::count(partition.messages)) } td.number { (format::bytes(partition.bytes)) }
                    }
                }
            }
        }
        (links)
    }
}

/// Marks the totals of a topic as incomplete if they omit partitions.
fn partitions_down(topic: &TopicView) -> Html {
    let down = (topic.partitions as usize).saturating_sub(topic.partition_stats.len());
    html! { @if down > 0 { " " span.bad { (down) " of " (topic.partitions) " partitions down" } } }
}

/// Sums the next offsets of all partitions. Offsets can be near 2^51, so the sum wraps at 2^52 to
/// stay exact as an `f64`.
pub(super) fn offset_sum(topics: &[TopicView]) -> u64 {
    let partitions = topics.iter().flat_map(|topic| &topic.partition_stats);
    partitions.map(|partition| partition.next).fold(0, u64::wrapping_add) % (1 << 52)
}

impl Dashboard {
    /// Samples the total number of messages published to a topic.
    fn topic_series(&self, topic: &TopicView) -> Series {
        let next = offset_sum(std::slice::from_ref(topic));
        // Partitions that are down are missing from the sum.
        let name =
            format!("topic/{}/{}/{}", topic.name, topic.created_at, topic.partition_stats.len());
        self.history.record(&name, self.clock.now(), &[next as f64])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::ui::pager::PAGE_ROWS;

    #[test]
    fn wide_compacted_topic_shows_backlog_and_one_page_of_partitions() {
        let stats = |partition| json!({"partition": partition, "earliest": 0, "next": 0, "messages": 0, "bytes": 0});
        let detail: TopicDetail = serde_json::from_value(json!({
            "name": "wide", "partitions": 1_024, "replicas": 3, "retention": {}, "compact_by_key": true,
            "created_at": "", "subscriptions": [], "messages": 0, "bytes": 0, "dirty_bytes": 2_048,
            "partition_stats": (0..1_024).map(stats).collect::<Vec<_>>(),
        }))
        .unwrap();
        let page = partitions(&detail, &Pager::default()).into_string();
        assert!(page.contains("Awaiting compaction</dt><dd>2.0 KiB"), "{page}");
        assert!(page.contains("/ui/topics/wide?page=2"), "{page}");
        assert_eq!(page.matches("<tr>").count(), 1 + PAGE_ROWS);
    }
}
