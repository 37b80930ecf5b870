//! Describes the destructive commands among the archived entries.

use archive::Operation;

use crate::state_machine::removals::{RemovalLookup, deleted_range};
use crate::store::consul::{ConsulCommand, KvVerb, Removal};
use crate::store::{AnyCommand, AuthCommand, Command, KeyRange};

/// A compaction runs in steps, each of which is a command.
pub(super) const COMPACT: &str = "compact";
const DELETE_USER: &str = "delete-user";
const DELETE_ROLE: &str = "delete-role";

struct Description {
    kind: &'static str,
    target: String,
}

/// Returns the operation that `command` is, unless it is harmless. `lookup` returns its effect. Without
/// a known effect, the operation has no position and no count.
pub(super) fn operation(
    command: &AnyCommand,
    time_ms: u64,
    lookup: impl FnOnce() -> RemovalLookup,
) -> Option<Operation> {
    let mut description = match command {
        AnyCommand::Store(command) => describe(command),
        AnyCommand::Consul(command) => describe_consul(command),
        AnyCommand::Node(_) => None,
    }?;
    let removal = match lookup() {
        RemovalLookup::Removed(removal) => Some(removal),
        RemovalLookup::Harmless => return None,
        RemovalLookup::Unknown => None,
    };
    if let Some(removal) = removal
        && let AnyCommand::Store(command) = command
        && let Command::Txn(txn) = without_idempotency_key(command)
    {
        let branch = if removal.ran_failure_branch { &txn.failure } else { &txn.success };
        description = describe_range(deleted_range(branch)?);
    }
    // Users and roles have no revision, so a restore to the last one may precede their creation.
    let has_position = !matches!(description.kind, DELETE_USER | DELETE_ROLE);
    let position_before =
        removal.filter(|_| has_position).map(|removal| removal.revision_before.to_string());
    let count = removal.map(|removal| removal.deleted_keys).filter(|count| *count > 0);
    let operation = Operation::new(time_ms, description.kind, description.target);
    Some(operation.with_position_before(position_before.unwrap_or_default()).with_count(count))
}

fn without_idempotency_key(command: &Command) -> &Command {
    match command {
        Command::Once { command, .. } => command,
        command => command,
    }
}

fn describe(command: &Command) -> Option<Description> {
    let (kind, target) = match without_idempotency_key(command) {
        Command::Txn(txn) => {
            let range = deleted_range(&txn.success).or_else(|| deleted_range(&txn.failure));
            return range.map(describe_range);
        }
        Command::Compact { revision } => (COMPACT, revision.to_string()),
        Command::Revoke { id } => ("revoke-lease", id.to_string()),
        Command::Deregister { key, .. } => ("deregister-instance", text(key)),
        Command::Auth(AuthCommand::DeleteUser { name }) => (DELETE_USER, name.clone()),
        Command::Auth(AuthCommand::DeleteRole { name }) => (DELETE_ROLE, name.clone()),
        _ => return None,
    };
    Some(Description { kind, target })
}

fn describe_range(range: &KeyRange) -> Description {
    let start = text(range.start());
    // Keys are never empty, so etcd's clients select all of them from the key `\0`.
    if matches!(range, KeyRange::From(key) if key[..] == [0]) {
        return Description { kind: "delete-prefix", target: String::new() };
    }
    if *range == KeyRange::prefix(range.start().clone()) {
        return Description { kind: "delete-prefix", target: start };
    }
    let end = if let KeyRange::Between { end, .. } = range { text(end) } else { String::new() };
    Description { kind: "delete-range", target: format!("{start}..{end}") }
}

fn describe_consul(command: &ConsulCommand) -> Option<Description> {
    let (kind, target) = match command {
        ConsulCommand::Kv(ops) | ConsulCommand::Release(ops) => {
            let tree = ops.iter().find(|op| op.verb == KvVerb::DeleteTree)?;
            ("delete-consul-prefix", text(&tree.key))
        }
        ConsulCommand::Deregister { node, removal: Removal::Node } => {
            ("deregister-node", node.clone())
        }
        ConsulCommand::Deregister { node, removal: Removal::Service(id) } => (
            "deregister-instance",
            if node.is_empty() { id.clone() } else { format!("{id}@{node}") },
        ),
        _ => return None,
    };
    Some(Description { kind, target })
}

fn text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}
