//! Compares the coordinator's endpoints with the credentials for them.

use super::{Address, Findings};
use crate::config::{BaseSettings, CoordinatorSettings, is_local_only_url};

const DEFAULT_PEER_PORT: u16 = 2380;

pub(super) fn check(base: &BaseSettings, findings: &mut Findings) {
    let CoordinatorSettings { endpoints, ca_file, token_file, user, .. } = &base.coordinator;
    let has_credentials = !token_file.is_empty() || !user.is_empty();
    for url in endpoints {
        let Some(address) = Address::parse(url) else { continue };
        if address.port == DEFAULT_PEER_PORT {
            findings.warn(format!(
                "coordinator.endpoints: {url} has the default peer port; use the port of the \
                 coordinator's `listen`, by default 2379"
            ));
        }
        if !address.is_tls && !ca_file.is_empty() {
            findings.warn(format!(
                "coordinator.endpoints: {url} has no TLS, but coordinator.ca_file is set; use https://"
            ));
        } else if !address.is_tls && has_credentials && !is_local_only_url(url) {
            findings.warn(format!(
                "coordinator.endpoints: {url} receives this node's credentials unencrypted; use https://"
            ));
        }
    }
    let has_tls = endpoints.iter().any(|url| url.starts_with("https://"));
    if has_tls && ca_file.is_empty() {
        findings.warn(
            "coordinator.ca_file is not set, so this node rejects a coordinator with a private CA; \
             set it or secrets_dir, unless the system trusts that CA"
                .to_owned(),
        );
    }
    let is_remote = endpoints.iter().any(|url| !is_local_only_url(url));
    if is_remote && base.listen.ip().is_loopback() && base.advertise.is_empty() {
        findings.warn(format!(
            "listen = {} is registered in a remote coordinator, but other machines cannot reach it; \
             listen on this host's address",
            base.listen
        ));
    }
}
