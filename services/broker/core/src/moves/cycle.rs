//! Finds the cycles that dead letters can take.

use std::collections::BTreeSet;

use messaging::ids::Name;
use messaging::routing::Destination;

use crate::directory::{Directory, QueueHandle};

/// Returns true if a chain of dead-letter settings and bindings leads from the queue `from` to the queue
/// `to`. It ignores the keys of bindings.
pub(super) fn leads_to(directory: &Directory, from: &QueueHandle, to: &Name) -> bool {
    let mut visited = BTreeSet::new();
    let mut pending = dead_letter_targets(directory, from);
    while let Some(destination) = pending.pop() {
        if !visited.insert(destination.clone()) {
            continue;
        }
        match &destination {
            Destination::Queue(name) if name == to => return true,
            Destination::Queue(name) => {
                if let Some(queue) = directory.queues.get(name) {
                    pending.extend(dead_letter_targets(directory, queue));
                }
            }
            Destination::Exchange(name) => {
                let bindings = directory.routing.bindings_from(name);
                pending.extend(bindings.map(|binding| binding.destination.clone()));
                if let Some(exchange) = directory.routing.exchange(name)
                    && let Some(alternate) = &exchange.spec.alternate
                {
                    pending.push(Destination::Exchange(alternate.clone()));
                }
            }
            // A topic never waits for its subscriptions.
            _ => (),
        }
    }
    false
}

fn dead_letter_targets(directory: &Directory, queue: &QueueHandle) -> Vec<Destination> {
    let Some(target) = &queue.options.dead_letter_exchange else {
        return Vec::from_iter(queue.entry.config.dead_letter.clone().map(Destination::Queue));
    };
    let namespace = &queue.options.namespace;
    let qualified = |local: &str| Name::extended(format!("{namespace}{local}")).ok();
    match (target.exchange.as_str(), &target.routing_key) {
        ("", Some(key)) => Vec::from_iter(qualified(key).map(Destination::Queue)),
        ("", None) => {
            let names = directory.queues.keys().filter(|name| name.as_str().starts_with(namespace));
            names.cloned().map(Destination::Queue).collect()
        }
        (exchange, _) => Vec::from_iter(qualified(exchange).map(Destination::Exchange)),
    }
}
