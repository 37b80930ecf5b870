//! The checks that the leader runs, as they are stored.

use std::sync::Arc;
use std::time::Duration;

use api::coordinator::InstanceStatus;
use bytes::Bytes;

use crate::registry;
use crate::store::consul::{AGENT, Check, CheckKind, Health, ProbeDefinition};
use crate::store::{Record, Revision, Store};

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
        let Ok(Some(definition)) = registry::probe_definition(&registry::request_of(instance))
        else {
            return None;
        };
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
            key: consul_key(node, id),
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
        self.definition.endpoint == other.definition.endpoint
            && self.definition.tls == other.definition.tls
            && self.created == other.created
    }
}

/// Identifies a check in the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CheckName {
    /// The check of the native instance with this key.
    Native(Bytes),
    /// A check of the agent API. It can move between a node and its instances.
    Consul { node: String, id: String },
}

impl CheckName {
    /// Returns the [`Target::key`] of the check.
    pub(super) fn key(&self) -> Bytes {
        match self {
            Self::Native(key) => key.clone(),
            Self::Consul { node, id } => consul_key(node, id),
        }
    }

    /// Returns `None` if the check does not exist, or if the leader does not run it.
    pub(super) fn target(&self, store: &Store) -> Option<Target> {
        let catalog = store.mvcc.catalog();
        match self {
            Self::Native(key) if catalog.instance(key)?.is_native => {
                Target::native(store.mvcc.get(key)?)
            }
            Self::Native(_) => None,
            Self::Consul { node, id } => Target::consul(node, catalog.check(node, id)?),
        }
    }
}

fn consul_key(node: &str, id: &str) -> Bytes {
    format!("check:{node}/{id}").into()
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
