//! The queries of `/v1/catalog`.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use chassis::problem::Problem;
use erased::SortErased as _;

use super::blocking::QueryResult;
use super::call::Call;
use super::list::{Document, filtered};
use crate::consul::view::{NodeEntry, ServiceEntry};
use crate::consul::wire::{CatalogEntry, Element};
use crate::consul::{SERVER_SERVICE, Scope};
use crate::store::consul::{AGENT, keys};

pub(super) async fn datacenters(call: Call) -> Result<Response, Problem> {
    let names = std::iter::once(&*call.agent().datacenter).chain(call.consul.datacenters.names());
    Ok(call.json(&names.collect::<Vec<_>>()))
}

pub(super) async fn nodes(call: Call) -> Result<Response, Problem> {
    let filter = call.params.filter(NodeEntry::SHAPE)?;
    let meta = call.params.node_meta();
    let result = call.query(Scope::Prefix(keys::NODES.into())).await?;
    let view = call.view(&result.store, &[]);
    let nodes = view.node_names().into_iter().filter_map(|name| view.node(name));
    let nodes: Vec<_> = nodes.filter(|node| node.has_meta(&meta)).collect();
    Ok(call.list(&result, filtered(nodes, filter)))
}

/// Responds with the tags of each service.
pub(super) async fn services(call: Call) -> Result<Response, Problem> {
    let filter = call.params.filter(CatalogEntry::SHAPE)?;
    let meta = call.params.node_meta();
    let servers = call.servers().await?;
    let result = call.query(Scope::AllDefinitions).await?;
    let entries = call.view(&result.store, &servers).all_instances();
    let entries = entries.into_iter().filter(|entry| entry.on.has_meta(&meta)).map(CatalogEntry);
    let entries: Vec<_> = filtered(entries, filter).collect();
    let mut services = BTreeMap::<&str, BTreeSet<&String>>::new();
    for CatalogEntry(ServiceEntry { instance, .. }) in &entries {
        services.entry(&instance.service.name).or_default().extend(&instance.service.tags);
    }
    Ok(result.respond(call.json(&services)))
}

pub(super) async fn service(call: Call) -> Result<Response, Problem> {
    let filter = call.params.filter(CatalogEntry::SHAPE)?;
    let (result, entries) = call.query_service(Scope::Definitions).await?;
    Ok(call.list(&result, filtered(entries.into_iter().map(CatalogEntry), filter)))
}

/// Responds with a node and its instances by ID.
pub(super) async fn node(call: Call) -> Result<Response, Problem> {
    node_with(&call, |document, instances| document.object(by_id(instances))).await
}

/// Responds with a node and the list of its instances.
pub(super) async fn node_services(call: Call) -> Result<Response, Problem> {
    node_with(&call, |document, instances| document.array(instances.into_iter())).await
}

async fn node_with(
    call: &Call,
    append: impl FnOnce(Document, Vec<ServiceEntry>) -> Document,
) -> Result<Response, Problem> {
    let filter = call.params.filter(ServiceEntry::SHAPE)?;
    let name = call.agent().stored_name(&call.name("node name")?);
    let servers = if name == AGENT { call.servers().await? } else { Vec::new() };
    let result = call.query(Scope::Node(name.clone())).await?;
    let view = call.view(&result.store, &servers);
    let Some(node) = view.node(&name) else { return Ok(result.respond(call.json(&()))) };
    let document = Document::new(call).text(r#"{"Node":"#).value(&node).text(r#","Services":"#);
    let document = append(document, filtered(view.instances_on(&name, None), filter).collect());
    Ok(result.respond(document.text("}").into_response(call, result.store.revision())))
}

/// Pairs instances with their IDs. Native instances of different services can have the same ID;
/// each one after the first is listed as `SERVICE/ID`.
pub(super) fn by_id(
    mut instances: Vec<ServiceEntry>,
) -> impl Iterator<Item = (String, ServiceEntry)> {
    instances.sort_erased_by_key(|entry| entry.instance.is_native);
    let mut seen = BTreeSet::new();
    instances.into_iter().map(move |entry| {
        let service = &entry.instance.service;
        let is_first = seen.insert(service.id.clone());
        let id =
            if is_first { service.id.clone() } else { format!("{}/{}", service.name, service.id) };
        (id, entry)
    })
}

impl Call {
    /// Queries the service in the path. Returns its instances that have every `?tag` and `?node-meta`.
    pub(super) async fn query_service(
        &self,
        scope: fn(String) -> Scope,
    ) -> Result<(QueryResult, Vec<ServiceEntry>), Problem> {
        let name = self.name("service name")?;
        let meta = self.params.node_meta();
        let result = self.query(scope(name.clone())).await?;
        let is_servers = name.eq_ignore_ascii_case(SERVER_SERVICE);
        let servers = if is_servers { self.servers().await? } else { Vec::new() };
        let mut entries = self.view(&result.store, &servers).service(&name);
        entries.retain(|entry| {
            entry.on.has_meta(&meta) && self.params.all("tag").all(|tag| entry.has_tag(tag))
        });
        Ok((result, entries))
    }

    pub(super) fn list(
        &self,
        result: &QueryResult,
        elements: impl Iterator<Item: Element> + Send + 'static,
    ) -> Response {
        result.respond(
            Document::new(self).array(elements).into_response(self, result.store.revision()),
        )
    }
}
