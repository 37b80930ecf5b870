//! The keys under which Consul's data is stored.
//!
//! | Key | Value |
//! | --- | --- |
//! | `quartet/consul/kv/KEY` | The value, unchanged |
//! | `quartet/consul/attributes/KEY` | The flags and the lock of the key, if it has any |
//! | `quartet/consul/sessions/ID` | A [`Session`](super::Session) |
//! | `quartet/consul/nodes/NAME` | A [`Node`](super::Node) with its own checks |
//! | `quartet/services/SERVICE/INSTANCE` | An [`Instance`](super::Instance) with its checks |

use api::coordinator::{MAX_NAME_BYTES, SERVICE_PREFIX};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::node::AGENT;

pub(crate) const KV: &str = "quartet/consul/kv/";
pub(crate) const ATTRIBUTES: &str = "quartet/consul/attributes/";
pub(crate) const SESSIONS: &str = "quartet/consul/sessions/";
pub(crate) const NODES: &str = "quartet/consul/nodes/";

/// The names of Quartet's own services, and that under which Consul's API lists the members.
const RESERVED_SERVICES: [&str; 5] = ["broker", "consul", "coordinator", "gateway", "replica"];

/// Returns true if a service name in lowercase is reserved.
pub(crate) fn is_reserved(service: &str) -> bool {
    RESERVED_SERVICES.contains(&service)
}

/// Characters of an ID that an instance name keeps before its hash.
const READABLE_CHARS: usize = 100;

pub(crate) fn join(prefix: &str, name: impl AsRef<[u8]>) -> Bytes {
    [prefix.as_bytes(), name.as_ref()].concat().into()
}

/// Returns the key of an instance. Its instance name is one that the native API accepts: `ID` on
/// the agent's node, `ID@NODE` on another, and otherwise a readable part of the ID with a hash.
pub(super) fn instance(service: &str, node: &str, id: &str) -> Bytes {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-:".contains(c);
    let mut name = if node == AGENT { id.to_owned() } else { format!("{id}@{node}") };
    if name.len() > MAX_NAME_BYTES || !id.chars().chain(node.chars()).all(is_plain) {
        let readable = id.chars().take(READABLE_CHARS).map(|c| if is_plain(c) { c } else { '_' });
        let hash = xxh3_64(format!("{}:{node}{id}", node.len()).as_bytes());
        name = format!("{}@@{hash:016x}", readable.collect::<String>());
    }
    format!("{SERVICE_PREFIX}{service}/{name}").into()
}

/// Splits the key of an instance into its service name and its instance name.
pub(crate) fn split_instance(key: &[u8]) -> Option<(&str, &str)> {
    str::from_utf8(key.strip_prefix(SERVICE_PREFIX.as_bytes())?).ok()?.split_once('/')
}

/// Returns the key of an instance with its service name in lowercase, if that is another key.
pub(super) fn instance_in_lowercase(key: &[u8]) -> Option<Bytes> {
    let (service, instance) = split_instance(key)?;
    let lowercase = service.to_lowercase();
    (lowercase != service).then(|| format!("{SERVICE_PREFIX}{lowercase}/{instance}").into())
}

/// Returns the [alias](super::Catalog::aliases) of the instances on a node. It is not stored, and it
/// sorts before the keys that clients usually watch.
pub(crate) fn instances_alias(node: &str) -> Bytes {
    join("\0instances/", node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instance_names_are_distinct_and_valid_in_native_api() {
        let long = "x".repeat(300);
        let names = [(AGENT, "a"), ("n", "a"), (AGENT, "a@n"), (AGENT, "a/n"), ("n", &long)];
        let keys = names.map(|(node, id)| instance("web", node, id));
        let names = keys.each_ref().map(|key| {
            let (_, instance_name) = split_instance(key).unwrap();
            instance_name
        });
        assert_eq!(names[..2], ["a", "a@n"]);
        assert_eq!(std::collections::BTreeSet::from(names).len(), names.len());
        for name in names {
            assert!(name.len() <= MAX_NAME_BYTES && !name.contains('/'), "{name}");
        }
    }
}
