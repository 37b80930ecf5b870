//! Request, error and message rates.

use api::broker::TopicList;
use api::broker::latest::SubscriptionList;
use diagnosis::Survey;
use futures_util::future::join_all;
use maud::{Markup, html};

use crate::ui::context::PageContext;
use crate::ui::history::Series;
use crate::ui::topics::{offset_sum, path_of};
use crate::ui::traffic::{CLIENT_ERRORS, REQUESTS, SERVER_ERRORS};
use crate::ui::{NODE_TIMEOUT, chart, format};

/// Each topic with subscriptions costs one request. With more topics, acks and lag are not shown.
const MAX_SUBSCRIBED_TOPICS: usize = 100;

/// Sums over all topics and queues. A value is `None` unless every part of it could be read.
#[derive(Default)]
struct MessageTotals {
    published: Option<u64>,
    acked: Option<u64>,
    backlog: Option<u64>,
}

pub(super) async fn render(context: &PageContext, survey: &Survey) -> Markup {
    let dashboard = &context.dashboard;
    let (requests, totals) = tokio::join!(dashboard.sample_requests(), totals(context, survey));
    let sample = |name, total: Option<u64>| {
        Some(dashboard.history.record(name, dashboard.clock.now(), &[total? as f64]))
    };
    let published = sample("published", totals.published);
    let acked = sample("acked", totals.acked);
    let rate =
        |series: &Option<Series>| format::rate(series.as_ref().and_then(|series| series.rate(0)));
    let rates =
        |series: &Option<Series>| series.as_ref().map(|series| series.rates(0)).unwrap_or_default();
    let errors = requests.rate(SERVER_ERRORS);
    html! {
        dl.tiles {
            (format::fact("Requests", &html! { (format::rate(requests.rate(REQUESTS))) }))
            (format::fact("Server errors", &html! { span.bad[errors > Some(0.0)] { (format::rate(errors)) } }))
            (format::fact("Client errors", &html! { (format::rate(requests.rate(CLIENT_ERRORS))) }))
            (format::fact("Published", &html! { (rate(&published)) }))
            (format::fact("Acknowledged", &html! { (rate(&acked)) }))
            (format::fact("Backlog", &html! { (format::maybe(totals.backlog, format::count)) }))
        }
        div.charts {
            (chart::over_time("Requests per second", &[("this gateway", requests.rates(REQUESTS))]))
            (chart::over_time("Errors per second", &[("4xx", requests.rates(CLIENT_ERRORS)), ("5xx", requests.rates(SERVER_ERRORS))]))
            (chart::over_time("Messages per second", &[("published", rates(&published)), ("acked", rates(&acked))]))
        }
        p { a href="/ui/rate-limits" { "Clients throttled by a rate limit" } }
    }
}

async fn totals(context: &PageContext, survey: &Survey) -> MessageTotals {
    let (Some(Ok(queues)), Some(Ok(topics))) = (&survey.queues, &survey.topics) else {
        return MessageTotals::default();
    };
    let mut published = 0;
    let mut acked = 0;
    let mut backlog = 0;
    for queue in &queues.queues {
        published += queue.stats.sent;
        acked += queue.stats.acked;
        backlog += queue.stats.messages;
    }
    let is_complete =
        topics.topics.iter().all(|topic| topic.partition_stats.len() >= topic.partitions as usize);
    let published = is_complete.then(|| published + offset_sum(&topics.topics));
    let Ok(Some(lists)) = tokio::time::timeout(NODE_TIMEOUT, subscriptions(context, topics)).await
    else {
        return MessageTotals { published, ..MessageTotals::default() };
    };
    for subscription in lists.iter().flat_map(|list| &list.subscriptions) {
        acked += subscription.stats.acked;
        backlog += subscription.stats.lag;
    }
    MessageTotals { published, acked: Some(acked), backlog: Some(backlog) }
}

async fn subscriptions(context: &PageContext, topics: &TopicList) -> Option<Vec<SubscriptionList>> {
    let subscribed = topics.topics.iter().filter(|topic| !topic.subscriptions.is_empty());
    let paths: Vec<_> =
        subscribed.map(|topic| format!("{}/subscriptions", path_of(&topic.name))).collect();
    if paths.len() > MAX_SUBSCRIBED_TOPICS {
        return None;
    }
    let broker = context.reader("broker").await.ok()?;
    let mut reads = Vec::new();
    for path in &paths {
        reads.push(broker.get::<SubscriptionList>(path));
    }
    join_all(reads).await.into_iter().map(Result::ok).collect()
}
