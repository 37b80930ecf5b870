//! The headers that record the history of a dead letter, as in RabbitMQ 4:
//! <https://www.rabbitmq.com/docs/dlx#effects>.

use amqp::{FieldArray, FieldTable, Value};
use messaging::frame::Envelope;

use super::attributes::{self, EXPIRATION};
use super::{BCC, CC, CC_REPLACED, Metadata, set_route, with_copy_keys};

/// The header with one table per queue and reason, newest first.
const DEATHS: &str = "x-death";
/// The attribute that marks [`DEATHS`] as written by the broker. Its value is the last reason. A
/// publisher that copies the header starts a new history, so that its message is not taken for a cycle.
const DEATH_REASON: &str = "amqp.death-reason";
/// The only reason that involves a client.
const REJECTED: &str = "rejected";

/// The move of a message from a queue to its dead-letter exchange. Names are as clients write them.
#[derive(Clone, Copy, Debug)]
pub struct Death<'a> {
    pub queue: &'a str,
    /// `rejected`, `expired`, `maxlen` or `delivery_limit`.
    pub reason: &'a str,
    /// Unix milliseconds.
    pub time_ms: u64,
    /// The dead-letter exchange.
    pub exchange: &'a str,
    /// Replaces the message's routing keys.
    pub routing_key: Option<&'a str>,
}

/// Records `death` in the headers of a message of any API, removes its expiration, and addresses it to
/// the dead-letter exchange.
pub fn dead_letter(envelope: &mut Envelope, death: Death<'_>) {
    let before = Metadata::new(envelope, death.queue, 0);
    let mut headers = before.properties.headers.clone().unwrap_or_default();
    let mut history = history(envelope, &headers);
    let occasions: &[&str] = if history.is_empty() { &["first", "last"] } else { &["last"] };
    let is_same =
        |entry: &FieldTable| has(entry, "queue", death.queue) && has(entry, "reason", death.reason);
    let entry = match history.iter().position(is_same) {
        Some(index) => incremented(history.remove(index)),
        None => new_entry(&before, with_copy_keys(&before.routing_key, envelope, &headers), death),
    };
    history.insert(0, entry);
    headers.insert(DEATHS, history.into_iter().map(Value::Table).collect::<FieldArray>());
    for occasion in occasions {
        let facts =
            [("exchange", &*before.exchange), ("queue", death.queue), ("reason", death.reason)];
        for (fact, value) in facts {
            let name = format!("x-{occasion}-death-{fact}");
            headers.insert(&name, value);
            envelope.attributes.retain(|(other, _)| *other != name);
        }
    }

    let stored = &mut envelope.attributes;
    if death.routing_key.is_some() && headers.get(CC).is_some() {
        attributes::set(stored, CC_REPLACED, "true".to_owned());
    }
    let mut exact = attributes::exact_properties(stored);
    if death.routing_key.is_none()
        && let Some(blind_keys) = exact.headers.and_then(|headers| headers.get(BCC))
    {
        headers.insert(BCC, blind_keys);
    }
    exact.headers = Some(headers);
    exact.expiration = None;
    stored.retain(|(name, _)| name != EXPIRATION);
    set_route(stored, death.exchange, death.routing_key.unwrap_or(&before.routing_key));
    attributes::set(stored, DEATH_REASON, death.reason.to_owned());
    attributes::set_exact_properties(stored, &exact);
}

/// Returns true if a message has already left `queue` as a dead letter, and no consumer has rejected
/// it since. It would then circle forever, so `queue` must not get it. Call it after [`dead_letter`].
pub fn is_cycle(envelope: &Envelope, queue: &str) -> bool {
    let headers = attributes::exact_properties(&envelope.attributes).headers.unwrap_or_default();
    history(envelope, &headers)
        .iter()
        .take_while(|entry| !has(entry, "reason", REJECTED))
        .any(|entry| has(entry, "queue", queue))
}

fn history(envelope: &Envelope, headers: &FieldTable) -> Vec<FieldTable> {
    let (Some(_), Some(Value::Array(entries))) =
        (envelope.attribute(DEATH_REASON), headers.get(DEATHS))
    else {
        return Vec::new();
    };
    let table = |entry| if let Value::Table(table) = entry { Some(table) } else { None };
    entries.iter().filter_map(table).collect()
}

fn has(entry: &FieldTable, name: &str, text: &str) -> bool {
    entry.get(name).is_some_and(|value| value.as_str() == Some(text))
}

fn incremented(entry: FieldTable) -> FieldTable {
    let count = entry.get("count").and_then(|count| count.as_integer()).unwrap_or(0);
    entry.with("count", count.saturating_add(1))
}

fn new_entry(before: &Metadata, keys: Vec<String>, death: Death<'_>) -> FieldTable {
    let mut fields = vec![
        ("count", Value::I64(1)),
        ("reason", death.reason.into()),
        ("queue", death.queue.into()),
        ("time", Value::Timestamp(death.time_ms / 1_000)),
        ("exchange", before.exchange.as_str().into()),
        ("routing-keys", Value::Array(keys.into_iter().map(Value::from).collect())),
    ];
    if let Some(expiration) = &before.properties.expiration {
        fields.push(("original-expiration", expiration.to_string().into()));
    }
    fields.into_iter().collect()
}
