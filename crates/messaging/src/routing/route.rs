//! Follows a message through exchanges to its queues and topics.

use std::collections::BTreeSet;

use super::index::Subject;
use super::{Arguments, Destination, RoutingTable};
use crate::ids::Name;

impl RoutingTable {
    /// Returns the distinct queues and topics that receive a message, in order.
    ///
    /// The message matches a binding if one of its `keys` does. `headers` is called once for each
    /// headers exchange on the way. An exchange is visited at most once, so a cycle of bindings or
    /// alternate exchanges ends. An exchange uses its alternate if none of its own bindings matches.
    #[must_use]
    pub fn route(
        &self,
        exchange: &Name,
        keys: &[String],
        headers: &dyn Fn() -> Arguments,
    ) -> Vec<Destination> {
        let subject = Subject { keys, headers };
        let mut destinations = BTreeSet::new();
        let mut visited = BTreeSet::new();
        let mut pending = vec![exchange];
        while let Some(name) = pending.pop() {
            if !visited.insert(name) {
                continue;
            }
            let Some(exchange) = self.find(name) else { continue };
            let matches = self.index.matches(name, exchange.spec.kind, &subject);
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
        destinations.into_iter().cloned().collect()
    }
}
