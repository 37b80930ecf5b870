//! Responses of the broker for tests. Each has healthy defaults, to which a test applies a patch.

use api::broker::latest::{SubscriptionStats, SubscriptionView};
use api::broker::{ConsumerGroup, GroupMember, GroupOffset, QueueStats, QueueView, TopicView};
use serde_json::{Value, from_value, json};

use crate::Finding;
use crate::workload::Workload;

fn patched(mut value: Value, patch: &Value) -> Value {
    let (Value::Object(fields), Value::Object(changes)) = (&mut value, patch) else {
        return patch.clone();
    };
    for (name, change) in changes {
        let field = fields.remove(name).unwrap_or_default();
        fields.insert(name.clone(), patched(field, change));
    }
    value
}

pub(crate) fn queue(name: &str, patch: &Value) -> Value {
    let stats = QueueStats::default();
    patched(json!({ "name": name, "config": {}, "created_at": "", "stats": stats }), patch)
}

pub(crate) fn workload_of(queues: &[Value]) -> (Vec<QueueView>, Workload) {
    let mut workload = Workload::default();
    let mut views = Vec::new();
    for queue in queues {
        let view: QueueView = from_value(queue.clone()).unwrap();
        workload.queue_extras.insert(view.name.clone(), from_value(queue.clone()).unwrap());
        views.push(view);
    }
    (views, workload)
}

/// A subscription of the topic `t`.
pub(crate) fn subscription(name: &str, patch: &Value) -> SubscriptionView {
    let stats = SubscriptionStats::default();
    let view =
        json!({ "topic": "t", "name": name, "config": {}, "created_at": "", "stats": stats });
    from_value(patched(view, patch)).unwrap()
}

/// The topic `t`, whose only partition has 100 messages of 10 bytes from offset 50 on.
pub(crate) fn topic(retention: &Value) -> TopicView {
    let partition =
        json!({ "partition": 0, "earliest": 50, "next": 150, "messages": 100, "bytes": 1_000 });
    let view = json!({ "name": "t", "partitions": 1, "replicas": 1, "retention": retention,
        "created_at": "", "subscriptions": [], "messages": 100, "bytes": 1_000,
        "partition_stats": [partition] });
    from_value(view).unwrap()
}

/// A group of the topic `t`, with the committed offset and the lag of each partition.
pub(crate) fn group(name: &str, members: usize, positions: &[(i64, u64)]) -> ConsumerGroup {
    let mut group = ConsumerGroup::default();
    group.name = name.to_owned();
    group.members = vec![GroupMember::default(); members];
    for (partition, (committed, lag)) in (0..).zip(positions) {
        let mut offset = GroupOffset::default();
        offset.topic = "t".to_owned();
        offset.partition = partition;
        offset.committed = *committed;
        offset.lag = Some(*lag);
        group.offsets.push(offset);
    }
    group
}

/// Returns the problems of findings that must all be warnings.
#[track_caller]
pub(crate) fn warnings(findings: Vec<Finding>) -> Vec<String> {
    assert!(findings.iter().all(|finding| !finding.grave), "{findings:?}");
    findings.into_iter().map(|finding| finding.what).collect()
}
