//! Checks registrations and deregistrations for fields that this API does not read.
//!
//! Clients send the fields of other Consul releases and fields of their own, so such a field only
//! causes a warning. It is rejected if ignoring it would do something that the client did not ask
//! for: register an instance without its check, or deregister a whole node.

use chassis::problem::Problem;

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

const DEREGISTRATION: &[&str] =
    &["Datacenter", "Node", "Address", "ServiceID", "CheckID", "WriteRequest"];

/// Every request may have these.
const COMMON: &[&str] = &["Token", "Namespace", "Partition"];

/// The fields that decide where requests go. Without one, an instance would be healthy although its
/// check fails, or would have another address.
const ESSENTIAL: &[&str] = &["Check", "Checks", "Status", "ServiceID", "Address", "Port"];

/// Limits on the names of ignored fields in a log message.
const MAX_LOGGED_FIELDS: usize = 8;
const MAX_NAME_CHARS: usize = 64;

pub(super) fn of_service(fields: Fields<'_>) -> Result<(), Problem> {
    validate(fields, SERVICE, &[])?;
    if let Some(weights) = fields.object("Weights")? {
        validate(weights, &["Passing", "Warning"], &[])?;
    }
    let mut checks = fields.object("Check")?.into_iter().chain(fields.objects("Checks")?);
    checks.try_for_each(|check| validate(check, CHECK, &[]))
}

pub(super) fn of_check(fields: Fields<'_>) -> Result<(), Problem> {
    validate(fields, CHECK, &["ID"])
}

pub(super) fn of_deregistration(fields: Fields<'_>) -> Result<(), Problem> {
    let removes_node = !fields.is_set("ServiceID") && !fields.is_set("CheckID");
    for given in fields.unknown(&[DEREGISTRATION, COMMON]) {
        let name = normalize(given);
        if removes_node && (name.contains("service") || name.contains("check")) {
            return Err(decode_failed(&format!(
                "json: unknown field {given:?}; use ServiceID or CheckID, or omit the field to \
                 deregister the whole node"
            )));
        }
    }
    validate(fields, DEREGISTRATION, &[])
}

fn validate(fields: Fields<'_>, known: &[&str], more: &[&str]) -> Result<(), Problem> {
    // Ignoring these would replace or remove an instance of another tenant.
    for name in ["Namespace", "Partition"] {
        if !matches!(fields.text(name)?.as_str(), "" | "default") {
            return Err(not_implemented(format_args!("the field `{name}`")));
        }
    }
    let unknown = fields.unknown(&[known, more, COMMON]);
    for name in ESSENTIAL.iter().filter(|name| known.contains(name) && !fields.is_set(name)) {
        if let Some(given) = unknown.iter().find(|given| is_misspelling(given, name)) {
            return Err(decode_failed(&format!("json: unknown field {given:?}; use {name}")));
        }
    }
    if !unknown.is_empty() {
        let shorten = |name: &&str| name.chars().take(MAX_NAME_CHARS).collect::<String>();
        let names: Vec<_> = unknown.iter().take(MAX_LOGGED_FIELDS).map(shorten).collect();
        tracing::warn!(fields = ?names, "ignoring unsupported fields of a Consul request");
    }
    Ok(())
}

/// Returns true if `given` differs from `name` by one edit. Consul's `Ports` is a field of its own.
fn is_misspelling(given: &str, name: &str) -> bool {
    let given = normalize(given);
    given != "ports" && strsim::osa_distance(&given, &normalize(name)) <= 1
}

fn normalize(name: &str) -> String {
    let letters = name.chars().filter(|letter| *letter != '_').take(MAX_NAME_CHARS);
    letters.map(|letter| letter.to_ascii_lowercase()).collect()
}
