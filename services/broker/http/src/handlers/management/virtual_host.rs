//! The assignment of queues to virtual hosts, which are prefixes of their names.

use std::sync::Arc;

use api::problem::Code;
use broker_core::directory::QueueHandle;
use broker_core::queues::access::reaches_namespace;
use chassis::Caller;
use chassis::problem::Problem;
use messaging::ids::Name;

use super::view::ScopedQueue;

const DEFAULT: &str = "/";

/// The virtual host of a request.
pub(super) struct VirtualHost {
    /// Empty for `/`, and `NAME.` for any other virtual host.
    namespace: String,
}

impl VirtualHost {
    /// Fails if the token's prefixes cover no name in the virtual host.
    pub(super) fn open(caller: &Caller, name: &str) -> Result<Self, Problem> {
        let namespace = if name == DEFAULT { String::new() } else { format!("{name}.") };
        if reaches_namespace(caller, &namespace) {
            return Ok(Self { namespace });
        }
        let token = caller.name().unwrap_or_default();
        let detail = format!("token `{token}` has no prefix within the virtual host `{name}`");
        Err(Problem::new(Code::Forbidden, detail))
    }

    /// Returns the broker's name for a queue, or `None` if no queue can have it.
    pub(super) fn qualify(&self, name: &str) -> Option<Name> {
        Name::extended([&self.namespace, name].concat()).ok()
    }

    /// Returns `None` if the queue belongs to another virtual host.
    pub(super) fn scope<'a>(&'a self, handle: &'a Arc<QueueHandle>) -> Option<ScopedQueue<'a>> {
        let options = &handle.options;
        let has_home = options.declaration.is_some() || !options.namespace.is_empty();
        if has_home && home_namespace(handle) != self.namespace {
            return None;
        }
        scope_to(&self.namespace, handle)
    }
}

/// Assigns a queue to the virtual host for which it was declared, or else to `/`.
pub(super) fn scope_to_home(handle: &Arc<QueueHandle>) -> ScopedQueue<'_> {
    scope_to(home_namespace(handle), handle).expect("a name starts with its home namespace")
}

/// The REST API also accepts a namespace that is not the prefix of a virtual host, or of the name.
fn home_namespace(handle: &QueueHandle) -> &str {
    let namespace = handle.options.namespace.as_str();
    let is_valid = namespace.ends_with('.') && handle.name.as_str().starts_with(namespace);
    if is_valid { namespace } else { "" }
}

fn scope_to<'a>(namespace: &'a str, handle: &'a Arc<QueueHandle>) -> Option<ScopedQueue<'a>> {
    let name = handle.name.as_str().strip_prefix(namespace)?;
    let virtual_host = namespace.strip_suffix('.').unwrap_or(DEFAULT);
    Some(ScopedQueue { handle, virtual_host, name })
}
