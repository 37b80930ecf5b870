//! Finds the dead-letter queues and their redrive tasks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use api::broker::{QUEUES, QueueView, RedriveList, RedriveView};
use client::broker::{Binding, BindingList, DestinationType};
use erased::{SortErased as _, join_all};

use super::Workload;
use crate::optional::OptionalQueries;
use crate::text::path_segment;

/// Maximum number of queues whose redrive tasks are read.
const MAX_REDRIVE_QUERIES: usize = 20;

pub(super) struct DeadLetters {
    pub(super) queues: BTreeSet<String>,
    pub(super) redrives: Vec<RedriveView>,
}

/// The routing keys of dead letters, by the name of their exchange. `None` stands for the key with which
/// each message was published.
type DeadLetterKeys<'a> = BTreeMap<String, BTreeSet<Option<&'a str>>>;

pub(super) async fn fetch(
    queries: &OptionalQueries<'_>,
    queues: &[QueueView],
    workload: &Workload,
) -> DeadLetters {
    let uses_exchange = |queue: &QueueView| {
        queue.stats.dead_lettered > 0 && workload.has_dead_letter_exchange(&queue.name)
    };
    let mut bindings = Vec::new();
    if queues.iter().any(uses_exchange)
        && let Some(list) =
            queries.get::<BindingList>("dead-letter exchanges", "/v1/bindings").await
    {
        bindings = list.bindings;
    }
    let names = dead_letter_queues(queues, workload, &bindings);

    let mut filled: Vec<&QueueView> = queues.iter().collect();
    filled.retain(|queue| queue.stats.messages > 0 && names.contains(&queue.name));
    filled.sort_erased_by_key(|queue| Reverse(queue.stats.messages));
    let mut requests = Vec::new();
    for queue in filled.into_iter().take(MAX_REDRIVE_QUERIES) {
        let path = format!("{QUEUES}/{}/redrives", path_segment(&queue.name));
        requests.push(async move { queries.get::<RedriveList>("redrives", &path).await });
    }
    let lists = join_all(requests).await.into_iter().flatten();
    DeadLetters {
        queues: names,
        redrives: lists.filter_map(|mut list| list.redrives.pop()).collect(),
    }
}

/// Returns the queues that a `dead_letter` setting names, and those behind a dead-letter exchange.
///
/// AMQP applications also use these exchanges to retry a message after a delay. The queues of such a
/// cycle are left out: one has a consumer, and the other is a delay queue.
fn dead_letter_queues(
    queues: &[QueueView],
    workload: &Workload,
    bindings: &[Binding],
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for subscription in &workload.subscriptions {
        if let Some(name) = &subscription.config.dead_letter {
            names.insert(name.strip_prefix("queue/").unwrap_or(name).to_owned());
        }
    }
    let routed = routed_queues(queues, workload, bindings);
    for queue in queues {
        if let Some(name) = &queue.config.dead_letter {
            names.insert(name.clone());
        }
        let is_idle = workload.consumers(&queue.name) == 0 && !workload.is_delay_queue(queue);
        if is_idle && routed.contains(&queue.name) {
            names.insert(queue.name.clone());
        }
    }
    names
}

/// Returns the queues to which the exchanges may have routed dead letters.
fn routed_queues(
    queues: &[QueueView],
    workload: &Workload,
    bindings: &[Binding],
) -> BTreeSet<String> {
    let mut routed = BTreeSet::new();
    let mut keys = DeadLetterKeys::new();
    for queue in queues.iter().filter(|queue| queue.stats.dead_lettered > 0) {
        let Some(extras) = workload.queue_extras.get(&queue.name) else { continue };
        let Some(target) = &extras.options.dead_letter_exchange else { continue };
        let namespace = extras.options.namespace.as_deref().unwrap_or_default();
        let key = target.routing_key.as_deref();
        if !target.exchange.is_empty() {
            keys.entry(format!("{namespace}{}", target.exchange)).or_default().insert(key);
        } else if let Some(key) = key {
            routed.insert(format!("{namespace}{key}"));
        }
    }
    for Binding { source, spec, .. } in bindings {
        let Some(keys) = keys.get(source) else { continue };
        let pattern = spec.routing_key.as_str();
        let may_match = keys.contains(&None)
            || keys.contains(&Some(pattern))
            || pattern.is_empty()
            || pattern.contains(['*', '#']);
        if may_match && spec.destination_type == DestinationType::Queue {
            routed.insert(spec.destination.clone());
        }
    }
    routed
}

impl Workload {
    pub(crate) fn consumers(&self, queue: &str) -> u64 {
        self.queue_extras.get(queue).map_or(0, |extras| extras.consumers)
    }

    /// Returns true if the queue's messages wait for their TTL on purpose, and then move on.
    pub(crate) fn is_delay_queue(&self, queue: &QueueView) -> bool {
        queue.config.message_ttl_seconds.is_some() && self.has_dead_letter_exchange(&queue.name)
    }

    fn has_dead_letter_exchange(&self, queue: &str) -> bool {
        self.queue_extras
            .get(queue)
            .is_some_and(|extras| extras.options.dead_letter_exchange.is_some())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::fixtures::{queue, subscription, workload_of};

    fn source(name: &str, exchange: &Value) -> Value {
        let options = json!({ "namespace": "shop.", "dead_letter_exchange": exchange });
        queue(name, &json!({ "stats": { "dead_lettered": 1 }, "options": options, "consumers": 1 }))
    }

    fn found(queues: &[Value], bindings: &[[&str; 3]]) -> Vec<String> {
        let (views, mut workload) = workload_of(queues);
        let config = json!({ "config": { "dead_letter": "queue/of-subscription" } });
        workload.subscriptions.push(subscription("s", &config));
        let binding = |[source, key, queue]: &[&str; 3]| {
            from_value(json!({ "id": "1", "source": source, "routing_key": key,
                "destination_type": "queue", "destination": queue }))
            .unwrap()
        };
        let bindings: Vec<Binding> = bindings.iter().map(binding).collect();
        dead_letter_queues(&views, &workload, &bindings).into_iter().collect()
    }

    #[test]
    fn settings_and_exchanges_both_name_dead_letter_queues() {
        let mut queues = vec![
            queue("rest", &json!({ "config": { "dead_letter": "of-queue" } })),
            source("shop.a", &json!({ "exchange": "", "routing_key": "direct" })),
            source("shop.b", &json!({ "exchange": "dlx", "routing_key": "b" })),
        ];
        for name in ["shop.direct", "shop.bound", "shop.other-key", "shop.other-exchange"] {
            queues.push(queue(name, &json!({})));
        }
        let bindings = [
            ["shop.dlx", "b", "shop.bound"],
            ["shop.dlx", "c", "shop.other-key"],
            ["shop.events", "b", "shop.other-exchange"],
        ];
        let expected = ["of-queue", "of-subscription", "shop.bound", "shop.direct"];
        assert_eq!(found(&queues, &bindings), expected);
    }

    #[test]
    fn queues_of_retry_cycle_are_not_dead_letter_queues() {
        let work = source("shop.work", &json!({ "exchange": "", "routing_key": "wait" }));
        let mut wait = source("shop.wait", &json!({ "exchange": "", "routing_key": "work" }));
        wait["consumers"] = json!(0);
        wait["config"]["message_ttl_seconds"] = json!(30);
        assert_eq!(found(&[work, wait], &[]), ["of-subscription"]);
    }
}
