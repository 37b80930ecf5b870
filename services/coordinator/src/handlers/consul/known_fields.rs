//! The fields of the requests in which Consul rejects unknown ones, up to its current release.

use chassis::problem::Problem;

use super::error::not_implemented;
use super::fields::Fields;

const SERVICE: &[&str] = &[
    "ID",
    "Name",
    "Kind",
    "Tags",
    "Address",
    "TaggedAddresses",
    "Meta",
    "Port",
    "Ports",
    "SocketPath",
    "Check",
    "Checks",
    "Weights",
    "EnableTagOverride",
    "Proxy",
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

pub(super) fn of_service(fields: Fields<'_>) -> Result<(), Problem> {
    check(fields, SERVICE, &[])?;
    fields.object("Weights")?.map_or(Ok(()), |it| it.reject_unknown(&[&["Passing", "Warning"]]))?;
    let mut checks = fields.object("Check")?.into_iter().chain(fields.objects("Checks")?);
    checks.try_for_each(|it| check(it, CHECK, &[]))?;
    match ["Ports", "SocketPath", "Proxy"].iter().find(|name| fields.is_set(name)) {
        Some(name) => Err(not_implemented(format_args!("a service with `{name}`"))),
        None => Ok(()),
    }
}

pub(super) fn of_check(fields: Fields<'_>) -> Result<(), Problem> {
    check(fields, CHECK, &["ID"])
}

pub(super) fn of_deregistration(fields: Fields<'_>) -> Result<(), Problem> {
    check(fields, DEREGISTRATION, &[])
}

fn check(fields: Fields<'_>, known: &[&str], more: &[&str]) -> Result<(), Problem> {
    fields.reject_unknown(&[known, more, COMMON])?;
    for name in ["Namespace", "Partition"] {
        if !matches!(fields.text(name)?.as_str(), "" | "default") {
            return Err(not_implemented(format_args!("the field `{name}`")));
        }
    }
    Ok(())
}
