//! Warns if the gateway lacks the CA or the token that it needs for the other services.

use api::auth::Role;
use chassis::config::ServiceToken;

use crate::config::Settings;

pub(crate) fn of(settings: &Settings) -> Vec<String> {
    let mut warnings = Vec::new();
    let coordinator = &settings.base.coordinator;
    let discovers_services = !coordinator.endpoints.is_empty();
    let has_static_tls = ["coordinator", "broker", "replica"]
        .into_iter()
        .filter_map(|service| settings.upstreams.get(service))
        .flat_map(|upstream| &upstream.endpoints)
        .any(|url| url.starts_with("https://"));
    let has_private_ca = discovers_services && !coordinator.ca_file.is_empty();
    if settings.pool.ca_file.is_empty() && (has_private_ca || has_static_tls) {
        warnings.push(
            "pool.ca_file is not set, so the gateway rejects services with a private CA; set it or \
             secrets_dir, unless the system trusts that CA"
                .to_owned(),
        );
    }
    if discovers_services || settings.upstreams.contains_key("broker") {
        let token = ServiceToken {
            key: "service_token_file",
            file: &settings.service_token_file,
            roles: &[Role::Admin],
            resource: "quartet.rpc",
        };
        if let Some(warning) = token.warning(&settings.auth.tokens_file) {
            warnings.push(warning);
        }
    }
    warnings
}
