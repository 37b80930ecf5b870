//! Checks of subscriptions, including those that push to a webhook or forward to an exchange.

use std::collections::BTreeMap;
use std::time::SystemTime;

use api::broker::TopicView;
use api::broker::latest::SubscriptionView;

use super::backlog::{Backlog, share_of_bytes};
use super::bounded;
use crate::Finding;
use crate::text::{count, excerpt};
use crate::workload::seconds_since;

/// Time for which all requests to a webhook must have failed. It covers the first retries.
const FAILING_SECONDS: f64 = 5.0;

/// Reports each subscription at most once, with the finding that is closest to the cause.
pub(crate) fn check_subscriptions(
    subscriptions: &[SubscriptionView],
    topics: &BTreeMap<&str, &TopicView>,
    now: SystemTime,
) -> Vec<Finding> {
    let mut webhooks = Vec::new();
    let mut lagging = Vec::new();
    for subscription in subscriptions {
        match check_webhook(subscription, now) {
            Some(finding) => webhooks.push(finding),
            None => {
                lagging.extend(check_lag(subscription, topics.get(&*subscription.topic).copied()))
            }
        }
    }
    let mut findings = bounded(webhooks, "webhooks are failing or paused");
    findings.extend(bounded(lagging, "subscriptions are behind"));
    findings
}

/// The finding leaves out the URL, which may contain a secret.
fn check_webhook(subscription: &SubscriptionView, now: SystemTime) -> Option<Finding> {
    let SubscriptionView { topic, name, stats, .. } = subscription;
    let webhook = format!("the webhook of subscription {topic}/{name}");
    let lag = count(stats.lag, "message");
    if let Some(paused) = &subscription.push_paused {
        return Some(Finding::warning(
            format!("{webhook} is paused, with {lag} waiting: {}", excerpt(&paused.reason)),
            &format!("Repair its endpoint, and run `quartet sub resume {topic} {name}`."),
        ));
    }
    let failing = subscription.push_failing.as_ref()?;
    let seconds = seconds_since(&failing.since, now);
    if seconds.is_some_and(|seconds| seconds.abs() < FAILING_SECONDS) {
        return None;
    }
    let reason = excerpt(&failing.reason);
    Some(Finding::warning(
        format!("{webhook} has been failing since {}, with {lag} waiting: {reason}", failing.since),
        &format!("Repair its endpoint, and try it with `quartet sub test {topic} {name}`."),
    ))
}

fn check_lag(subscription: &SubscriptionView, topic: Option<&TopicView>) -> Option<Finding> {
    let stats = &subscription.stats;
    if stats.lag == 0 {
        return None;
    }
    let partition_bytes = topic.map_or(0, |topic| {
        let largest = topic.partition_stats.iter().map(|partition| partition.bytes).max();
        share_of_bytes(stats.lag, topic.messages, largest.unwrap_or(0))
    });
    let backlog = Backlog { age_seconds: stats.oldest_unacked_seconds, partition_bytes };
    let id = format!("{}/{}", subscription.topic, subscription.name);
    let behind = format!("subscription {id} is {} behind", count(stats.lag, "message"));
    if let Some(limit) = topic.and_then(|topic| backlog.nearly_reached_retention(topic)) {
        return Some(Finding::warning(
            format!("{behind}, and the topic is about to delete unread messages at {limit}"),
            "Start or add consumers, or raise the topic's retention.",
        ));
    }
    let problem = format!("{behind}, and the oldest is {} old", backlog.old_age()?);
    Some(match subscription.paused.first() {
        Some(pause) => Finding::warning(
            format!("{problem}: {}", excerpt(&pause.reason)),
            &format!("Fix the reported cause. Delivery resumes when {}.", pause.resumes_when),
        ),
        None if stats.retrying > 0 => Finding::warning(
            problem,
            "Check why its deliveries fail. With a dead-letter queue, a failing message is set aside.",
        ),
        None => Finding::warning(
            problem,
            "Start or add consumers. If it is no longer used, delete it with `quartet sub rm`.",
        ),
    })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::{subscription, topic, warnings};

    /// The problems of the subscription `t/s`, 100 seconds after the Unix epoch.
    fn problems(patch: &Value, retention: &Value) -> Vec<String> {
        let topic = topic(retention);
        let now = UNIX_EPOCH + Duration::from_secs(100);
        warnings(check_subscriptions(&[subscription("s", patch)], &[("t", &topic)].into(), now))
    }

    fn lag(lag: u64, age: f64) -> Value {
        json!({ "stats": { "lag": lag, "oldest_unacked_seconds": age } })
    }

    #[test]
    fn webhook_is_reported_once_its_first_retries_have_failed() {
        let failing = |since: &str| {
            let mut patch = lag(1, 2.0);
            patch["push_failing"] = json!({ "reason": "HTTP\n500", "since": since });
            problems(&patch, &json!({}))
        };
        let expected = "the webhook of subscription t/s has been failing since 1970-01-01T00:01:00Z, \
                        with 1 message waiting: HTTP 500";
        assert_eq!(failing("1970-01-01T00:01:00Z"), [expected]);
        assert_eq!(failing("1970-01-01T00:01:38Z"), [""; 0]);
        assert_eq!(failing("1970-01-01T01:00:00Z").len(), 1, "a wrong clock hides nothing");
    }

    #[test]
    fn paused_webhook_is_reported_in_place_of_its_lag() {
        let mut patch = lag(3, 9e9);
        patch["push_paused"] = json!({ "reason": "410 Gone", "since": "" });
        let expected =
            "the webhook of subscription t/s is paused, with 3 messages waiting: 410 Gone";
        assert_eq!(problems(&patch, &json!({})), [expected]);
    }

    #[test]
    fn lag_is_reported_by_age_and_not_by_size() {
        assert_eq!(problems(&lag(1_000_000, 599.0), &json!({})), [""; 0]);
        let expected = "subscription t/s is 2 messages behind, and the oldest is 10 minutes old";
        assert_eq!(problems(&lag(2, 601.0), &json!({})), [expected]);
    }

    #[test]
    fn lag_near_retention_is_reported() {
        let by_time = json!({ "seconds": 100 });
        assert_eq!(problems(&lag(1, 79.0), &by_time), [""; 0]);
        assert!(problems(&lag(1, 80.0), &by_time)[0].ends_with("at its retention of 100 seconds"));
        let by_size = json!({ "bytes": 1_000 });
        assert_eq!(problems(&lag(79, 1.0), &by_size), [""; 0]);
        assert!(problems(&lag(80, 1.0), &by_size)[0].ends_with("at its size limit"));
    }
}
