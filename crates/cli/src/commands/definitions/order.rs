//! Orders queues so that each follows its dead-letter queue, and redirects after their targets.

use std::collections::BTreeMap;

use erased::InsertEach as _;

use super::{Definition, Kind};
use crate::commands::settings::except;

/// The definitions in the order of their writes.
pub(super) struct WriteOrder {
    /// One queue of each dead-letter cycle, without its `dead_letter`. Unless that queue exists, it
    /// must be created like this first.
    pub(super) cycle_starts: Vec<Definition>,
    pub(super) definitions: Vec<Definition>,
}

/// Orders definitions that are already sorted by kind.
pub(super) fn sort(definitions: Vec<Definition>) -> WriteOrder {
    let (queues, others): (Vec<_>, Vec<_>) =
        definitions.into_iter().partition(|definition| *definition.kind == Kind::QUEUE);
    let mut pending: BTreeMap<_, _> =
        queues.into_iter().map(|queue| (queue.name.clone(), queue)).insert_each();
    let mut order = WriteOrder { cycle_starts: Vec::new(), definitions: Vec::new() };
    while let Some((_, first)) = pending.pop_first() {
        // Each queue of a chain is followed by its dead-letter queue, so it is written in reverse.
        let mut chain = vec![first];
        let target = |chain: &[Definition]| chain.last()?.dead_letter_queue().map(str::to_owned);
        while let Some(next) = target(&chain).and_then(|name| pending.remove(&name)) {
            chain.push(next);
        }
        // The chain is a cycle if its last queue sends its dead letters to an earlier one.
        let last_target = target(&chain);
        if let Some(start) = chain.iter().find(|queue| Some(&queue.name) == last_target.as_ref()) {
            let settings = except(start.settings.clone(), &["dead_letter"]);
            order.cycle_starts.push(Definition { settings, ..start.clone() });
        }
        order.definitions.extend(chain.into_iter().rev());
    }
    // The gateway rejects a redirect that would loop without the route of its target.
    let (redirects, others): (Vec<_>, Vec<_>) = others.into_iter().partition(is_redirect);
    order.definitions.extend(others);
    order.definitions.extend(redirects);
    order
}

fn is_redirect(definition: &Definition) -> bool {
    let settings = &definition.settings;
    settings["redirect"].is_object()
        || matches!(settings["respond"]["status"].as_u64(), Some(300..400))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_follows_route_with_hidden_hash() {
        let text = "[routes]\na.redirect.path_prefix = '/b'\nb.auth.basic.users.ada = '(hidden)'";
        let order = sort(super::super::file::parse(text).unwrap());
        assert_eq!(order.definitions[1].name, "a");
    }

    #[test]
    fn queue_follows_its_dead_letter_queue_and_cycle_is_broken() {
        let text = "[topics.t]\n[queues]\na.dead_letter = 'queue/c'\nb.dead_letter = 'a'\nc = {}\n\
                    x.dead_letter = 'y'\ny.dead_letter = 'z'\nz.dead_letter = 'y'";
        let order = sort(super::super::file::parse(text).unwrap());
        let names = |list: &[Definition]| {
            list.iter().map(|definition| &*definition.name).collect::<String>()
        };
        assert_eq!(names(&order.definitions), "cabzyxt");
        assert_eq!(names(&order.cycle_starts), "y");
        assert_eq!(order.cycle_starts[0].dead_letter_queue(), None);
    }
}
