//! Validates a registration. Stored instances are not validated again.

use api::address;
use api::coordinator::latest::{CheckRequest, RegisterRequest};

use super::probe_definition;
use crate::store::consul::Endpoint;

/// Removes a redundant port from the address. The error names the invalid field.
pub(crate) fn validate(request: &mut RegisterRequest) -> Result<(), String> {
    if request.port == 0 {
        return Err("port must be between 1 and 65535".to_owned());
    }
    request.address = match address::split(&request.address) {
        Ok((_, Some(port))) if port != request.port => {
            return Err(format!(
                "address includes the port {port}, but port is {}; send only the host in address",
                request.port
            ));
        }
        Ok((host, _)) => host.to_owned(),
        Err(cause) => return Err(format!("address is invalid: {cause}")),
    };
    let Some(check) = &request.check else { return Ok(()) };
    validate_check(check)?;
    let (field, result) = match probe_definition(request)?.map(|probe| probe.endpoint) {
        Some(Endpoint::Http(http)) => ("http", address::check_url(&http.url)),
        Some(Endpoint::Tcp { address, .. }) => ("tcp", address::split(&address).map(drop)),
        Some(Endpoint::Grpc { address, .. }) => ("grpc", address::split(&address).map(drop)),
        None => return Ok(()),
    };
    result.map_err(|cause| format!("check.{field}: {cause}"))
}

fn validate_check(check: &CheckRequest) -> Result<(), &'static str> {
    let targets = [&check.http, &check.tcp, &check.grpc].into_iter().flatten();
    if targets.count() + usize::from(check.ttl_seconds.is_some()) != 1 {
        return Err("check must have exactly one of `ttl_seconds`, `http`, `tcp` and `grpc`");
    }
    if check.grpc_tls && check.grpc.is_none() {
        return Err("check.grpc_tls applies only to a gRPC check; remove it or use check.grpc");
    }
    if check.tls_skip_verify && check.http.is_none() && !check.grpc_tls {
        return Err(
            "check.tls_skip_verify applies only to check.http and check.grpc_tls; remove it",
        );
    }
    match (check.ttl_seconds, check.interval_seconds) {
        (Some(1..=86_400), None) | (None, None | Some(1..=3600)) => Ok(()),
        (Some(1..=86_400), Some(_)) => Err(
            "check.interval_seconds applies only to an HTTP, TCP or gRPC check; remove it or use \
             check.http",
        ),
        (Some(_), _) => Err("check.ttl_seconds must be between 1 and 86400"),
        (None, Some(_)) => Err("check.interval_seconds must be between 1 and 3600"),
    }
}
