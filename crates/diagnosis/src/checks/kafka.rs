//! Checks of Kafka's consumer groups and transactions.

use std::collections::BTreeMap;

use api::broker::{ConsumerGroup, GroupOffset, TopicView, Transaction};

use super::backlog::{Backlog, share_of_bytes};
use super::bounded;
use crate::Finding;
use crate::text::{count, duration, excerpt};
use crate::workload::Workload;

/// Lag above which a group is reported if the age of its messages is unknown. The alert
/// `QuartetConsumerGroupLag` has the same limit.
const LARGE_LAG: u64 = 10_000;
/// Age above which an open transaction is reported, as in the alert `QuartetKafkaTransactionOld`.
const OLD_TRANSACTION_SECONDS: f64 = 300.0;
/// Time within which the broker ends a transaction after its timeout.
const ABORT_SECONDS: f64 = 30.0;

/// The position of a group in the partitions of one topic.
#[derive(Default)]
struct TopicLag {
    messages: u64,
    /// The estimated size of the unread messages in the partition in which it is largest.
    partition_bytes: u64,
    /// A committed offset precedes the oldest stored message.
    has_missed_messages: bool,
}

impl TopicLag {
    fn add(&mut self, group: &ConsumerGroup, offset: &GroupOffset, topic: &TopicView) {
        let lag = offset.lag.unwrap_or(0);
        self.messages += lag;
        let Some(partition) = topic.partition_stats.get(offset.partition as usize) else { return };
        let bytes = share_of_bytes(lag, partition.messages, partition.bytes);
        self.partition_bytes = self.partition_bytes.max(bytes);
        // A consumer that has read everything may have committed the offset of a transaction marker.
        let markers = u64::from(lag == 0 && !group.members.is_empty());
        let is_deleted =
            u64::try_from(offset.committed).is_ok_and(|next| next + markers < partition.earliest);
        // Compaction deletes only messages that later ones have replaced.
        self.has_missed_messages |= is_deleted && !topic.compact_by_key;
    }
}

pub(crate) fn check_groups(
    workload: &Workload,
    topics: &BTreeMap<&str, &TopicView>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for group in &workload.groups {
        let mut lags: BTreeMap<&str, TopicLag> = BTreeMap::new();
        for offset in &group.offsets {
            if let Some(topic) = topics.get(&*offset.topic) {
                lags.entry(&topic.name).or_default().add(group, offset, topic);
            }
        }
        for (name, lag) in lags {
            let mut unread = workload.unread.iter();
            let next = unread.find(|next| next.group == group.name && next.topic == name);
            findings.extend(check_lag(
                group,
                topics[name],
                &lag,
                next.map(|next| next.age_seconds),
            ));
        }
    }
    bounded(findings, "consumer groups are behind")
}

fn check_lag(
    group: &ConsumerGroup,
    topic: &TopicView,
    lag: &TopicLag,
    age_seconds: Option<f64>,
) -> Option<Finding> {
    if lag.has_missed_messages {
        return Some(report_missed_messages(group, topic, lag.messages));
    }
    if lag.messages == 0 {
        return None;
    }
    let backlog = Backlog { age_seconds, partition_bytes: lag.partition_bytes };
    let detail = if let Some(limit) = backlog.nearly_reached_retention(topic) {
        format!(", which is about to delete unread messages at {limit}")
    } else if let Some(age) = backlog.old_age() {
        format!(", and its next message is {age} old")
    } else if age_seconds.is_none() && lag.messages > LARGE_LAG {
        String::new()
    } else {
        return None;
    };
    let problem = format!(
        "consumer group {} is {} behind in topic {}{detail}",
        excerpt(&group.name),
        count(lag.messages, "message"),
        topic.name
    );
    let remedy = if group.members.is_empty() {
        "Start its consumers. If it is no longer used, delete it with `quartet consumer-group rm`."
    } else {
        "Add consumers, or find one that is stuck with `quartet consumer-group show`."
    };
    Some(Finding::warning(problem, remedy))
}

/// The lag is 0 if the topic has deleted all unread messages.
fn report_missed_messages(group: &ConsumerGroup, topic: &TopicView, lag: u64) -> Finding {
    let name = excerpt(&group.name);
    let topic = &topic.name;
    let position = match lag {
        0 => "has fallen behind".to_owned(),
        lag => format!("is {} behind", count(lag, "message")),
    };
    let problem = format!(
        "consumer group {name} {position} in topic {topic}, which has deleted messages that the \
         group had not read"
    );
    let remedy = if group.members.is_empty() {
        "Raise the topic's retention, and start the consumers or run `quartet consumer-group reset`. \
         If the group is no longer used, delete it with `quartet consumer-group rm`."
    } else {
        "Raise the topic's retention, and add consumers or find one that is stuck with \
         `quartet consumer-group show`."
    };
    Finding::warning(problem, remedy)
}

pub(crate) fn check_transactions(transactions: &[Transaction]) -> Vec<Finding> {
    bounded(transactions.iter().filter_map(check_transaction).collect(), "transactions are stuck")
}

fn check_transaction(transaction: &Transaction) -> Option<Finding> {
    let overdue_seconds = f64::from(transaction.timeout_ms) / 1_000.0 + ABORT_SECONDS;
    let limit = overdue_seconds.min(OLD_TRANSACTION_SECONDS);
    let age = transaction.age_seconds.filter(|age| *age > limit)?;
    let problem = format!(
        "transaction {} has been open for {}, and holds back the readers of {}",
        excerpt(&transaction.id),
        duration(age),
        count(transaction.partitions.len() as u64, "partition")
    );
    let remedy = if transaction.state == "Ongoing" {
        "Check its producer, or end it with `quartet transaction abort`."
    } else {
        "Check that each partition in `quartet transaction show` has a leader."
    };
    Some(Finding::warning(problem, remedy))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::{group, topic, warnings};
    use crate::workload::UnreadMessage;

    fn problems(position: (i64, u64), age: Option<f64>, retention: &Value) -> Vec<String> {
        let mut workload =
            Workload { groups: vec![group("g", 1, &[position])], ..Workload::default() };
        if let Some(age_seconds) = age {
            workload.unread.push(UnreadMessage {
                group: "g".into(),
                topic: "t".into(),
                age_seconds,
            });
        }
        warnings(check_groups(&workload, &[("t", &topic(retention))].into()))
    }

    #[test]
    fn lag_is_reported_by_age_or_else_by_size() {
        let unlimited = json!({});
        let old = "consumer group g is 2 messages behind in topic t, and its next message is 11 minutes old";
        assert_eq!(problems((148, 2), Some(660.0), &unlimited), [old]);
        assert_eq!(problems((148, 20_000), Some(5.0), &unlimited), [""; 0]);
        assert_eq!(problems((148, 10_000), None, &unlimited), [""; 0]);
        let large = "consumer group g is 10001 messages behind in topic t";
        assert_eq!(problems((148, 10_001), None, &unlimited), [large]);
    }

    #[test]
    fn lag_near_or_beyond_retention_is_reported() {
        let ends_with =
            |found: Vec<String>, end: &str| assert!(found[0].ends_with(end), "{found:?}");
        let by_time = json!({ "seconds": 60 });
        ends_with(problems((149, 1), Some(50.0), &by_time), "at its retention of 60 seconds");
        let by_size = json!({ "bytes": 1_000 });
        ends_with(problems((60, 90), Some(1.0), &by_size), "at its size limit");
        ends_with(problems((49, 101), Some(1.0), &by_size), "that the group had not read");
        assert_eq!(problems((100, 50), Some(1.0), &by_size), [""; 0]);
    }

    #[test]
    fn group_without_lag_is_reported_while_its_offset_is_deleted() {
        let findings = |members: usize, committed: i64| {
            let groups = vec![group("g", members, &[(committed, 0)])];
            let workload = Workload { groups, ..Workload::default() };
            check_groups(&workload, &[("t", &topic(&json!({})))].into())
        };
        let found = findings(0, 49);
        assert!(found[0].then.contains("`quartet consumer-group reset`"), "{found:?}");
        let expected = "consumer group g has fallen behind in topic t, which has deleted messages \
                        that the group had not read";
        assert_eq!(warnings(found), [expected]);
        assert_eq!(warnings(findings(1, 48)), [expected]);
        assert_eq!(findings(1, 49), [], "the offset may be that of a transaction marker");
        assert_eq!(findings(0, 50), []);
    }

    #[test]
    fn old_or_overdue_transaction_is_reported() {
        let transaction = |id: &str, timeout_ms: u32, age: f64| {
            let mut transaction = Transaction::default();
            transaction.id = id.to_owned();
            transaction.timeout_ms = timeout_ms;
            transaction.age_seconds = Some(age);
            transaction.partitions = vec!["t:0".to_owned()];
            transaction
        };
        let found = check_transactions(&[
            transaction("young", 900_000, 299.0),
            transaction("old", 900_000, 301.0),
            transaction("aborting", 60_000, 61.0),
            transaction("overdue", 60_000, 91.0),
        ]);
        let expected = [
            "transaction old has been open for 5 minutes, and holds back the readers of 1 partition",
            "transaction overdue has been open for 91 seconds, and holds back the readers of 1 partition",
        ];
        assert_eq!(warnings(found), expected);
    }
}
