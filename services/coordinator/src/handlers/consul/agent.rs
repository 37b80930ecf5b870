//! The services and checks of `/v1/agent`, which are those on the node of the client's host.

use api::problem::Code;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use chassis::problem::Problem;
use erased::SortErased as _;
use serde::Serialize;
use serde_json::{Value, json};

use super::blocking::QueryResult;
use super::call::Call;
use super::catalog::by_id;
use super::check_request::{parse_status, truncate_output};
use super::error::{bad_request, rejected};
use super::fields::{Fields, read_json};
use super::list::{Document, filtered};
use super::registration::register_on_host;
use super::shared_node::{Target, is_addressable};
use crate::consul::Scope;
use crate::consul::view::{CheckEntry, ServiceEntry};
use crate::consul::wire::Element as _;
use crate::error::CommandError;
use crate::store::Store;
use crate::store::consul::{
    CatalogRegistration, Check, CheckKind, CheckRegistration, CheckUpdate, ConsulCommand,
    ConsulError, ConsulReply, Health, Removal, SERF_HEALTH, UpdateSource,
};

const NODE_MAINTENANCE: &str = "_node_maintenance";
const SERVICE_MAINTENANCE: &str = "_service_maintenance:";
/// The version of a service, which a blocking query passes as `?hash`.
pub(super) const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");

pub(super) async fn services(call: Call) -> Result<Response, Problem> {
    let filter = call.params.filter(ServiceEntry::SHAPE)?;
    let node = call.host().await?.node;
    let result = call.read(Scope::Node(node.clone())).await?;
    let instances = call.instances_of_host(&result.store, &node, None);
    let document = Document::new(&call).object(by_id(filtered(instances, filter).collect()));
    Ok(result.respond(document.into_response(&call, result.store.revision())))
}

pub(super) async fn checks(call: Call) -> Result<Response, Problem> {
    let filter = call.params.filter(CheckEntry::SHAPE)?;
    let node = call.host().await?.node;
    let result = call.read(Scope::Node(node.clone())).await?;
    let mut checks = call.checks_of_host(&result.store, &node);
    checks.retain(|entry| entry.check().id != SERF_HEALTH);
    checks.sort_erased_by(|a, b| a.check().id.cmp(&b.check().id));
    checks.dedup_by(|a, b| a.check().id == b.check().id);
    let by_id = filtered(checks, filter).map(|entry| (entry.check().id.clone(), entry));
    let document = Document::new(&call).object(by_id);
    Ok(result.respond(document.into_response(&call, result.store.revision())))
}

/// Responds with one instance. With `?hash`, it waits until the instance's content hash differs.
pub(super) async fn service(call: Call) -> Result<Response, Problem> {
    #[derive(Serialize)]
    struct WithHash<'a> {
        #[serde(flatten)]
        service: &'a ServiceEntry,
        #[serde(rename = "ContentHash")]
        hash: &'a str,
    }
    let id = call.name("service ID")?;
    let node = call.host().await?.node;
    let hash = |entry: &ServiceEntry| format!("{:016x}", entry.instance.modify_index.0);
    let scope =
        Scope::Definitions(service_name(&call, &id).await?.ok_or_else(|| unknown_service(&id))?);
    let has_changed = |result: &QueryResult| {
        find(&call, &result.store, &node, &id)
            .is_none_or(|entry| call.params.get("hash") != Some(&hash(&entry)))
    };
    let result = call.query_until(scope, has_changed).await?;
    let entry = find(&call, &result.store, &node, &id).ok_or_else(|| unknown_service(&id))?;
    // The instance may have moved to another service meanwhile.
    call.read(Scope::Definitions(entry.instance.service.name.clone())).await?;
    let hash = hash(&entry);
    let body = call.json(&WithHash { service: &entry, hash: &hash });
    Ok(result.respond(([(CONTENT_HASH, hash)], body)))
}

fn find(call: &Call, store: &Store, node: &str, id: &str) -> Option<ServiceEntry> {
    let entries = call.instances_of_host(store, node, Some(id));
    entries.into_iter().min_by_key(|entry| entry.instance.is_native)
}

/// Returns the service of an instance, whose name the read permission depends on.
async fn service_name(call: &Call, id: &str) -> Result<Option<String>, Problem> {
    call.authenticate().await?;
    let node = call.host().await?.node;
    Ok(find(call, &*call.snapshot().await?, &node, id)
        .map(|entry| entry.instance.service.name.clone()))
}

fn unknown_service(id: &str) -> Problem {
    rejected(CommandError::Refused(ConsulError::UnknownService(id.to_owned())))
}

pub(super) async fn health_by_name(call: Call, headers: HeaderMap) -> Result<Response, Problem> {
    let name = call.name("service name")?;
    let node = call.host().await?.node;
    let result = call.read(Scope::Health(name.clone())).await?;
    let mut entries = call.agent_view(&result.store).service(&name);
    entries.retain(|entry| is_addressable(&result.store, &node, entry));
    let body = Value::from_iter(entries.iter().map(health_json));
    Ok(health_response(&call, &headers, &entries, &body))
}

pub(super) async fn health_by_id(call: Call, headers: HeaderMap) -> Result<Response, Problem> {
    let id = call.name("service ID")?;
    let node = call.host().await?.node;
    let mut entry = None;
    if let Some(name) = service_name(&call, &id).await? {
        let result = call.read(Scope::Health(name.clone())).await?;
        entry = find(&call, &result.store, &node, &id)
            .filter(|entry| entry.instance.service.name == name);
    }
    let absent = || json!({"AggregatedStatus": "critical", "Service": null, "Checks": null});
    let body = entry.as_ref().map_or_else(absent, health_json);
    Ok(health_response(&call, &headers, entry.as_slice(), &body))
}

/// Returns the status that load balancers check for, and the aggregated status as text.
fn aggregate(entries: &[ServiceEntry]) -> (StatusCode, &'static str) {
    let checks =
        || entries.iter().flat_map(|entry| entry.node_checks().chain(&entry.instance.checks));
    match entries.iter().map(ServiceEntry::health).max() {
        None => (StatusCode::NOT_FOUND, "critical"),
        Some(Health::Passing) => (StatusCode::OK, "passing"),
        Some(Health::Warning) => (StatusCode::TOO_MANY_REQUESTS, "warning"),
        Some(Health::Critical) if checks().any(|check| check.kind == CheckKind::Maintenance) => {
            (StatusCode::SERVICE_UNAVAILABLE, "maintenance")
        }
        Some(Health::Critical) => (StatusCode::SERVICE_UNAVAILABLE, "critical"),
    }
}

fn health_json(entry: &ServiceEntry) -> Value {
    let (_, status) = aggregate(std::slice::from_ref(entry));
    let checks: Vec<_> = entry.registered_checks().collect();
    json!({"AggregatedStatus": status, "Service": entry, "Checks": checks})
}

fn health_response(
    call: &Call,
    headers: &HeaderMap,
    entries: &[ServiceEntry],
    body: &Value,
) -> Response {
    let (status, text) = aggregate(entries);
    let accepts_text = headers
        .get(header::ACCEPT)
        .is_some_and(|accept| accept.as_bytes().starts_with(b"text/plain"));
    if call.params.get("format").map_or(accepts_text, |format| format == "text") {
        (status, text).into_response()
    } else {
        (status, call.json(body)).into_response()
    }
}

pub(super) async fn deregister_service(call: Call) -> Result<(), Problem> {
    let id = call.name("service ID")?;
    if remove(&call, Removal::Service(id.clone())).await? {
        Ok(())
    } else {
        Err(unknown_service(&id))
    }
}

pub(super) async fn deregister_check(call: Call) -> Result<(), Problem> {
    let id = call.name("check ID")?;
    if id != SERF_HEALTH && remove(&call, Removal::Check(id.clone())).await? {
        Ok(())
    } else {
        Err(Problem::new(Code::NotFound, ConsulError::UnknownCheck(id)))
    }
}

/// Returns false if there was nothing to remove.
async fn remove(call: &Call, removal: Removal) -> Result<bool, Problem> {
    let host = match &removal {
        Removal::Service(id) => call.host_of(Target::Service(id)).await?,
        Removal::Check(id) => call.host_of(Target::Check(id)).await?,
        Removal::Node => call.host().await?,
    };
    let reply = call.apply(ConsulCommand::Deregister { node: host.node, removal }).await?;
    Ok(reply == ConsulReply::Removed(true))
}

pub(super) async fn pass(call: Call) -> Result<(), Problem> {
    heartbeat(&call, Health::Passing, call.params.get("note").unwrap_or_default()).await
}

pub(super) async fn warn(call: Call) -> Result<(), Problem> {
    heartbeat(&call, Health::Warning, call.params.get("note").unwrap_or_default()).await
}

pub(super) async fn fail(call: Call) -> Result<(), Problem> {
    heartbeat(&call, Health::Critical, call.params.get("note").unwrap_or_default()).await
}

pub(super) async fn update_check(call: Call, request: Request) -> Result<(), Problem> {
    let body = read_json(request).await?;
    let fields = Fields::of(&body)?;
    heartbeat(&call, parse_status(&fields.text("Status")?)?, &fields.text("Output")?).await
}

async fn heartbeat(call: &Call, status: Health, output: &str) -> Result<(), Problem> {
    let id = call.name("check ID")?;
    let output = truncate_output(output);
    let node = call.host_of(Target::Check(&id)).await?.node;
    let update = CheckUpdate { id, status, output, source: UpdateSource::Heartbeat };
    let output_delay_ms = call.consul.output_delay_ms;
    call.apply(ConsulCommand::UpdateCheckV8 { node, update, output_delay_ms }).await.map(drop)
}

pub(super) async fn service_maintenance(call: Call) -> Result<(), Problem> {
    let id = call.name("service ID")?;
    let check_id = format!("{SERVICE_MAINTENANCE}{id}");
    if enables_maintenance(&call)? {
        return start_maintenance(&call, id, check_id).await;
    }
    let exists =
        remove(&call, Removal::Check(check_id)).await? || service_name(&call, &id).await?.is_some();
    if exists { Ok(()) } else { Err(unknown_service(&id)) }
}

pub(super) async fn node_maintenance(call: Call) -> Result<(), Problem> {
    if enables_maintenance(&call)? {
        start_maintenance(&call, String::new(), NODE_MAINTENANCE.to_owned()).await
    } else {
        remove(&call, Removal::Check(NODE_MAINTENANCE.to_owned())).await.map(drop)
    }
}

fn enables_maintenance(call: &Call) -> Result<bool, Problem> {
    let has_value = call.params.get("enable") != Some("");
    match call.params.boolean("enable")? {
        Some(enable) if has_value => Ok(enable),
        _ => Err(bad_request("Missing value for enable")),
    }
}

/// Registers the critical check that stands for maintenance. `service_id` is empty for the node.
async fn start_maintenance(
    call: &Call,
    service_id: String,
    check_id: String,
) -> Result<(), Problem> {
    let (subject, name) = if service_id.is_empty() {
        ("node", "Node Maintenance Mode")
    } else {
        ("service", "Service Maintenance Mode")
    };
    let notes = match call.params.get("reason").unwrap_or_default() {
        "" => format!(
            "Maintenance mode is enabled for this {subject}, but no reason was provided. This is a \
             default message."
        ),
        reason => truncate_output(reason),
    };
    let check = Check {
        notes,
        ..Check::new(check_id, name.to_owned(), Health::Critical, CheckKind::Maintenance)
    };
    let host = if service_id.is_empty() {
        call.host().await?
    } else {
        call.host_of(Target::Service(&service_id)).await?
    };
    let checks = vec![CheckRegistration { service_id, check }];
    let registration = CatalogRegistration { checks, ..CatalogRegistration::default() };
    register_on_host(call, &host, registration).await
}
