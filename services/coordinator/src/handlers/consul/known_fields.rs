//! Checks request bodies for fields that this API does not read.
//!
//! Consul rejects every unknown field from release 1.7 on. However, clients send the fields of other Consul
//! releases and fields of their own, so here such a field only causes a warning. It is rejected if ignoring
//! it would do something that the client did not ask for: register an instance without its check, use a
//! default in place of a misnamed setting, or deregister a whole node.

use chassis::problem::Problem;
use serde_json::Value;

use super::error::not_implemented;
use super::fields::{Fields, decode_failed};

const SERVICE: &[&str] = &[
    "ID",
    "Name",
    "Kind",
    "Tags",
    "Address",
    "TaggedAddresses",
    "Meta",
    "Port",
    "Check",
    "Checks",
    "Weights",
    "EnableTagOverride",
    "Connect",
    "Locality",
];

const CHECK: &[&str] = &[
    "CheckID",
    "Name",
    "ServiceID",
    "Status",
    "Notes",
    "TTL",
    "Interval",
    "Timeout",
    "DeregisterCriticalServiceAfter",
    "SuccessBeforePassing",
    "FailuresBeforeWarning",
    "FailuresBeforeCritical",
    "OutputMaxSize",
    "HTTP",
    "Method",
    "Header",
    "Body",
    "DisableRedirects",
    "TCP",
    "TCPUseTLS",
    "GRPC",
    "GRPCUseTLS",
    "TLSServerName",
    "TLSSkipVerify",
    "H2PING",
    "H2PingUseTLS",
    "UDP",
    "OSService",
    "AliasNode",
    "AliasService",
    "Args",
    "ScriptArgs",
    "Script",
    "Shell",
    "DockerContainerID",
];

const CATALOG_REGISTRATION: &[&str] = &[
    "ID",
    "Node",
    "Address",
    "TaggedAddresses",
    "NodeMeta",
    "Service",
    "Check",
    "Checks",
    "SkipNodeUpdate",
];

const CATALOG_SERVICE: &[&str] = &[
    "ID",
    "Service",
    "Kind",
    "Tags",
    "Address",
    "TaggedAddresses",
    "Meta",
    "Port",
    "Weights",
    "EnableTagOverride",
    "Connect",
];

const CATALOG_CHECK: &[&str] =
    &["Node", "CheckID", "Name", "Status", "Notes", "Output", "ServiceID", "Type", "Definition"];

const SESSION: &[&str] =
    &["Name", "Node", "LockDelay", "Behavior", "TTL", "Checks", "NodeChecks", "ServiceChecks"];

const KV_OPERATION: &[&str] = &["Verb", "Key", "Value", "Flags", "Index", "Session"];

const DEREGISTRATION: &[&str] =
    &["Datacenter", "Node", "Address", "ServiceID", "CheckID", "WriteRequest"];

/// Every request may have these.
const COMMON: &[&str] = &["Token", "Namespace", "Partition"];

/// The other fields of a stored object, which a client can send back as it has read them.
const STORED: &[&str] = &[
    "CreateIndex",
    "ModifyIndex",
    "LockIndex",
    "ContentHash",
    "Datacenter",
    "PeerName",
    "Locality",
    "ServiceName",
    "ServiceTags",
    "ExposedPort",
    "Interval",
    "Timeout",
    "WriteRequest",
];

/// Free text, whose loss changes no behavior.
const DESCRIPTIVE: &[&str] = &["Notes", "Output"];

/// The names that fields have elsewhere in Consul's API, or in other registries.
const SYNONYMS: &[(&str, &[&str])] = &[
    ("ID", &["ServiceID", "InstanceID"]),
    ("Address", &["ServiceAddress", "Addr", "Host", "Hostname", "IP", "IPAddress"]),
    ("Port", &["ServicePort"]),
    ("Tags", &["ServiceTags"]),
    ("Meta", &["ServiceMeta", "Metadata"]),
    ("Status", &["State", "InitialStatus"]),
    (
        "DeregisterCriticalServiceAfter",
        &["Deregister", "DeregisterAfter", "DeregisterCriticalAfter"],
    ),
    ("TTL", &["SessionTTL", "TTLSeconds", "TimeToLive"]),
    ("Session", &["SessionID"]),
];

/// The fields that define the kind of a check.
const PROBES: &[&str] = &["HTTP", "TCP", "GRPC", "TTL", "H2PING", "UDP", "Args", "Script"];
/// Parts of the names under which clients misplace a check.
const CHECK_WORDS: &[&str] = &["check", "health", "probe", "liveness", "readiness"];

/// The length from which a name can differ by 2 edits, and still resembles no other word.
const LONG_NAME_CHARS: usize = 10;

/// Limits on the names of ignored fields in a log message.
const MAX_LOGGED_FIELDS: usize = 8;
const MAX_NAME_CHARS: usize = 64;

pub(super) fn of_service(fields: Fields<'_>) -> Result<(), Problem> {
    reject_other_tenant(fields)?;
    reject_misplaced_check(fields, SERVICE, fields)?;
    validate(fields, SERVICE, &[])?;
    of_service_parts(fields)?;
    for check in fields.object("Check")?.into_iter().chain(fields.objects("Checks")?) {
        reject_other_tenant(check)?;
        validate(check, CHECK, &[])?;
    }
    Ok(())
}

fn of_service_parts(service: Fields<'_>) -> Result<(), Problem> {
    if let Some(weights) = service.object("Weights")? {
        validate(weights, &["Passing", "Warning"], &[])?;
    }
    for address in service.object_map("TaggedAddresses")?.into_values() {
        validate(address, &["Address", "Port"], &[])?;
    }
    Ok(())
}

pub(super) fn of_check(fields: Fields<'_>) -> Result<(), Problem> {
    reject_other_tenant(fields)?;
    // The check would belong to the node, and its failure would affect every service there.
    if !fields.is_set("ServiceID")
        && let Some(given) = ["Service", "ServiceName"].iter().find(|name| fields.is_set(name))
    {
        return Err(unknown_field(given, "use ServiceID"));
    }
    validate(fields, CHECK, &["ID"])
}

pub(super) fn of_catalog_registration(fields: Fields<'_>) -> Result<(), Problem> {
    reject_misplaced_check(fields, CATALOG_REGISTRATION, fields)?;
    validate(fields, CATALOG_REGISTRATION, STORED)?;
    if let Some(service) = fields.object("Service")? {
        reject_misplaced_check(service, CATALOG_SERVICE, fields)?;
        validate(service, CATALOG_SERVICE, &["CreateIndex", "ModifyIndex", "Datacenter"])?;
        of_service_parts(service)?;
    }
    for check in fields.object("Check")?.into_iter().chain(fields.objects("Checks")?) {
        validate(check, CATALOG_CHECK, STORED)?;
    }
    Ok(())
}

pub(super) fn of_session(fields: Fields<'_>) -> Result<(), Problem> {
    // Without its check, a session would keep its locks after a failure.
    let unknown = fields.unknown(&[SESSION]);
    if let Some(given) = unknown.iter().find(|given| normalize(given).contains("check")) {
        return Err(unknown_field(given, "use NodeChecks or ServiceChecks"));
    }
    validate(fields, SESSION, &["ID", "CreateIndex", "ModifyIndex"])
}

pub(super) fn of_kv_operation(fields: Fields<'_>) -> Result<(), Problem> {
    validate(fields, KV_OPERATION, STORED)
}

pub(super) fn of_deregistration(fields: Fields<'_>) -> Result<(), Problem> {
    let removes_node = !fields.is_set("ServiceID") && !fields.is_set("CheckID");
    for given in fields.unknown(&[DEREGISTRATION, COMMON]) {
        let name = normalize(given);
        // The ID of a node is a UUID.
        let is_instance_id =
            name == "id" && fields.text("ID").is_ok_and(|id| uuid::Uuid::try_parse(&id).is_err());
        let names_part = ["service", "check", "instance"].iter().any(|word| name.contains(word));
        if removes_node && (is_instance_id || names_part) {
            let remedy = "use ServiceID or CheckID, or omit the field to deregister the whole node";
            return Err(unknown_field(given, remedy));
        }
    }
    reject_other_tenant(fields)?;
    validate(fields, &["Datacenter", "ServiceID", "CheckID"], DEREGISTRATION)
}

/// Ignoring these fields would replace or remove an instance of another tenant.
fn reject_other_tenant(fields: Fields<'_>) -> Result<(), Problem> {
    for name in ["Namespace", "Partition"] {
        if !matches!(fields.text(name)?.as_str(), "" | "default") {
            return Err(not_implemented(format_args!("the field `{name}`")));
        }
    }
    Ok(())
}

/// Rejects an unknown field that defines a check. If the `request` has no check, a name that suggests one
/// is enough.
fn reject_misplaced_check(
    fields: Fields<'_>,
    known: &[&str],
    request: Fields<'_>,
) -> Result<(), Problem> {
    let has_check = request.is_set("Check") || request.is_set("Checks");
    for (given, value) in fields.unknown_entries(&[known, &["Ports", "Proxy"]]) {
        let name = normalize(given);
        let suggests_check = CHECK_WORDS.iter().any(|word| name.contains(word))
            || PROBES.iter().any(|probe| name.eq_ignore_ascii_case(probe));
        if defines_check(value) || (suggests_check && !has_check) {
            let remedy =
                "define a check in the field Check or Checks, at the top level of the body";
            return Err(unknown_field(given, remedy));
        }
    }
    Ok(())
}

fn defines_check(value: &Value) -> bool {
    if let Some(items) = value.as_array() {
        return items.iter().any(defines_check);
    }
    let Ok(fields) = Fields::of(value) else { return false };
    let is_probe = fields.is_set("Interval") && PROBES.iter().any(|probe| fields.is_set(probe));
    is_probe || fields.is_set("TTL") || fields.is_set("CheckID")
}

/// Rejects a field that takes the place of a `known` one, and logs the others unless they are `tolerated`.
fn validate(fields: Fields<'_>, known: &[&str], tolerated: &[&str]) -> Result<(), Problem> {
    let unknown = fields.unknown(&[known, tolerated, COMMON]);
    for name in known.iter().filter(|name| !DESCRIPTIVE.contains(name) && !fields.is_set(name)) {
        let replaces = |given: &&&str| is_misspelling(given, name) || is_synonym(given, name);
        if let Some(given) = unknown.iter().find(replaces) {
            return Err(unknown_field(given, &format!("use {name}")));
        }
    }
    if !unknown.is_empty() {
        let shorten = |name: &&str| name.chars().take(MAX_NAME_CHARS).collect::<String>();
        let names: Vec<_> = unknown.iter().take(MAX_LOGGED_FIELDS).map(shorten).collect();
        tracing::warn!(fields = ?names, "ignoring unsupported fields of a Consul request");
    }
    Ok(())
}

fn unknown_field(given: &str, remedy: &str) -> Problem {
    decode_failed(&format!("json: unknown field {given:?}; {remedy}"))
}

/// Returns true if `given` is nearly `name`. Consul's `Ports` is a field of its own.
fn is_misspelling(given: &str, name: &str) -> bool {
    let max_edits = match name.len() {
        0..=2 => 0,
        3..LONG_NAME_CHARS => 1,
        _ => 2,
    };
    let given = normalize(given);
    given != "ports"
        && given.len().abs_diff(name.len()) <= max_edits
        && strsim::osa_distance(&given, &normalize(name)) <= max_edits
}

fn is_synonym(given: &str, name: &str) -> bool {
    let Some((_, synonyms)) = SYNONYMS.iter().find(|(field, _)| *field == name) else {
        return false;
    };
    let given = normalize(given);
    synonyms.iter().any(|synonym| given.eq_ignore_ascii_case(synonym))
}

fn normalize(name: &str) -> String {
    let letters = name.chars().filter(|letter| !matches!(letter, '_' | '-')).take(MAX_NAME_CHARS);
    letters.map(|letter| letter.to_ascii_lowercase()).collect()
}
