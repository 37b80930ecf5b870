//! The checks that the leader runs, as they are stored.

use std::sync::Arc;
use std::time::Duration;

use api::coordinator::InstanceStatus;
use bytes::Bytes;

use crate::registry;
use crate::store::consul::{AGENT, Check, CheckKind, Health, ProbeDefinition, keys};
use crate::store::{KeyRange, Record, Revision, Store};

#[derive(Clone, Debug)]
pub(super) struct Target {
    /// Identifies the check. For a native instance, it is the instance's key.
    pub(super) key: Bytes,
    /// The stored name of its node.
    pub(super) node: String,
    pub(super) definition: Arc<ProbeDefinition>,
    pub(super) recorded: Recorded,
    pub(super) created: Revision,
    pub(super) revision: Revision,
}

/// The stored health of a check.
#[derive(Clone, Debug)]
pub(super) enum Recorded {
    Native { status: InstanceStatus, reason: Option<String> },
    Consul { id: String, status: Health, output: String },
}

impl Target {
    pub(super) fn native(record: &Record) -> Option<Self> {
        let instance = registry::instance(record)?;
        let recorded =
            Recorded::Native { status: instance.status, reason: instance.reason.clone() };
        let definition = registry::probe_definition(&registry::request_of(instance)).ok()??;
        Some(Self {
            key: record.key.to_bytes(),
            node: AGENT.to_owned(),
            definition: Arc::new(definition),
            recorded,
            created: record.create_revision,
            revision: record.mod_revision,
        })
    }

    fn consul(node: &str, check: &Check) -> Option<Self> {
        let Check { id, status, output, kind: CheckKind::Probe(definition), .. } = check else {
            return None;
        };
        Some(Self {
            key: format!("check:{node}/{id}").into(),
            node: node.to_owned(),
            definition: Arc::new((**definition).clone()),
            recorded: Recorded::Consul { id: id.clone(), status: *status, output: output.clone() },
            created: check.create_index,
            revision: check.modify_index,
        })
    }

    /// A client that writes the key directly can store any interval or timeout.
    pub(super) fn interval(&self) -> Duration {
        Duration::from_millis(self.definition.interval_ms.clamp(1000, 86_400_000))
    }

    pub(super) fn timeout(&self) -> Duration {
        Duration::from_millis(self.definition.timeout_ms.clamp(1, 300_000))
    }

    /// Returns true if the results of one are valid for the other.
    pub(super) fn is_same_check(&self, other: &Self) -> bool {
        let (one, two) = (&self.definition, &other.definition);
        (&one.endpoint, &one.tls, self.created) == (&two.endpoint, &two.tls, other.created)
    }
}

/// Returns the checks of native instances and those of the agent API.
pub(super) fn all(store: &Store) -> impl Iterator<Item = Target> {
    let catalog = store.mvcc.catalog();
    let is_probed = |check: &Check| matches!(check.kind.type_name(), "http" | "tcp" | "grpc");
    let native =
        catalog.instances().filter(move |it| it.is_native && it.checks.iter().any(is_probed));
    let native = native.filter_map(|instance| Target::native(store.mvcc.get(&instance.key)?));
    let of_nodes = catalog.nodes().map(|(name, node)| (name, &node.checks));
    let owners = of_nodes.chain(catalog.instances().map(|it| (&it.node, &it.checks)));
    native.chain(
        owners.flat_map(|(node, checks)| checks.iter().filter_map(|it| Target::consul(node, it))),
    )
}

/// Returns a revision that changes whenever the result of [`all`] may have changed.
pub(super) fn last_change(store: &Store) -> Revision {
    let nodes = store.mvcc.last_change(&KeyRange::prefix(keys::NODES.into()));
    nodes.max(store.mvcc.catalog().last_changes(None).any)
}

/// Returns a passing native HTTP check with an interval of 1 second.
#[cfg(test)]
pub(super) fn native_example(key: String) -> Target {
    let record = Record {
        key: "quartet/services/a/b".into(),
        value: r#"{"address":"h","port":1,"check":{"http":"/","interval_seconds":1}}"#.into(),
        create_revision: Revision(2),
        mod_revision: Revision(2),
        version: 1,
        lease: crate::store::LeaseId::NONE,
        order: 0,
    };
    Target { key: key.into(), ..Target::native(&record).expect("the registration is valid") }
}
