//! Authorization for queues that a request reaches indirectly, and for internal queues.

use api::auth::Role;
use api::problem::Code;
use chassis::Caller;
use chassis::problem::Problem;
use messaging::ids::Name;
use messaging::queue::QueueOptions;
use messaging::routing::Destination;

use crate::directory::{Directory, INTERNAL_QUEUES};

/// Fails unless the caller has `role` for the messages of `queue`.
pub fn may_use(caller: &Caller, role: Role, queue: &Name) -> Result<(), Problem> {
    if INTERNAL_QUEUES.contains(&queue.as_str()) {
        caller.may_use_internal(role, queue.as_str())
    } else {
        caller.may(role, queue.as_str())
    }
}

/// Fails unless the caller may publish where a queue with these options sends its dead letters.
pub fn may_dead_letter(caller: &Caller, options: &QueueOptions) -> Result<(), Problem> {
    let Some(target) = &options.dead_letter_exchange else { return Ok(()) };
    // Without a routing key of its own, the default exchange can reach every queue of the namespace.
    let name = match target.exchange.as_str() {
        "" => target.routing_key.as_deref().unwrap_or_default(),
        exchange => exchange,
    };
    caller.may(Role::Write, format!("{}{name}", options.namespace))
}

/// Fails if `queue` is exclusive, for a consumer that has no session.
pub fn check_not_exclusive(directory: &Directory, queue: &Name) -> Result<(), Problem> {
    if directory.queues.get(queue).is_some_and(|queue| queue.is_locked_against(None)) {
        let detail = format!(
            "cannot receive from queue `{queue}`: it is exclusive to the connection that declared it"
        );
        return Err(Problem::new(Code::Conflict, detail));
    }
    Ok(())
}

/// Returns true if the dead-letter exchange in `options` can route directly to `queue`.
fn is_bound_to(directory: &Directory, options: &QueueOptions, queue: &Name) -> bool {
    let Some(target) = &options.dead_letter_exchange else { return false };
    let is_named =
        |name: &Name, local: &str| name.as_str().strip_prefix(&options.namespace) == Some(local);
    if target.exchange.is_empty() {
        return match &target.routing_key {
            Some(routing_key) => is_named(queue, routing_key),
            None => queue.as_str().starts_with(&options.namespace),
        };
    }
    let destination = Destination::Queue(queue.clone());
    directory
        .routing
        .bindings_to(&destination)
        .any(|binding| is_named(&binding.source, &target.exchange))
}

/// Fails unless the caller may write to every queue and topic whose dead letters go to `queue`. A
/// redrive without a destination returns each message to one of them.
pub fn may_return_dead_letters(
    caller: &Caller,
    directory: &Directory,
    queue: &Name,
) -> Result<(), Problem> {
    let is_target = |dead_letter: &Option<Name>| dead_letter.as_ref() == Some(queue);
    let queues = directory.queues.iter().filter(|(_, source)| {
        is_target(&source.entry.config.dead_letter)
            || is_bound_to(directory, &source.options, queue)
    });
    let topics = directory.topics.iter().filter(|(_, topic)| {
        topic
            .entry
            .subscriptions
            .values()
            .any(|subscription| is_target(&subscription.config.dead_letter))
    });
    let mut sources = queues.map(|(name, _)| name).chain(topics.map(|(name, _)| name));
    if sources.all(|source| caller.may(Role::Write, source.as_str()).is_ok()) {
        return Ok(());
    }
    let detail = format!(
        "cannot redrive `{queue}`: it receives dead letters from outside the token's prefixes; \
         redrive one of your own source queues, name a destination, or use a token with the role \
         `write` for every source"
    );
    Err(Problem::new(Code::Forbidden, detail))
}
