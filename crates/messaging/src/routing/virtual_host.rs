//! The virtual host that owns the name of a queue or an exchange.
//!
//! A virtual host is only a prefix, so `orders` in `shop` and `shop.orders` in `/` have the same name.
//! The host that creates such a resource records itself among the arguments, which every release
//! stores and exports. A resource without that record belongs to no host.
//!
//! This module is internal to Quartet.

use super::{Arguments, Value};
use crate::ids::Name;

/// The argument that names the owner.
pub const ARGUMENT: &str = "x-quartet-virtual-host";
/// The virtual host whose namespace is empty.
const ROOT: &str = "/";

/// Another virtual host owns a name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "virtual host '{owner}' already uses the full name '{name}', which consists of the virtual \
     host, a dot and the name; use another name"
)]
pub struct NameCollision {
    name: Name,
    owner: String,
}

/// Returns true if several virtual hosts can form this name.
#[must_use]
pub fn is_ambiguous(name: &Name) -> bool {
    name.as_str().contains('.')
}

/// Makes the host with this `namespace` the owner of a new resource.
pub fn claim(arguments: &mut Arguments, name: &Name, namespace: &str) {
    if is_ambiguous(name) {
        arguments.insert(ARGUMENT, host(namespace));
    } else {
        arguments.remove(ARGUMENT);
    }
}

/// Checks that the host with this `namespace` may use an existing resource.
///
/// # Errors
///
/// Fails if another host owns it.
pub fn check(stored: &Arguments, name: &Name, namespace: &str) -> Result<(), NameCollision> {
    check_host(stored, name, host(namespace))
}

/// Gives the `arguments` that replace those of an existing resource its owner, or its lack of one.
///
/// # Errors
///
/// Fails if they name another owner.
pub fn inherit(
    arguments: &mut Arguments,
    stored: &Arguments,
    name: &Name,
) -> Result<(), NameCollision> {
    if let Some(requested) = owner(arguments, name) {
        check_host(stored, name, requested)?;
    }
    match stored.get(ARGUMENT) {
        Some(owner) => arguments.insert(ARGUMENT, owner.clone()),
        None => arguments.remove(ARGUMENT),
    };
    Ok(())
}

fn check_host(stored: &Arguments, name: &Name, host: &str) -> Result<(), NameCollision> {
    match owner(stored, name) {
        Some(owner) if owner != host => {
            Err(NameCollision { name: name.clone(), owner: owner.to_owned() })
        }
        _ => Ok(()),
    }
}

fn host(namespace: &str) -> &str {
    namespace.strip_suffix('.').unwrap_or(ROOT)
}

/// A resource that was restored under a name outside of its host has no owner.
fn owner<'a>(arguments: &'a Arguments, name: &Name) -> Option<&'a str> {
    let owner = arguments.get(ARGUMENT).and_then(Value::as_text)?;
    let is_within = name.as_str().strip_prefix(owner).is_some_and(|rest| rest.starts_with('.'));
    (owner == ROOT || is_within).then_some(owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::extended(text).unwrap()
    }

    fn claimed(full_name: &str, namespace: &str) -> Arguments {
        let mut arguments = Arguments::new();
        claim(&mut arguments, &name(full_name), namespace);
        arguments
    }

    #[test]
    fn only_owner_passes_check() {
        let namespaces = ["", "a.", "a.b."];
        for owner in namespaces {
            for other in namespaces {
                let checked = check(&claimed("a.b.c", owner), &name("a.b.c"), other);
                assert_eq!(checked.is_ok(), owner == other, "{owner} {other}");
            }
        }
        assert!(claimed("plain", "").is_empty());
    }

    #[test]
    fn resource_renamed_out_of_its_host_has_no_owner() {
        assert_eq!(check(&claimed("shop.q", "shop."), &name("shopping.q"), ""), Ok(()));
    }

    #[test]
    fn replacement_keeps_owner_or_its_absence() {
        let queue = name("a.q");
        let owned = claimed("a.q", "a.");
        let mut arguments = Arguments::new();
        inherit(&mut arguments, &owned, &queue).unwrap();
        assert_eq!(arguments, owned);
        inherit(&mut arguments, &Arguments::new(), &queue).unwrap();
        assert!(arguments.is_empty());
        assert!(inherit(&mut claimed("a.q", ""), &owned, &queue).is_err());
    }
}
