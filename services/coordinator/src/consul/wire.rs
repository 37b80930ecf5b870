//! The JSON forms of nodes, instances and checks, each with the [`Shape`] that filters select from.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use super::filter::Shape;
use super::view::{CheckEntry, NodeEntry, ServiceEntry};
use crate::store::Revision;
use crate::store::consul::{Check, Health, Service, ServiceAddress, Weights};

/// An element of a list that `?filter=` applies to.
pub(crate) trait Element: Serialize + Send + 'static {
    const SHAPE: Shape;
}

const TEXTS: Shape = Shape::List(&Shape::Text);
const TEXT_MAP: Shape = Shape::Map(&Shape::Text);
const WEIGHTS: Shape = Shape::Struct(&[("Passing", Shape::Number), ("Warning", Shape::Number)]);
const ADDRESSES: Shape =
    Shape::Map(&Shape::Struct(&[("Address", Shape::Text), ("Port", Shape::Number)]));

/// Serializes as `{}`, for the fields of Connect and for check definitions.
#[derive(Serialize)]
struct Empty {}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a BTreeMap<String, String>,
    meta: &'a BTreeMap<String, String>,
    create_index: Revision,
    modify_index: Revision,
}

impl Serialize for NodeEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let definition = &self.node.definition;
        let json = NodeJson {
            id: &definition.id,
            node: &definition.name,
            address: &definition.address,
            datacenter: &self.datacenter,
            tagged_addresses: &definition.tagged_addresses,
            meta: &definition.meta,
            create_index: self.node.create_index,
            modify_index: self.node.modify_index,
        };
        json.serialize(serializer)
    }
}

impl Element for NodeEntry {
    const SHAPE: Shape = Shape::Struct(&[
        ("ID", Shape::Text),
        ("Node", Shape::Text),
        ("Address", Shape::Text),
        ("Datacenter", Shape::Text),
        ("TaggedAddresses", TEXT_MAP),
        ("Meta", TEXT_MAP),
    ]);
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [String],
    address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: &'a BTreeMap<String, ServiceAddress>,
    meta: &'a BTreeMap<String, String>,
    port: u16,
    weights: Weights,
    enable_tag_override: bool,
    proxy: Empty,
    connect: Empty,
    create_index: Revision,
    modify_index: Revision,
}

impl Serialize for ServiceEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let service = &self.instance.service;
        let json = ServiceJson {
            id: &service.id,
            service: &service.name,
            tags: &service.tags,
            address: self.address(),
            tagged_addresses: &service.tagged_addresses,
            meta: &service.meta,
            port: service.port,
            weights: service.weights,
            enable_tag_override: service.enable_tag_override,
            proxy: Empty {},
            connect: Empty {},
            create_index: self.instance.create_index,
            modify_index: self.instance.modify_index,
        };
        json.serialize(serializer)
    }
}

impl Element for ServiceEntry {
    const SHAPE: Shape = Shape::Struct(&[
        ("ID", Shape::Text),
        ("Kind", Shape::Text),
        ("Service", Shape::Text),
        ("Tags", TEXTS),
        ("Address", Shape::Text),
        ("TaggedAddresses", ADDRESSES),
        ("Meta", TEXT_MAP),
        ("Port", Shape::Number),
        ("Weights", WEIGHTS),
        ("EnableTagOverride", Shape::Bool),
        ("Connect", Shape::Struct(&[("Native", Shape::Bool)])),
    ]);
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CheckJson<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    check_id: &'a str,
    name: &'a str,
    status: Health,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    r#type: &'a str,
    definition: Empty,
    create_index: Revision,
    modify_index: Revision,
}

impl<'a> CheckJson<'a> {
    fn new(on: &'a NodeEntry, service: Option<&'a Service>, check: &'a Check) -> Self {
        Self {
            node: &on.node.definition.name,
            check_id: &check.id,
            name: &check.name,
            status: check.status,
            notes: &check.notes,
            output: &check.output,
            service_id: service.map_or("", |service| &service.id),
            service_name: service.map_or("", |service| &service.name),
            service_tags: service.map_or(&[], |service| &service.tags),
            r#type: check.kind.type_name(),
            definition: Empty {},
            create_index: check.create_index,
            modify_index: check.modify_index,
        }
    }
}

impl Serialize for CheckEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let service = self.instance.as_ref().map(|instance| &instance.service);
        CheckJson::new(&self.on, service, self.check()).serialize(serializer)
    }
}

impl Element for CheckEntry {
    const SHAPE: Shape = Shape::Struct(&[
        ("Node", Shape::Text),
        ("CheckID", Shape::Text),
        ("Name", Shape::Text),
        ("Status", Shape::Text),
        ("Notes", Shape::Text),
        ("Output", Shape::Text),
        ("ServiceID", Shape::Text),
        ("ServiceName", Shape::Text),
        ("ServiceTags", TEXTS),
        ("Type", Shape::Text),
    ]);
}

/// An element of `health/service`: an instance with its node and all checks that count for it.
pub(crate) struct HealthEntry(pub(crate) ServiceEntry);

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct HealthJson<'a> {
    node: &'a NodeEntry,
    service: &'a ServiceEntry,
    checks: Vec<CheckJson<'a>>,
}

impl Serialize for HealthEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ServiceEntry { on, instance } = &self.0;
        let of_node = self.0.node_checks().map(|check| CheckJson::new(on, None, check));
        let own =
            instance.checks.iter().map(|check| CheckJson::new(on, Some(&instance.service), check));
        HealthJson { node: on, service: &self.0, checks: of_node.chain(own).collect() }
            .serialize(serializer)
    }
}

impl Element for HealthEntry {
    const SHAPE: Shape = Shape::Struct(&[
        ("Node", NodeEntry::SHAPE),
        ("Service", ServiceEntry::SHAPE),
        ("Checks", Shape::List(&CheckEntry::SHAPE)),
    ]);
}

/// An element of `catalog/service`: an instance and its node in one flat object.
pub(crate) struct CatalogEntry(pub(crate) ServiceEntry);

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a BTreeMap<String, String>,
    node_meta: &'a BTreeMap<String, String>,
    service_kind: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    service_address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    service_tagged_addresses: &'a BTreeMap<String, ServiceAddress>,
    service_weights: Weights,
    service_meta: &'a BTreeMap<String, String>,
    service_port: u16,
    service_enable_tag_override: bool,
    service_proxy: Empty,
    service_connect: Empty,
    create_index: Revision,
    modify_index: Revision,
}

impl Serialize for CatalogEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ServiceEntry { on, instance } = &self.0;
        let node = &on.node.definition;
        let service = &instance.service;
        let json = CatalogJson {
            id: &node.id,
            node: &node.name,
            address: &node.address,
            datacenter: &on.datacenter,
            tagged_addresses: &node.tagged_addresses,
            node_meta: &node.meta,
            service_kind: "",
            service_id: &service.id,
            service_name: &service.name,
            service_tags: &service.tags,
            service_address: self.0.address(),
            service_tagged_addresses: &service.tagged_addresses,
            service_weights: service.weights,
            service_meta: &service.meta,
            service_port: service.port,
            service_enable_tag_override: service.enable_tag_override,
            service_proxy: Empty {},
            service_connect: Empty {},
            create_index: instance.create_index,
            modify_index: instance.modify_index,
        };
        json.serialize(serializer)
    }
}

impl Element for CatalogEntry {
    const SHAPE: Shape = Shape::Struct(&[
        ("ID", Shape::Text),
        ("Node", Shape::Text),
        ("Address", Shape::Text),
        ("Datacenter", Shape::Text),
        ("TaggedAddresses", TEXT_MAP),
        ("NodeMeta", TEXT_MAP),
        ("ServiceKind", Shape::Text),
        ("ServiceID", Shape::Text),
        ("ServiceName", Shape::Text),
        ("ServiceTags", TEXTS),
        ("ServiceAddress", Shape::Text),
        ("ServiceTaggedAddresses", ADDRESSES),
        ("ServiceWeights", WEIGHTS),
        ("ServiceMeta", TEXT_MAP),
        ("ServicePort", Shape::Number),
        ("ServiceEnableTagOverride", Shape::Bool),
        ("ServiceConnect", Shape::Struct(&[("Native", Shape::Bool)])),
    ]);
}
