//! Measures how long the messages of Kafka consumer groups have been waiting.
//!
//! A group reports its lag only as a number of offsets. The age comes from reading the next message,
//! which also shows if the lag consists only of offsets without a message, such as compacted ones.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::SystemTime;

use api::broker::{ConsumerGroup, GroupOffset, TOPICS};
use erased::{SortErased as _, join_all};
use serde::Deserialize;

use super::seconds_since;
use crate::optional::OptionalQueries;
use crate::text::path_segment;

/// Maximum number of messages that one survey reads.
const MAX_READS: usize = 50;

/// The next message of a group, in the partition of a topic in which the group has the largest lag.
#[derive(Debug, PartialEq)]
pub(crate) struct UnreadMessage {
    pub(crate) group: String,
    pub(crate) topic: String,
    /// 0 if the lag has no message.
    pub(crate) age_seconds: f64,
}

#[derive(Deserialize)]
struct Page {
    messages: Vec<MessageTime>,
}

#[derive(Deserialize)]
struct MessageTime {
    published_at: String,
}

pub(super) async fn fetch(
    queries: &OptionalQueries<'_>,
    groups: &[ConsumerGroup],
    now: SystemTime,
) -> Vec<UnreadMessage> {
    let mut reads = Vec::new();
    for (group, offset) in select(groups) {
        reads.push(async move {
            let GroupOffset { topic, partition, committed, .. } = offset;
            let query = format!("partition={partition}&from={}&limit=1", committed.max(&0));
            let target = format!("{TOPICS}/{}/messages?{query}", path_segment(topic));
            let page: Page = queries.get("ages of consumer group lags", &target).await?;
            let next = page.messages.first();
            let age = next.and_then(|message| seconds_since(&message.published_at, now));
            let age_seconds = age.unwrap_or_default();
            Some(UnreadMessage { group: group.name.clone(), topic: topic.clone(), age_seconds })
        });
    }
    join_all(reads).await.into_iter().flatten().collect()
}

/// Selects the positions to read: first those of groups without members, then the largest lags.
fn select(groups: &[ConsumerGroup]) -> Vec<(&ConsumerGroup, &GroupOffset)> {
    let mut positions = Vec::new();
    for group in groups {
        let mut largest: BTreeMap<&str, &GroupOffset> = BTreeMap::new();
        for offset in group.offsets.iter().filter(|offset| offset.lag > Some(0)) {
            let known = largest.entry(&offset.topic).or_insert(offset);
            if offset.lag > known.lag {
                *known = offset;
            }
        }
        positions.extend(largest.into_values().map(|offset| (group, offset)));
    }
    positions
        .sort_erased_by_key(|(group, offset)| (!group.members.is_empty(), Reverse(offset.lag)));
    positions.truncate(MAX_READS);
    positions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::group;

    #[test]
    fn reads_are_bounded_and_prefer_groups_without_members() {
        let mut groups: Vec<_> = (1..=1_000).map(|lag| group("busy", 1, &[(0, lag)])).collect();
        groups.push(group("stopped", 0, &[(0, 1), (0, 2), (5, 0)]));
        groups.push(group("caught-up", 0, &[(5, 0)]));
        let selected = select(&groups);
        assert_eq!(selected.len(), MAX_READS);
        let first: Vec<_> =
            selected[..2].iter().map(|(group, offset)| (&*group.name, offset.lag)).collect();
        assert_eq!(first, [("stopped", Some(2)), ("busy", Some(1_000))]);
    }
}
