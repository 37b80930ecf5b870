//! Keeps the hashes of `auth.basic` out of responses. A placeholder that a client sends back stands for
//! the stored hash of the same route and user.

use api::gateway::latest::RouteSpec;
use api::plan::HIDDEN;
use serde_json::Value;

const USERS: &str = "/auth/basic/users";
/// The placeholder of a hash that a plan would replace.
const CHANGED: &str = "(changed)";

pub(crate) fn hidden(mut spec: RouteSpec) -> RouteSpec {
    if let Some(basic) = spec.auth.as_mut().and_then(|auth| auth.basic.as_mut()) {
        for hash in basic.users.values_mut() {
            *hash = HIDDEN.to_owned();
        }
    }
    spec
}

pub(crate) fn has_placeholder(spec: &RouteSpec) -> bool {
    let basic = spec.auth.as_ref().and_then(|auth| auth.basic.as_ref());
    basic.is_some_and(|basic| basic.users.values().any(|hash| hash == HIDDEN))
}

/// Hides the hashes of a planned route, but shows which of them differ from those in `before`.
pub(super) fn hide_in_plan(route: &mut Value, before: Option<&Value>) {
    let Some(Value::Object(users)) = route.pointer_mut(USERS) else { return };
    for (user, hash) in users {
        let previous = before.and_then(|before| hash_of(before, user));
        let is_changed = previous.is_some_and(|previous| *previous != *hash);
        *hash = Value::from(if is_changed { CHANGED } else { HIDDEN });
    }
}

/// Replaces the placeholders by the hashes in `stored`. Returns true if that has changed `route`.
pub(super) fn restore(route: &mut Value, stored: &Value) -> bool {
    let Some(Value::Object(users)) = route.pointer_mut(USERS) else { return false };
    let mut is_changed = false;
    for (user, hash) in users {
        if *hash == HIDDEN
            && let Some(stored) = hash_of(stored, user)
        {
            hash.clone_from(stored);
            is_changed = true;
        }
    }
    is_changed
}

fn hash_of<'a>(route: &'a Value, user: &str) -> Option<&'a Value> {
    route.pointer(USERS)?.get(user)
}
