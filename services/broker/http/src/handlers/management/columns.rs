//! Selects and sorts by columns, which are dotted paths such as `message_stats.publish_details.rate`.

use std::cmp::Ordering;

use erased::SortErased as _;
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::view::ManagementQueue;

/// The columns of a response. `None` selects all.
pub(super) struct Columns(Option<Vec<String>>);

/// The selected columns of a queue. They are computed during the serialization, one queue at a time.
pub(super) struct Row<'a> {
    columns: &'a Columns,
    queue: &'a ManagementQueue,
}

impl Columns {
    pub(super) fn parse(list: Option<&str>) -> Self {
        Self(list.map(|list| list.split(',').map(str::to_owned).collect()))
    }

    pub(super) const fn of<'a>(&'a self, queue: &'a ManagementQueue) -> Row<'a> {
        Row { columns: self, queue }
    }
}

impl Serialize for Row<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(paths) = &self.columns.0 else { return self.queue.serialize(serializer) };
        let paths: Vec<_> = paths.iter().map(String::as_str).collect();
        let mut fields = to_value(self.queue);
        retain_paths(&mut fields, &paths);
        fields.serialize(serializer)
    }
}

fn to_value(queue: &ManagementQueue) -> Value {
    serde_json::to_value(queue).expect("the keys of a queue are strings")
}

fn retain_paths(value: &mut Value, paths: &[&str]) {
    let Value::Object(fields) = value else { return };
    fields.retain(|name, field| {
        if paths.contains(&name.as_str()) {
            return true;
        }
        let below = paths.iter().filter_map(|path| path.strip_prefix(name.as_str()));
        let below: Vec<_> = below.filter_map(|rest| rest.strip_prefix('.')).collect();
        retain_paths(field, &below);
        !below.is_empty()
    });
}

/// Sorts by one column, and keeps the order of equal queues. A missing value counts as 0.
pub(super) fn sort(queues: Vec<ManagementQueue>, column: &str) -> Vec<ManagementQueue> {
    let pointer = format!("/{}", column.replace('.', "/"));
    let mut keyed = Vec::with_capacity(queues.len());
    for queue in queues {
        let key = to_value(&queue).pointer_mut(&pointer).map(Value::take);
        keyed.push((key.unwrap_or_default(), queue));
    }
    keyed.sort_erased_by(|(left, _), (right, _)| compare(left, right));
    keyed.into_iter().map(|(_, queue)| queue).collect()
}

fn compare(left: &Value, right: &Value) -> Ordering {
    let number = |value: &Value| value.as_f64().unwrap_or(0.0);
    let by_text = left.as_str().cmp(&right.as_str());
    let by_flag = left.as_bool().cmp(&right.as_bool());
    by_text.then(by_flag).then(number(left).total_cmp(&number(right)))
}
