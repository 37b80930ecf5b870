//! Finds the redundant bindings that earlier sessions of RabbitMQ's JMS client have left.
//!
//! Each session declares an auto-delete selector exchange with a random name, binds it to a topic, and
//! binds the subscriber's queue to it. The client never unbinds, and the queue of a durable subscriber
//! remains. Every restart would therefore add an exchange, until the table is full.
//!
//! **Invariant:** the log entry that removes such a binding also adds one that routes the same messages
//! of the topic to the same queue.

use std::cmp::Reverse;
use std::sync::Arc;

use super::exchange::Matching;
use super::selector;
use super::{Binding, Destination, ExchangeType, RoutingTable};
use crate::ids::Name;

/// The argument with which the client declares its selector exchanges.
const CLIENT_ARGUMENT: &str = "rjms_version";
/// The number of earlier sessions whose bindings remain while the table has capacity. A session that is
/// subscribing or reconnecting gets an error if its exchange disappears between two of its methods.
pub(super) const RETAINED_SESSIONS: usize = 16;

impl RoutingTable {
    /// Returns the bindings that `new` makes redundant, apart from those of the `retained` newest
    /// exchanges.
    pub(super) fn superseded_bindings(&self, new: &Binding, retained: usize) -> Vec<Arc<Binding>> {
        if !self.is_session_exchange(&new.source) {
            return Vec::new();
        }
        let candidates = self.bindings_to(&new.destination);
        let mut superseded: Vec<_> =
            candidates.filter(|old| self.supersedes(new, old)).cloned().collect();
        superseded.sort_by_key(|old| Reverse(self.find(&old.source).map(|old| old.created_ms)));
        superseded.into_iter().skip(retained).collect()
    }

    fn is_session_exchange(&self, name: &Name) -> bool {
        self.find(name).is_some_and(|exchange| {
            let spec = &exchange.spec;
            spec.kind == ExchangeType::JmsTopic
                && spec.auto_delete
                && spec.alternate.is_none()
                && spec.arguments.get(CLIENT_ARGUMENT).is_some()
        })
    }

    /// Returns true if every message that passes `old` also passes `new`, which has the same destination.
    fn supersedes(&self, new: &Binding, old: &Binding) -> bool {
        if old.source == new.source
            || old.key != new.key
            || old.arguments.get(selector::ARGUMENT) != new.arguments.get(selector::ARGUMENT)
            || !self.is_session_exchange(&old.source)
        {
            return false;
        }
        // The session's other topics do not reach a binding that has a topic of its own.
        let Some(topic_exchange) = self.topic_exchange_of(old) else { return false };
        let mut inputs = self.bindings_to(&Destination::Exchange(old.source.clone()));
        inputs.all(|input| input.source == *topic_exchange)
            && self.topic_exchange_of(new) == Some(topic_exchange)
    }

    /// Returns a topic exchange that is bound to the source of `subscriber` with the same key.
    fn topic_exchange_of(&self, subscriber: &Binding) -> Option<&Name> {
        let mut inputs = self.bindings_to(&Destination::Exchange(subscriber.source.clone()));
        let input = inputs.find(|input| input.key == subscriber.key)?;
        (self.matching_of(&input.source) == Ok(Matching::Topic)).then_some(&input.source)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Arguments, ExchangeSpec, MAX_EXCHANGES, Value};
    use super::*;

    const ALL: &str = "true.";

    /// A durable subscriber, and the topic exchange through which it subscribes.
    #[derive(Clone, Copy)]
    struct Subscriber {
        queue: &'static str,
        exchange: &'static str,
        topic: &'static str,
        selector: &'static str,
    }

    const AUDIT: Subscriber =
        Subscriber { queue: "audit", exchange: "amq.topic", topic: "orders", selector: ALL };

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn session(number: usize) -> Name {
        name(&format!("session-{number}"))
    }

    fn session_spec() -> ExchangeSpec {
        let mut spec = ExchangeSpec::new(ExchangeType::JmsTopic);
        spec.auto_delete = true;
        spec.arguments.insert(CLIENT_ARGUMENT, "3.7.0");
        spec
    }

    /// Makes the client's three changes. An exchange that exists keeps its settings.
    fn subscribe(table: &mut RoutingTable, number: usize, subscriber: Subscriber) {
        let key = subscriber.topic.to_owned();
        table.declare(&session(number), &session_spec(), number as u64).unwrap();
        let exchange = Destination::Exchange(session(number));
        let input =
            Binding::new(name(subscriber.exchange), exchange, key.clone(), Arguments::new());
        table.bind(&input).unwrap();
        let queue = Destination::Queue(name(subscriber.queue));
        let arguments =
            Arguments::from_iter([(selector::ARGUMENT, Value::from(subscriber.selector))]);
        table.bind(&Binding::new(session(number), queue, key, arguments)).unwrap();
    }

    fn is_routed(table: &RoutingTable, subscriber: Subscriber) -> bool {
        let keys = [subscriber.topic.to_owned()];
        let destinations = table.route(&name(subscriber.exchange), &keys, &Arguments::new);
        destinations.contains(&Destination::Queue(name(subscriber.queue)))
    }

    fn sessions(table: &RoutingTable, end: usize) -> Vec<usize> {
        (0..end).filter(|number| table.exchange(&session(*number)).is_some()).collect()
    }

    #[test]
    fn restarts_keep_only_newest_sessions_and_every_subscription() {
        let prices = Subscriber { queue: "prices", topic: "prices", ..AUDIT };
        let mut table = RoutingTable::default();
        for number in 0..40 {
            subscribe(&mut table, number, AUDIT);
            subscribe(&mut table, number, prices);
            assert!(is_routed(&table, AUDIT) && is_routed(&table, prices));
        }
        assert_eq!(sessions(&table, 40), Vec::from_iter(39 - RETAINED_SESSIONS..40));
        assert_eq!(table.bindings().count(), 4 * (RETAINED_SESSIONS + 1));
    }

    #[test]
    fn half_full_table_keeps_one_session() {
        let mut table = RoutingTable::default();
        subscribe(&mut table, 0, AUDIT);
        subscribe(&mut table, 1, AUDIT);
        let direct = ExchangeSpec::new(ExchangeType::Direct);
        for number in 0..MAX_EXCHANGES / 2 {
            table.declare(&name(&number.to_string()), &direct, 1).unwrap();
        }
        subscribe(&mut table, 2, AUDIT);
        assert_eq!(sessions(&table, 3), [2]);
        assert!(is_routed(&table, AUDIT));
    }

    #[test]
    fn binding_that_routes_other_messages_remains() {
        for other in [
            Subscriber { queue: "billing", ..AUDIT },
            Subscriber { exchange: "v.amq.topic", ..AUDIT },
            Subscriber { topic: "prices", ..AUDIT },
            Subscriber { selector: "{'=',1,1}.", ..AUDIT },
        ] {
            let mut table = RoutingTable::default();
            subscribe(&mut table, 0, other);
            for number in 1..40 {
                subscribe(&mut table, number, AUDIT);
            }
            assert_eq!(sessions(&table, 2), [0]);
            assert!(is_routed(&table, other));
        }
    }

    #[test]
    fn exchange_of_another_client_remains() {
        let mut table = RoutingTable::default();
        let spec = ExchangeSpec { arguments: Arguments::new(), ..session_spec() };
        table.declare(&session(0), &spec, 0).unwrap();
        for number in 0..40 {
            subscribe(&mut table, number, AUDIT);
        }
        assert_eq!(sessions(&table, 2), [0]);
    }
}
