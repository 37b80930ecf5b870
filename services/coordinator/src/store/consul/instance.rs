//! Service instances, which both APIs store under the same keys.
//!
//! The value is the JSON of a native registration, which gateways of every release can route to.
//! Whatever only Consul knows is in its field `consul`.

use std::collections::BTreeMap;

use api::coordinator::latest::Probe;
use api::coordinator::{self as native, InstanceStatus};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::check::{Check, CheckKind, Health};
use super::keys;
use super::node::AGENT;
use crate::store::ids::Revision;
use crate::store::mvcc::Record;

/// The definition of a service instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Service {
    /// Unique on its node.
    pub(crate) id: String,
    pub(crate) name: String,
    /// The address at which the instance is reachable.
    pub(crate) address: String,
    /// The registration had no address, so `address` is that of the client or of the node.
    pub(crate) is_address_implied: bool,
    pub(crate) port: u16,
    pub(crate) tags: Vec<String>,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) tagged_addresses: BTreeMap<String, ServiceAddress>,
    pub(crate) weights: Weights,
    pub(crate) enable_tag_override: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceAddress {
    pub(crate) address: String,
    pub(crate) port: u16,
}

/// The weight of an instance in SRV records, by its health.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Weights {
    pub(crate) passing: u16,
    pub(crate) warning: u16,
}

impl Default for Weights {
    fn default() -> Self {
        Self { passing: 1, warning: 1 }
    }
}

/// The state of an instance and its node that gateways need besides the native status. Only
/// commands of version 8 add it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Routing {
    /// False from the registration of a critical check until none of its checks is critical.
    pub(super) has_passed: bool,
    pub(super) has_warning: bool,
    pub(super) is_in_maintenance: bool,
}

impl Routing {
    /// Returns the state that follows from these checks alone.
    pub(super) fn of<'a>(checks: impl Iterator<Item = &'a Check> + Clone) -> Self {
        let is_maintenance = |check: &Check| check.kind == CheckKind::Maintenance;
        Self {
            has_passed: checks.clone().all(|check| !check.is_critical() || is_maintenance(check)),
            has_warning: checks.clone().any(|check| check.status == Health::Warning),
            is_in_maintenance: checks.into_iter().any(is_maintenance),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Instance {
    pub(crate) key: Bytes,
    /// The stored name of its node.
    pub(crate) node: String,
    pub(crate) service: Service,
    pub(crate) checks: Vec<Check>,
    /// The reason for the native status `failing`.
    pub(crate) failure: Option<String>,
    pub(crate) routing: Option<Routing>,
    /// It was registered through another API. The checks of the agent's node do not apply to it.
    pub(crate) is_native: bool,
    pub(crate) create_index: Revision,
    /// The revision at which the definition last changed.
    pub(crate) modify_index: Revision,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    address: String,
    port: u16,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    meta: BTreeMap<String, String>,
    #[serde(default, skip_serializing)]
    check: Option<native::Check>,
    #[serde(default)]
    status: Option<InstanceStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<Lenient<String>>,
    #[serde(default, skip_serializing)]
    probe: Option<Lenient<Probe>>,
    #[serde(default)]
    consul: Option<Lenient<StoredConsul>>,
}

/// A field that released versions ignore, so that a client may have stored anything in it.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Lenient<T> {
    Valid(T),
    #[serde(skip_serializing)]
    Other(serde::de::IgnoredAny),
}

fn valid<T>(field: Option<Lenient<T>>) -> Option<T> {
    match field? {
        Lenient::Valid(value) => Some(value),
        Lenient::Other(_) => None,
    }
}

#[derive(Serialize, Deserialize)]
struct StoredConsul {
    node: String,
    id: String,
    is_address_implied: bool,
    tagged_addresses: BTreeMap<String, ServiceAddress>,
    weights: Weights,
    enable_tag_override: bool,
    checks: Vec<Check>,
    create_index: Revision,
    modify_index: Revision,
    /// The revision that wrote this field. A later one means that another API changed the value.
    revision: Revision,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    routing: Option<Routing>,
}

impl Instance {
    /// Returns `None` if the record is not a registration.
    pub(super) fn decode(record: &Record) -> Option<Self> {
        let (name, instance_name) = keys::split_instance(&record.key)?;
        let json = record.value.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&record.value);
        let Stored { address, port, tags, meta, check, status, reason, probe, consul } =
            serde_json::from_slice(json).ok()?;
        let id = instance_name.to_owned();
        let name = name.to_owned();
        let status = status.unwrap_or_default();
        let mut instance = Self {
            key: record.key.to_bytes(),
            node: AGENT.to_owned(),
            service: Service { id, name, address, port, tags, meta, ..Service::default() },
            checks: Vec::new(),
            failure: (status == InstanceStatus::Failing).then(|| valid(reason).unwrap_or_default()),
            routing: None,
            is_native: true,
            create_index: record.create_revision,
            modify_index: record.mod_revision,
        };
        match valid(consul) {
            Some(consul) => instance.load(consul),
            None if check.is_none() && status == InstanceStatus::Passing => {}
            None => instance.add_native_check(native_type(check, valid(probe)), status),
        }
        Some(instance)
    }

    fn load(&mut self, stored: StoredConsul) {
        let service = &mut self.service;
        service.id = stored.id;
        service.is_address_implied = stored.is_address_implied;
        service.tagged_addresses = stored.tagged_addresses;
        service.weights = stored.weights;
        service.enable_tag_override = stored.enable_tag_override;
        self.node = stored.node;
        self.checks = stored.checks;
        self.is_native = false;
        self.create_index = stored.create_index;
        self.routing = stored.routing;
        if stored.revision == self.modify_index {
            self.modify_index = stored.modify_index.min(self.modify_index);
        }
    }

    /// `unknown` becomes `warning`: both are routable, and neither is listed as healthy.
    fn add_native_check(&mut self, type_name: &str, status: InstanceStatus) {
        let status = match status {
            InstanceStatus::Passing => Health::Passing,
            InstanceStatus::Unknown => Health::Warning,
            InstanceStatus::Failing => Health::Critical,
        };
        let Service { id, name, .. } = &self.service;
        let kind = CheckKind::External { type_name: type_name.to_owned() };
        self.checks.push(Check {
            output: self.failure.clone().unwrap_or_default(),
            create_index: self.create_index,
            modify_index: self.modify_index,
            ..Check::new(format!("service:{id}"), format!("Service '{name}' check"), status, kind)
        });
    }

    /// Returns the value to store at `revision`.
    pub(super) fn encode(self, revision: Revision) -> Bytes {
        let Self { node, service, checks, failure, routing, create_index, modify_index, .. } = self;
        let consul = StoredConsul {
            node,
            id: service.id,
            is_address_implied: service.is_address_implied,
            tagged_addresses: service.tagged_addresses,
            weights: service.weights,
            enable_tag_override: service.enable_tag_override,
            checks,
            create_index,
            modify_index,
            revision,
            routing,
        };
        let is_failing = failure.is_some();
        super::draft::to_json(&Stored {
            address: service.address,
            port: service.port,
            tags: service.tags,
            meta: service.meta,
            check: None,
            status: Some(if is_failing {
                InstanceStatus::Failing
            } else {
                InstanceStatus::Passing
            }),
            reason: failure.map(Lenient::Valid),
            probe: None,
            consul: Some(Lenient::Valid(consul)),
        })
    }
}

fn native_type(check: Option<native::Check>, probe: Option<Probe>) -> &'static str {
    match (check.unwrap_or_default(), probe.unwrap_or_default()) {
        (native::Check { http: Some(_), .. }, _) => "http",
        (_, Probe { tcp: Some(_), .. }) => "tcp",
        (_, Probe { grpc: Some(_), .. }) => "grpc",
        (native::Check { ttl_seconds: Some(_), .. }, _) => "ttl",
        _ => "",
    }
}
