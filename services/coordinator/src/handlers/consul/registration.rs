//! Registration through the agent API, whose checks are run, and through the catalog API, whose
//! checks only record a status.

use std::collections::BTreeMap;
use std::net::IpAddr;

use api::coordinator::MAX_NAME_BYTES;
use axum::extract::Request;
use axum::response::Response;
use chassis::problem::Problem;

use super::call::Call;
use super::check_request::{self, parse_status, reject_scripts, truncate_output, validate_id};
use super::error::{bad_request, failed, not_implemented};
use super::fields::{Fields, read_json};
use super::known_fields;
use super::shared_node::Target;
use crate::consul::Host;
use crate::registry;
use crate::store::consul::{
    AGENT, CatalogRegistration, Check, CheckKind, CheckRegistration, ConsulCommand, ConsulReply,
    Health, NodeDefinition, Removal, SERF_HEALTH, Service, ServiceAddress, Takeover, Weights,
};

const MAX_ADDRESS_BYTES: usize = 255;
/// Consul's limits on metadata.
const MAX_META_PAIRS: usize = 64;
const MAX_META_KEY_BYTES: usize = 128;
const MAX_META_VALUE_BYTES: usize = 512;

pub(super) async fn register_service(call: Call, request: Request) -> Result<(), Problem> {
    let body = read_json(request).await?;
    let fields = Fields::of(&body)?;
    let host = call.host().await?;
    known_fields::of_service(fields)?;
    let mut service = parse_service(fields, fields.text("Name")?)?;
    // Only the catalog API takes zero weights for the default, because the Go client sends them.
    if let Some(weights) = fields.object("Weights")? {
        parse_weights(weights)?;
    }
    if service.is_address_implied {
        service.address.clone_from(&host.address);
    }
    let host = call.host_of(Target::Registration(&service)).await?;
    let definitions = check_definitions(fields)?;
    let mut checks = Vec::new();
    for (at, fields) in definitions.iter().enumerate() {
        let suffix = if definitions.len() > 1 { format!(":{}", at + 1) } else { String::new() };
        let id = or_else(fields.text("CheckID")?, || format!("service:{}{suffix}", service.id));
        let name = or_else(fields.text("Name")?, || format!("Service '{}' check", service.name));
        let check = check_request::parse(*fields, id, name, host.remote_address)?;
        checks.push(CheckRegistration { service_id: service.id.clone(), check });
    }
    let registration = CatalogRegistration {
        service: Some(service),
        checks,
        replaces_checks: call.params.boolean("replace-existing-checks")?.unwrap_or(false),
        ..CatalogRegistration::default()
    };
    register_on_host(&call, &host, registration).await
}

pub(super) async fn register_check(call: Call, request: Request) -> Result<(), Problem> {
    let body = read_json(request).await?;
    let fields = Fields::of(&body)?;
    known_fields::of_check(fields)?;
    let name = fields.text("Name")?;
    if name.is_empty() {
        return Err(bad_request("Missing check name"));
    }
    let id = fields.first_text(&["ID", "CheckID", "Name"])?;
    let service_id = fields.text("ServiceID")?;
    let target =
        if service_id.is_empty() { Target::Check(&id) } else { Target::Service(&service_id) };
    let host = call.host_of(target).await?;
    let check = check_request::parse(fields, id, name, host.remote_address)?;
    let checks = vec![CheckRegistration { service_id, check }];
    register_on_host(&call, &host, CatalogRegistration { checks, ..CatalogRegistration::default() })
        .await
}

pub(super) async fn catalog_register(call: Call, request: Request) -> Result<Response, Problem> {
    let body = read_json(request).await?;
    let fields = Fields::of(&body)?;
    known_fields::of_catalog_registration(fields)?;
    let keeps_node = fields.boolean("SkipNodeUpdate")?;
    let definition = parse_node(fields, keeps_node)?;
    let node = call.agent().stored_name(&definition.name);
    let parse = |fields: Fields<'_>| parse_service(fields, fields.text("Service")?);
    let mut service = fields.object("Service")?.map(parse).transpose()?;
    if let Some(service) = service.as_mut().filter(|service| service.is_address_implied) {
        service.address =
            or_else(definition.address.clone(), || call.agent().member_address.clone());
    }
    let checks = fields.object("Check")?.into_iter().chain(fields.objects("Checks")?);
    let mut checks: Vec<_> =
        checks.map(|check| catalog_check(check, &definition.name)).collect::<Result<_, _>>()?;
    // The agent's node and its `serfHealth` are defined by the settings.
    checks.retain(|registration| node != AGENT || registration.check.id != SERF_HEALTH);
    let definition = (node != AGENT).then_some(definition);
    let registration = CatalogRegistration {
        node,
        definition,
        keeps_node,
        service,
        checks,
        replaces_checks: false,
    };
    register(&call, registration, NodeKind::Catalog).await?;
    Ok(call.json(&true))
}

pub(super) async fn catalog_deregister(call: Call, request: Request) -> Result<Response, Problem> {
    let body = read_json(request).await?;
    let fields = Fields::of(&body)?;
    known_fields::of_deregistration(fields)?;
    let node = call.agent().stored_name(&node_name(fields)?);
    let removal = match (fields.text("ServiceID")?, fields.text("CheckID")?) {
        (service, _) if !service.is_empty() => Removal::Service(service),
        (_, check) if !check.is_empty() => Removal::Check(check),
        _ if node == AGENT => {
            return Err(bad_request(
                "cannot deregister the agent's node, which holds the services of all hosts; give a \
                 ServiceID or a CheckID",
            ));
        }
        _ => Removal::Node,
    };
    call.apply(ConsulCommand::Deregister { node, removal }).await?;
    Ok(call.json(&true))
}

pub(super) async fn register_on_host(
    call: &Call,
    host: &Host,
    registration: CatalogRegistration,
) -> Result<(), Problem> {
    let node = host.node.clone();
    let definition = host.definition();
    // A host without a definition uses the agent's node.
    let node_kind = if definition.is_some() { NodeKind::Host } else { NodeKind::Catalog };
    register(call, CatalogRegistration { node, definition, ..registration }, node_kind).await
}

/// The kind of node on which a registration is made.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeKind {
    /// The node of the client's host, which is removed once it is empty.
    Host,
    /// The agent's node, or a node that a client defines through the catalog API.
    Catalog,
}

async fn register(
    call: &Call,
    registration: CatalogRegistration,
    node_kind: NodeKind,
) -> Result<(), Problem> {
    if let Some(service) = &registration.service {
        registry::authorize_spelling(call.app.coordinator(), &service.name)
            .await
            .map_err(failed)?;
    }
    let is_host = node_kind == NodeKind::Host;
    let command = ConsulCommand::RegisterV8 { registration: Box::new(registration), is_host };
    if let ConsulReply::TookOver(Takeover { id, previous_address }) = call.apply(command).await? {
        tracing::warn!(
            id,
            previous_address,
            "a registration has taken over the service or check ID of an instance at another \
             address; set consul.host_nodes, or use IDs that are unique in the cluster"
        );
    }
    Ok(())
}

fn or_else(text: String, default: impl FnOnce() -> String) -> String {
    if text.is_empty() { default() } else { text }
}

/// Returns `Check` and `Checks`, without the empty objects that some clients send.
fn check_definitions(fields: Fields<'_>) -> Result<Vec<Fields<'_>>, Problem> {
    let all = fields.object("Check")?.into_iter().chain(fields.objects("Checks")?);
    Ok(all.filter(|check| !check.is_empty()).collect())
}

fn parse_service(fields: Fields<'_>, name: String) -> Result<Service, Problem> {
    if name.is_empty() {
        return Err(bad_request("Missing service name"));
    }
    if name.len() > MAX_NAME_BYTES || name.contains(|c: char| c == '/' || c.is_control()) {
        return Err(bad_request(format!(
            "Invalid service name: it must have at most {MAX_NAME_BYTES} bytes, and no slash or control character"
        )));
    }
    if fields.is_set("Kind") || fields.is_set("Connect") {
        return Err(not_implemented("Connect"));
    }
    let id = or_else(fields.text("ID")?, || name.clone());
    validate_id("service ID", &id)?;
    let tagged = fields.object_map("TaggedAddresses")?.into_iter().map(|(tag, fields)| {
        let address = fields.text("Address")?;
        let port = fields.small_number("Port")?;
        Ok((tag, ServiceAddress { address, port }))
    });
    let address = parse_address(fields, "service")?;
    let port = fields.small_number("Port")?;
    // Without a Port, some clients use the whole Address as the endpoint.
    if port != 0 && api::address::split(&address).is_ok_and(|(_, port)| port.is_some()) {
        return Err(bad_request(
            "Invalid service address: it includes a port; send only the host in Address",
        ));
    }
    Ok(Service {
        id,
        name,
        is_address_implied: address.is_empty(),
        address,
        port,
        tags: fields.texts("Tags")?.unwrap_or_default(),
        meta: parse_meta(fields, "Meta")?,
        tagged_addresses: tagged.collect::<Result<_, Problem>>()?,
        weights: fields
            .object("Weights")?
            .filter(|weights| !weights.is_empty())
            .map_or(Ok(Weights::default()), parse_weights)?,
        enable_tag_override: fields.boolean("EnableTagOverride")?,
    })
}

fn parse_weights(fields: Fields<'_>) -> Result<Weights, Problem> {
    match (fields.small_number("Passing")?, fields.small_number("Warning")?) {
        (0, _) => Err(bad_request("Invalid Weights: Passing must be greater than 0")),
        (passing, warning) => Ok(Weights { passing, warning }),
    }
}

/// `kind` is `service` or `node`.
fn parse_address(fields: Fields<'_>, kind: &str) -> Result<String, Problem> {
    let address = fields.text("Address")?.trim().to_owned();
    let is_wildcard =
        address.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    let is_unusable = |c: char| c.is_control() || c.is_whitespace() || c == '/';
    if is_wildcard || address.len() > MAX_ADDRESS_BYTES || address.contains(is_unusable) {
        return Err(bad_request(format!(
            "Invalid {kind} address: use a host name or an IP address"
        )));
    }
    Ok(address)
}

fn parse_meta(fields: Fields<'_>, name: &str) -> Result<BTreeMap<String, String>, Problem> {
    let meta = fields.text_map(name)?;
    if meta.len() > MAX_META_PAIRS {
        return Err(bad_request(format!(
            "Invalid {name}: it has more than {MAX_META_PAIRS} pairs"
        )));
    }
    for (key, value) in &meta {
        let is_allowed = |c: u8| c.is_ascii_alphanumeric() || b"-_".contains(&c);
        let reason =
            if !(1..=MAX_META_KEY_BYTES).contains(&key.len()) || !key.bytes().all(is_allowed) {
                format!("a key must be 1 to {MAX_META_KEY_BYTES} letters, digits, `-` or `_`")
            } else if key.starts_with("consul-") && key != "consul-network-segment" {
                "the key prefix `consul-` is reserved".to_owned()
            } else if value.len() > MAX_META_VALUE_BYTES {
                format!("the value is longer than {MAX_META_VALUE_BYTES} bytes")
            } else {
                continue;
            };
        return Err(bad_request(format!("Invalid {name} {key:?}: {reason}")));
    }
    Ok(meta)
}

fn node_name(fields: Fields<'_>) -> Result<String, Problem> {
    let name = fields.text("Node")?;
    if name.is_empty() {
        return Err(bad_request("Must provide node"));
    }
    validate_id("node name", &name)?;
    Ok(name)
}

fn parse_node(fields: Fields<'_>, may_lack_address: bool) -> Result<NodeDefinition, Problem> {
    let name = node_name(fields)?;
    let id = fields.text("ID")?;
    let address = parse_address(fields, "node")?;
    if address.is_empty() && !may_lack_address {
        return Err(bad_request("Must provide address if SkipNodeUpdate is not set"));
    }
    if !id.is_empty() && uuid::Uuid::try_parse(&id).is_err() {
        return Err(bad_request("Bad node ID: it must be a UUID"));
    }
    // Node metadata has no rules for its keys in the catalog API.
    let tagged_addresses = fields.text_map("TaggedAddresses")?;
    let meta = fields.text_map("NodeMeta")?;
    Ok(NodeDefinition { name, id, address, tagged_addresses, meta })
}

fn catalog_check(fields: Fields<'_>, node: &str) -> Result<CheckRegistration, Problem> {
    let own_node = fields.text("Node")?;
    if !own_node.is_empty() && !own_node.eq_ignore_ascii_case(node) {
        return Err(bad_request(format!("check node {own_node:?} does not match node {node:?}")));
    }
    reject_scripts(fields)?;
    if let Some(definition) = fields.object("Definition")? {
        reject_scripts(definition)?;
    }
    let id = fields.first_text(&["CheckID", "Name"])?;
    validate_id("check ID", &id)?;
    let status = match fields.text("Status")?.as_str() {
        "" => Health::Critical,
        status => parse_status(status)?,
    };
    let kind = CheckKind::External { type_name: fields.text("Type")? };
    let check = Check {
        notes: fields.text("Notes")?,
        output: truncate_output(&fields.text("Output")?),
        ..Check::new(id, fields.text("Name")?, status, kind)
    };
    Ok(CheckRegistration { service_id: fields.text("ServiceID")?, check })
}
