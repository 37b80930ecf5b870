//! Authorization for queues that a request reaches indirectly, and for internal queues.

use api::auth::Role;
use api::problem::Code;
use chassis::Caller;
use chassis::problem::Problem;
use futures_util::future::BoxFuture;
use messaging::ids::Name;
use messaging::queue::QueueOptions;

use super::Queues;
use super::dead_letter_sources::configured_sources;
use crate::directory::{Directory, INTERNAL_QUEUES};
use crate::encoding::generated_name::{GeneratedName, owner_prefix};
use crate::error::MessageError;

/// Fails unless the caller has `role` for the messages of `queue`.
pub fn may_use(caller: &Caller, role: Role, queue: &Name) -> Result<(), Problem> {
    if INTERNAL_QUEUES.contains(&queue.as_str()) {
        caller.may_use_internal(role, queue.as_str())
    } else {
        caller.may(role, queue.as_str())
    }
}

/// Returns true if the caller's prefixes cover at least one name in `namespace`.
pub fn reaches_namespace(caller: &Caller, namespace: &str) -> bool {
    caller.knows(namespace) || caller.prefixes().iter().any(|prefix| prefix.starts_with(namespace))
}

/// Returns true if `queue` is a server-named queue to which the caller may send. Its name cannot be
/// guessed, so every writer in its namespace that has learned it from a request may reply there.
pub fn may_send_to_generated(caller: &Caller, queue: &str) -> bool {
    caller.has(Role::Write)
        && GeneratedName::parse(queue).is_some_and(|name| reaches_namespace(caller, name.namespace))
}

/// Fails unless the caller may store a reply in `queue`.
pub(crate) fn may_reply_to(caller: &Caller, queue: &Name) -> Result<(), Problem> {
    if may_send_to_generated(caller, queue.as_str()) {
        return Ok(());
    }
    may_use(caller, Role::Write, queue)
}

/// Returns the prefix to which the caller's server-named queues in `namespace` belong, unless the token
/// covers the whole namespace. It is the first of the prefixes with the most storage limits.
pub fn prefix_for_generated(
    caller: &Caller,
    directory: &Directory,
    namespace: &str,
) -> Option<String> {
    if caller.knows(namespace) {
        return None;
    }
    let within = caller.prefixes().iter().filter(|prefix| prefix.starts_with(namespace));
    within.rev().max_by_key(|prefix| directory.storage_limits.covering(prefix).count()).cloned()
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

impl Queues {
    /// Fails unless the caller may write to every queue and topic whose dead letters are in `queue` or
    /// can arrive there. A redrive without a destination returns each message to one of them.
    pub fn may_return_dead_letters<'a>(
        &'a self,
        caller: &'a Caller,
        queue: &'a Name,
    ) -> BoxFuture<'a, Result<(), ReturnError>> {
        Box::pin(async move {
            if caller.may_all(Role::Write).is_ok() {
                return Ok(());
            }
            let directory = self.node.current_directory().await.map_err(MessageError::from)?;
            may_write_sources(caller, queue, &configured_sources(&directory, queue))?;
            // A dead letter outlasts the binding or the setting through which it has arrived.
            may_write_sources(caller, queue, &self.stored_sources(queue).await?)
        })
    }
}

/// The reason why a redrive without a destination was not authorized.
#[derive(Debug, thiserror::Error)]
pub enum ReturnError {
    #[error("{}", .0.details().detail)]
    Forbidden(Problem),
    /// The sources of the dead letters could not be read.
    #[error(transparent)]
    Message(#[from] MessageError),
}

impl From<ReturnError> for Problem {
    fn from(error: ReturnError) -> Self {
        match error {
            ReturnError::Forbidden(problem) => problem,
            ReturnError::Message(error) => error.into(),
        }
    }
}

fn may_write_sources(caller: &Caller, queue: &Name, sources: &[Name]) -> Result<(), ReturnError> {
    let may_write = |name: &str| caller.may(Role::Write, name).is_ok();
    let is_allowed =
        |name| may_write(name) || owner_prefix(name).is_some_and(|owner| may_write(&owner));
    if sources.iter().map(Name::as_str).all(is_allowed) {
        return Ok(());
    }
    let detail = format!(
        "cannot redrive `{queue}`: it has sources outside the token's prefixes; \
         redrive one of your own source queues, name a destination, or use a token with the role \
         `write` for every source"
    );
    Err(ReturnError::Forbidden(Problem::new(Code::Forbidden, detail)))
}
