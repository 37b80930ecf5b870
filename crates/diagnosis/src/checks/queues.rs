//! Checks of queues and their redrive tasks.

use api::broker::{QueueView, REPLY_QUEUE, RedriveState, RedriveView};

use super::backlog::OLD_SECONDS;
use super::bounded;
use crate::Finding;
use crate::text::{count, duration, excerpt, percent};
use crate::workload::Workload;

/// Fill level at which a queue is about to reject or drop messages.
const FULL_PERCENT: u64 = 90;
/// Age above which an asynchronous call or a callback is reported. It exceeds a callback's timeout.
const ASYNC_CALL_SECONDS: f64 = 30.0;

/// The gateway's queues of asynchronous calls, their results and their callbacks.
const CALLS: &str = "quartet.rpc";
const RESULTS: &str = "quartet.rpc.results";
const CALLBACKS: &str = "quartet.rpc.callbacks";

pub(crate) fn check_queues(queues: &[QueueView], workload: &Workload) -> Vec<Finding> {
    let mut full = Vec::new();
    let mut at_length_limit = Vec::new();
    let mut dead_letters = Vec::new();
    let mut waiting = Vec::new();
    let mut async_calls = Vec::new();
    for queue in queues {
        full.extend(check_capacity(queue));
        at_length_limit.extend(check_length_limit(queue, workload));
        match queue.name.as_str() {
            // Replies and results wait until a client asks for them, or until they expire.
            REPLY_QUEUE | RESULTS => (),
            CALLS => async_calls.extend(check_calls(queue)),
            CALLBACKS => async_calls.extend(check_callbacks(queue)),
            name if workload.dead_letter_queues.contains(name) => {
                dead_letters.extend(check_dead_letters(queue));
            }
            _ => waiting.extend(check_waiting(queue, workload)),
        }
    }
    let mut findings = bounded(full, "queues are nearly full");
    findings.extend(bounded(at_length_limit, "queues are near their length limits"));
    findings.extend(bounded(dead_letters, "queues hold dead letters"));
    findings.extend(workload.redrives.iter().filter_map(check_redrive));
    findings.extend(bounded(waiting, "queues have old messages"));
    findings.extend(async_calls);
    findings
}

fn fill_percent(used: u64, limit: Option<u64>) -> u64 {
    limit.map_or(0, |limit| percent(used, limit))
}

fn check_capacity(QueueView { name, config, stats, .. }: &QueueView) -> Option<Finding> {
    let by_count = fill_percent(stats.messages, config.capacity.messages);
    let fullest = by_count.max(fill_percent(stats.bytes, config.capacity.bytes));
    let remedy = "Add consumers, or raise its capacity before it overflows.";
    (fullest >= FULL_PERCENT)
        .then(|| Finding::error(format!("queue {name} is {fullest}% full"), remedy))
}

/// Checks AMQP's `x-max-length` and `x-max-length-bytes`, which count only ready messages.
fn check_length_limit(queue: &QueueView, workload: &Workload) -> Option<Finding> {
    let QueueView { name, stats, .. } = queue;
    let limit = workload.queue_extras.get(name)?.options.length_limit.as_ref()?;
    let ready_bytes = super::backlog::share_of_bytes(stats.ready, stats.messages, stats.bytes);
    let by_count = fill_percent(stats.ready, limit.messages);
    // The size of a queue includes attributes, whereas the limit counts only payloads.
    let fullest = by_count.max(fill_percent(ready_bytes, limit.bytes)).min(100);
    let effect = match limit.overflow.as_deref() {
        None | Some("drop-head") => "drops its oldest messages",
        Some(_) => "rejects new messages",
    };
    let problem =
        format!("queue {name} is at {fullest}% of its length limit, at which it {effect}");
    let remedy = "Add consumers, or raise options.length_limit, which is x-max-length in AMQP.";
    (fullest >= FULL_PERCENT).then(|| Finding::warning(problem, remedy))
}

fn check_dead_letters(QueueView { name, stats, .. }: &QueueView) -> Option<Finding> {
    let problem = format!("queue {name} holds {}", count(stats.messages, "dead letter"));
    let remedy = "Inspect them with `quartet queue peek`; retry them with `quartet queue redrive`.";
    (stats.messages > 0).then(|| Finding::warning(problem, remedy))
}

fn check_redrive(RedriveView { id, from, state, reason, .. }: &RedriveView) -> Option<Finding> {
    let reason = excerpt(reason.as_deref()?);
    let (outcome, remedy) = match state {
        RedriveState::Running => (
            "cannot move all messages",
            "Make room in the destination, or run `quartet queue redrives cancel`.",
        ),
        RedriveState::Failed => {
            ("has failed", "Fix the reported cause, and run `quartet queue redrives begin` again.")
        }
        RedriveState::Done | RedriveState::Cancelled => return None,
    };
    Some(Finding::warning(format!("redrive {id} of queue {from} {outcome}: {reason}"), remedy))
}

fn check_waiting(queue: &QueueView, workload: &Workload) -> Option<Finding> {
    let QueueView { name, config, stats, .. } = queue;
    let delay_seconds = config.delay_ms.unwrap_or(0) as f64 / 1_000.0;
    let waited = stats.oldest_age_seconds? - delay_seconds;
    if stats.ready == 0 || waited <= OLD_SECONDS || workload.is_delay_queue(queue) {
        return None;
    }
    let messages = count(stats.ready, "message");
    if stats.in_flight == 0 && workload.consumers(name) == 0 {
        let problem = format!("queue {name} has {messages} and no active consumer");
        return Some(Finding::warning(problem, "Start its consumers, or purge it."));
    }
    // The oldest message may be one that its sender has scheduled for later.
    if stats.delayed > 0 && stats.ready <= stats.delayed + stats.in_flight {
        return None;
    }
    let problem = format!(
        "the consumers of queue {name} are behind: it has {messages} ready, and its oldest is {} old",
        duration(waited)
    );
    let remedy = "Add consumers, or find one that is stuck with `quartet queue consumers`.";
    Some(Finding::warning(problem, remedy))
}

/// A call in flight is running, which may take long.
fn check_calls(QueueView { stats, .. }: &QueueView) -> Option<Finding> {
    let age = stats.oldest_age_seconds.filter(|age| *age > ASYNC_CALL_SECONDS)?;
    let waiting = stats.ready + stats.delayed;
    let problem = format!(
        "queue {CALLS} has {} that no gateway is running, and its oldest call is {} old",
        count(waiting, "asynchronous call"),
        duration(age)
    );
    let remedy = "Check the logs of the gateways, and the services that the calls go to.";
    (waiting > 0).then(|| Finding::warning(problem, remedy))
}

fn check_callbacks(QueueView { stats, .. }: &QueueView) -> Option<Finding> {
    let age = stats.oldest_age_seconds.filter(|age| *age > ASYNC_CALL_SECONDS)?;
    let problem = format!(
        "callbacks of asynchronous calls have been failing for {}: queue {CALLBACKS} holds {}",
        duration(age),
        count(stats.messages, "result")
    );
    let remedy = "Repair the receiver. The gateway logs each cause as `callback delivery failed`.";
    Some(Finding::warning(problem, remedy))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::fixtures::{queue, warnings, workload_of};

    /// A queue whose messages are all ready, unless `patch` says otherwise.
    fn filled(name: &str, messages: u64, age: f64, mut patch: Value) -> Value {
        patch["stats"]["messages"] = json!(messages);
        patch["stats"]["oldest_age_seconds"] = json!(age);
        if patch["stats"]["ready"].is_null() {
            patch["stats"]["ready"] = json!(messages);
        }
        queue(name, &patch)
    }

    fn findings(queues: &[Value]) -> Vec<Finding> {
        let (views, mut workload) = workload_of(queues);
        workload.dead_letter_queues.insert("dead".to_owned());
        check_queues(&views, &workload)
    }

    #[test]
    fn full_or_unconsumed_queue_is_reported() {
        let found = findings(&[
            filled("busy", 9, 1.0, json!({ "config": { "capacity": { "messages": 10 } } })),
            filled("dead", 2, 9e9, json!({})),
            filled("old", 3, 9e9, json!({})),
            filled("new", 3, 1.0, json!({})),
        ]);
        let found: Vec<_> = found.iter().map(|finding| (finding.grave, &*finding.what)).collect();
        let expected = [
            (true, "queue busy is 90% full"),
            (false, "queue dead holds 2 dead letters"),
            (false, "queue old has 3 messages and no active consumer"),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn messages_that_wait_on_purpose_are_not_reported() {
        let delay_queue = json!({ "config": { "message_ttl_seconds": 3_600 },
            "options": { "dead_letter_exchange": { "exchange": "work" } } });
        let found = findings(&[
            queue("dead", &json!({})),
            filled(RESULTS, 5, 3_000.0, json!({})),
            filled(REPLY_QUEUE, 5, 3_000.0, json!({})),
            filled(CALLS, 1, 3_000.0, json!({ "stats": { "ready": 0, "in_flight": 1 } })),
            filled(CALLBACKS, 1, 5.0, json!({})),
            filled("retry-later", 5, 3_000.0, delay_queue),
            filled("delayed", 5, 901.0, json!({ "config": { "delay_ms": 900_000 } })),
            filled("long-job", 1, 3_000.0, json!({ "stats": { "ready": 0, "in_flight": 1 } })),
            filled(
                "scheduled",
                5,
                9e9,
                json!({ "consumers": 1, "stats": { "ready": 1, "delayed": 4 } }),
            ),
        ]);
        assert_eq!(found, []);
    }

    #[test]
    fn slow_consumers_length_limits_and_asynchronous_calls_are_reported() {
        let limit = |limit: Value| json!({ "options": { "length_limit": limit } });
        let mut by_size = limit(json!({ "bytes": 100, "overflow": "reject-publish" }));
        by_size["stats"]["bytes"] = json!(95);
        let found = findings(&[
            filled("ring", 10, 1.0, limit(json!({ "messages": 10 }))),
            filled("roomy", 8, 1.0, limit(json!({ "messages": 10 }))),
            filled("sized", 1, 1.0, by_size),
            filled("slow", 7, 900.0, json!({ "consumers": 2 })),
            filled(CALLS, 2, 45.0, json!({})),
            filled(CALLBACKS, 1, 300.0, json!({ "stats": { "ready": 0, "delayed": 1 } })),
        ]);
        let expected = [
            "queue ring is at 100% of its length limit, at which it drops its oldest messages",
            "queue sized is at 95% of its length limit, at which it rejects new messages",
            "the consumers of queue slow are behind: it has 7 messages ready, and its oldest is 15 minutes old",
            "queue quartet.rpc has 2 asynchronous calls that no gateway is running, and its oldest call is 45 seconds old",
            "callbacks of asynchronous calls have been failing for 5 minutes: queue quartet.rpc.callbacks holds 1 result",
        ];
        assert_eq!(warnings(found), expected);
    }

    #[test]
    fn blocked_or_failed_redrive_is_reported() {
        let problem = |state: &str, reason: Option<&str>| {
            let task = json!({ "id": 3, "from": "dead", "state": state, "reason": reason,
                "moved": 0, "left": 0, "remaining": 1, "began_at": "" });
            check_redrive(&from_value(task).unwrap()).map(|finding| finding.what)
        };
        let blocked = "redrive 3 of queue dead cannot move all messages: full";
        assert_eq!(problem("running", Some("full")).unwrap(), blocked);
        assert_eq!(
            problem("failed", Some("gone")).unwrap(),
            "redrive 3 of queue dead has failed: gone"
        );
        assert_eq!(problem("running", None), None);
        assert_eq!(problem("cancelled", Some("full")), None);
    }

    #[test]
    fn thousands_of_queues_give_bounded_findings() {
        let queues: Vec<_> =
            (0..3_000).map(|n| filled(&format!("q{n}"), 1, 9e9, json!({}))).collect();
        let found = warnings(findings(&queues));
        assert_eq!(found.len(), 21);
        assert_eq!(found[20], "2980 more queues have old messages");
    }
}
