//! Follows a message through exchanges to its queues and topics.

use std::collections::BTreeSet;

use super::exchange::Matching;
use super::index::{Subject, pattern_matches};
use super::{Arguments, Destination, ExchangeType, RoutingTable};
use crate::ids::Name;

/// The destinations of a message. Both lists are sorted.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Routed {
    pub destinations: Vec<Destination>,
    /// The destinations to which every path passes an `x-delayed-message` exchange.
    pub delayed: Vec<Destination>,
}

/// The progress of one message through the exchanges.
struct Walk<'a, 'm> {
    table: &'a RoutingTable,
    /// The exchange to which the message was published.
    start: &'a Name,
    subject: &'a Subject<'m>,
    visited: BTreeSet<&'a Name>,
}

impl RoutingTable {
    /// Returns the distinct queues and topics that receive a message, in order.
    ///
    /// The message matches a binding if one of its `keys` does. `headers` is called at most once, if
    /// an exchange on the way examines them. An exchange is visited at most once, so a cycle of
    /// bindings or alternate exchanges ends. An exchange uses its alternate if none of its own
    /// bindings matches.
    #[must_use]
    pub fn route(
        &self,
        exchange: &Name,
        keys: &[String],
        headers: &dyn Fn() -> Arguments,
    ) -> Vec<Destination> {
        self.route_with_delays(exchange, keys, headers).destinations
    }

    /// Like [`Self::route`], but also returns the destinations in which the message can be delayed.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn route_with_delays(
        &self,
        exchange: &Name,
        keys: &[String],
        headers: &dyn Fn() -> Arguments,
    ) -> Routed {
        self.walk(exchange, &Subject::new(keys, headers, u64::MAX))
    }

    /// Like [`Self::route_with_delays`], but subtracts the bytes that selectors examine from `budget`.
    /// Returns `None`, and leaves a budget of 0, if they need more.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn route_within_budget(
        &self,
        exchange: &Name,
        keys: &[String],
        headers: &dyn Fn() -> Arguments,
        budget: &mut u64,
    ) -> Option<Routed> {
        let subject = Subject::new(keys, headers, *budget);
        let routed = self.walk(exchange, &subject);
        let left = subject.budget.get();
        *budget = left.unwrap_or(0);
        left.is_some().then_some(routed)
    }

    fn walk(&self, exchange: &Name, subject: &Subject<'_>) -> Routed {
        let mut walk = Walk { table: self, start: exchange, subject, visited: BTreeSet::new() };
        let mut delaying = Vec::new();
        let mut destinations = walk.follow(vec![exchange], Some(&mut delaying));
        let mut delayed = Vec::new();
        for destination in walk.follow(delaying, None) {
            if destinations.insert(destination) {
                delayed.push(destination.clone());
            }
        }
        Routed { destinations: destinations.into_iter().cloned().collect(), delayed }
    }
}

impl<'a> Walk<'a, '_> {
    /// Returns the queues and topics behind the `pending` exchanges. With `delaying`, it lists the
    /// delayed exchanges there instead of entering them.
    fn follow(
        &mut self,
        mut pending: Vec<&'a Name>,
        mut delaying: Option<&mut Vec<&'a Name>>,
    ) -> BTreeSet<&'a Destination> {
        let table = self.table;
        let mut destinations = BTreeSet::new();
        while self.subject.budget.get().is_some()
            && let Some(name) = pending.pop()
        {
            let Some(exchange) = table.find(name) else { continue };
            if exchange.spec.kind == ExchangeType::Delayed
                && let Some(delaying) = &mut delaying
            {
                delaying.push(name);
                continue;
            }
            if !self.visited.insert(name) {
                continue;
            }
            let matches = match exchange.spec.matching() {
                Ok(Matching::Selector) => {
                    table.index.select(name, self.subject, &self.other_topics(name))
                }
                Ok(matching) => table.index.matches(name, matching, self.subject),
                Err(_) => Vec::new(),
            };
            if matches.is_empty() {
                pending.extend(&exchange.spec.alternate);
            }
            for destination in matches {
                match destination {
                    Destination::Exchange(next) => pending.push(next),
                    Destination::Queue(_) | Destination::Topic(_) => {
                        destinations.insert(destination);
                    }
                }
            }
        }
        destinations
    }

    /// Returns the patterns that lead from topic exchanges to a selector exchange, and that the
    /// message does not match.
    ///
    /// The JMS client gives all subscribers of a session one selector exchange, and binds both the
    /// exchange and the subscriber's queue with the name of the topic. Without this check, a
    /// subscriber would receive the messages of the session's other topics.
    fn other_topics(&self, exchange: &Name) -> BTreeSet<&'a str> {
        let mut patterns = BTreeSet::new();
        if exchange == self.start {
            return patterns;
        }
        let table = self.table;
        for binding in table.bindings_to(&Destination::Exchange(exchange.clone())) {
            if table.matching_of(&binding.source) == Ok(Matching::Topic)
                && !self.subject.keys.iter().any(|key| pattern_matches(&binding.key, key))
            {
                patterns.insert(binding.key.as_str());
            }
        }
        patterns
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::super::{Binding, ExchangeSpec, Value};
    use super::*;

    const IS_LARGE: &str = r#"{'>',{'ident',<<"size">>},10}."#;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn queue(text: &str) -> Destination {
        Destination::Queue(name(text))
    }

    fn exchange(text: &str) -> Destination {
        Destination::Exchange(name(text))
    }

    /// Only a selector exchange uses the argument.
    fn bind(table: &mut RoutingTable, source: &str, destination: Destination, key: &str) {
        let arguments = Arguments::from_iter([("rjms_erlang_selector", Value::from(IS_LARGE))]);
        table.bind(&Binding::new(name(source), destination, key.to_owned(), arguments)).unwrap();
    }

    fn route(table: &RoutingTable, exchange: &str, key: &str, size: i64) -> Routed {
        let headers = || Arguments::from_iter([("size", Value::Integer(size))]);
        table.route_with_delays(&name(exchange), &[key.to_owned()], &headers)
    }

    #[test]
    fn subscriber_gets_only_selected_messages_of_its_own_topic() {
        let mut table = RoutingTable::default();
        table.declare(&name("session"), &ExchangeSpec::new(ExchangeType::JmsTopic), 1).unwrap();
        for (subscriber, topic) in [("a", "orders.eu"), ("b", "orders.*"), ("c", "prices")] {
            bind(&mut table, "amq.topic", exchange("session"), topic);
            bind(&mut table, "session", queue(subscriber), topic);
        }
        let routed = |exchange, key, size| route(&table, exchange, key, size).destinations;
        assert_eq!(routed("amq.topic", "orders.eu", 11), [queue("a"), queue("b")]);
        assert_eq!(routed("amq.topic", "prices", 11), [queue("c")]);
        assert!(routed("amq.topic", "prices", 10).is_empty());
        assert_eq!(routed("session", "any key", 11), [queue("a"), queue("b"), queue("c")]);
    }

    #[test]
    fn headers_are_decoded_once_for_all_selector_exchanges() {
        let mut table = RoutingTable::default();
        for number in 0..100 {
            let session = format!("session-{number}");
            table.declare(&name(&session), &ExchangeSpec::new(ExchangeType::JmsTopic), 1).unwrap();
            bind(&mut table, "amq.fanout", exchange(&session), "");
            bind(&mut table, &session, queue(&session), "");
        }
        let calls = Cell::new(0);
        let headers = || {
            calls.set(calls.get() + 1);
            Arguments::from_iter([("size", Value::Integer(11))])
        };
        assert_eq!(table.route(&name("amq.fanout"), &[], &headers).len(), 100);
        assert_eq!(calls.get(), 1);
    }

    #[test]
    fn budget_counts_header_bytes_of_each_selector_and_never_shortens_result() {
        let mut table = RoutingTable::default();
        table.declare(&name("session"), &ExchangeSpec::new(ExchangeType::JmsTopic), 1).unwrap();
        for subscriber in ["a", "b", "c"] {
            bind(&mut table, "session", queue(subscriber), "");
        }
        bind(&mut table, "amq.fanout", queue("d"), "");
        let note = Value::Text("x".repeat(1_000));
        let headers =
            || Arguments::from_iter([("size", Value::Integer(11)), ("note", note.clone())]);
        let count = |exchange: &str, budget: &mut u64| {
            let routed = table.route_within_budget(&name(exchange), &[], &headers, budget);
            routed.map(|routed| routed.destinations.len())
        };
        let cost = 3 * (IS_LARGE.len() as u64 + 1_000);
        let mut budget = 2 * cost - 1;
        assert_eq!(count("session", &mut budget), Some(3));
        assert_eq!(count("session", &mut budget), None);
        assert_eq!(budget, 0);
        assert_eq!(count("amq.fanout", &mut budget), Some(1));
    }

    #[test]
    fn destination_is_delayed_only_if_every_path_passes_delayed_exchange() {
        let mut table = RoutingTable::default();
        let mut delayed = ExchangeSpec::new(ExchangeType::Delayed);
        delayed.arguments.insert("x-delayed-type", "direct");
        delayed.alternate = Some(name("amq.topic"));
        table.declare(&name("later"), &delayed, 1).unwrap();
        bind(&mut table, "amq.fanout", exchange("later"), "");
        bind(&mut table, "amq.fanout", queue("both"), "");
        bind(&mut table, "later", queue("both"), "k");
        bind(&mut table, "later", queue("slow"), "k");
        bind(&mut table, "later", exchange("amq.fanout"), "k");
        bind(&mut table, "amq.topic", queue("unmatched"), "#");

        let routed = route(&table, "amq.fanout", "k", 0);
        assert_eq!(routed.destinations, [queue("both"), queue("slow")]);
        assert_eq!(routed.delayed, [queue("slow")]);
        assert_eq!(route(&table, "later", "k", 0).delayed, [queue("both"), queue("slow")]);
        assert_eq!(route(&table, "later", "other", 0).delayed, [queue("unmatched")]);
    }

    proptest! {
        #[test]
        fn single_pattern_matches_as_topic_exchange_does(
            pattern in "([ab*#](\\.[ab*#]?){0,4})?",
            key in "([ab#](\\.[ab]?){0,4})?",
        ) {
            let mut table = RoutingTable::default();
            bind(&mut table, "amq.topic", queue("q"), &pattern);
            let is_routed = !route(&table, "amq.topic", &key, 0).destinations.is_empty();
            prop_assert_eq!(pattern_matches(&pattern, &key), is_routed);
        }
    }
}
