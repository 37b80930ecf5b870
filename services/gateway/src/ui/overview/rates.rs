//! Request, error and message rates.

use diagnosis::Survey;
use maud::{Html, html};

use crate::ui::consumer_groups::AllGroups;
use crate::ui::history::Series;
use crate::ui::topics::offset_sum;
use crate::ui::traffic::{CLIENT_ERRORS, REQUESTS, SERVER_ERRORS};
use crate::ui::{Dashboard, chart, format};

/// Sums over all topics and queues. A value is `None` unless every part of it could be read.
#[derive(Default)]
struct MessageTotals {
    published: Option<u64>,
    acked: Option<u64>,
    backlog: Option<u64>,
}

pub(super) async fn render(
    dashboard: &Dashboard,
    survey: &Survey,
    groups: Option<&AllGroups>,
) -> Html {
    let requests = dashboard.sample_requests().await;
    let totals = totals(survey, groups);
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
    }
}

fn totals(survey: &Survey, groups: Option<&AllGroups>) -> MessageTotals {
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
    let subscriptions = groups.and_then(|groups| groups.subscriptions.as_ref().ok()?.complete());
    let Some(subscriptions) = subscriptions else {
        return MessageTotals { published, ..MessageTotals::default() };
    };
    for subscription in subscriptions {
        acked += subscription.stats.acked;
        backlog += subscription.stats.lag;
    }
    let backlog = groups.and_then(kafka_lag).map(|lag| backlog + lag);
    MessageTotals { published, acked: Some(acked), backlog }
}

/// Returns `None` if the lag of a partition is unknown.
fn kafka_lag(groups: &AllGroups) -> Option<u64> {
    let offsets = groups.kafka.as_ref().ok()?.iter().flat_map(|group| &group.offsets);
    offsets.map(|offset| offset.lag).sum()
}
