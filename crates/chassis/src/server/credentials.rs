//! Loads a node's certificates, tokens and rate limits, and reloads them when they change.

use std::path::Path;
use std::sync::Arc;

use client::TlsConfig;

use super::{file_reload, registration};
use crate::auth::Authenticator;
use crate::config::ServiceInfo;
use crate::context::Context;
use crate::listen::ServerTls;
use crate::rate_limit::Policy;
use crate::start_error::StartError;

/// The TLS settings of a node's outgoing connections.
pub(crate) struct ClientTls {
    /// For the client listener of another node of the service.
    pub(super) nodes: Arc<TlsConfig>,
    /// For its peer listener.
    pub(super) peers: Arc<TlsConfig>,
    /// For the coordinator, if `coordinator.certificate_file` is set.
    pub(super) coordinator: Option<Arc<TlsConfig>>,
}

impl ClientTls {
    pub(crate) fn load(info: &ServiceInfo) -> Result<Self, StartError> {
        let peer_tls = &info.base.peer_tls;
        let (mut nodes, mut peers) = <(TlsConfig, TlsConfig)>::default();
        if peer_tls.is_on() {
            nodes = TlsConfig::with_file(peer_tls.files().authorities)
                .map_err(|error| StartError::with_source("peer_tls.ca_file", error))?;
            peers = TlsConfig::mutual(peer_tls.files()).map_err(|error| {
                StartError::with_source("peer_tls.certificate_file or peer_tls.key_file", error)
            })?;
        }
        nodes = nodes.with_setting_names("peer_tls.ca_file", Some("tls.certificate_file"));
        peers = peers.with_setting_names("peer_tls.ca_file", Some("peer_tls.certificate_file"));
        // The other nodes require a client certificate if this one does.
        if info.base.tls.requires_client_certificate() {
            let (certificate, key) = server_files(info);
            nodes = (nodes.with_certificate(certificate, key)).map_err(|error| {
                StartError::with_source("tls.certificate_file or tls.key_file", error)
            })?;
        }
        let mut coordinator = None;
        // Without endpoints, a service may still be given a coordinator in settings of its own.
        if let Some((certificate, key)) = info.base.coordinator.files() {
            let trust = registration::trust(&info.base.coordinator)?
                .with_certificate(certificate, key)
                .map_err(|error| {
                    StartError::with_source(
                        "coordinator.certificate_file or coordinator.key_file",
                        error,
                    )
                })?;
            coordinator = Some(Arc::new(trust));
        }
        Ok(Self { nodes: nodes.into(), peers: peers.into(), coordinator })
    }
}

fn server_files(info: &ServiceInfo) -> (&Path, &Path) {
    (Path::new(&info.base.tls.certificate_file), Path::new(&info.base.tls.key_file))
}

/// Loads the TLS files of the client listener.
pub(super) fn server_tls(
    context: &Context<ServiceInfo>,
) -> Result<Option<Arc<ServerTls>>, StartError> {
    let tls = ServerTls::open(&context.config.base.tls);
    let tls = tls.map_err(StartError::from_error)?;
    if let Some(tls) = tls.clone() {
        let trust = Arc::clone(&context.trust);
        let config = Arc::clone(&context.config);
        file_reload::spawn(context, "TLS certificate", move || {
            let has_changed = tls.reload().map_err(StartError::from_error)?;
            if has_changed {
                let (certificate, key) = server_files(&config);
                trust.reload_certificate(certificate, key).map_err(StartError::from_error)?;
            }
            Ok(has_changed)
        });
    }
    Ok(tls)
}

/// Loads the peer certificate, which serves both incoming and outgoing mTLS.
pub(super) fn peer_tls(
    context: &Context<ServiceInfo>,
) -> Result<Option<Arc<ServerTls>>, StartError> {
    let members = context.members.clone();
    let tls = ServerTls::open_for_peers(&context.config.base.peer_tls, members);
    let tls = tls.map_err(StartError::from_error)?;
    if let Some(tls) = tls.clone() {
        let trust = Arc::clone(&context.peer_trust);
        let config = Arc::clone(&context.config);
        file_reload::spawn(context, "peer TLS certificate", move || {
            let has_changed = tls.reload().map_err(StartError::from_error)?;
            if has_changed {
                let reloaded = trust.renew(config.base.peer_tls.files());
                reloaded.map_err(StartError::from_error)?;
            }
            Ok(has_changed)
        });
    }
    Ok(tls)
}

/// Reloads the client certificate for the coordinator, if one is configured.
pub(super) fn reload_coordinator_certificate(context: &Context<ServiceInfo>) {
    let Some((certificate, key)) = context.config.base.coordinator.files() else { return };
    let certificate = certificate.to_owned();
    let key = key.to_owned();
    let Some(trust) = context.coordinator_trust() else { return };
    file_reload::spawn(context, "coordinator client certificate", move || {
        trust.reload_certificate(&certificate, &key).map_err(StartError::from_error)
    });
}

/// Loads the rate limits, if a file that can have them is configured.
pub(super) fn load_rate_limits(context: &Context<ServiceInfo>) -> Result<(), StartError> {
    let config = Arc::clone(&context.config);
    if !config.auth.is_on() && config.base.limits.rates_file.is_empty() {
        return Ok(());
    }
    let limits = context.rate_limits().clone();
    let load = move || {
        let policy = Policy::read(&config.auth.tokens_file, &config.base.limits.rates_file)?;
        Ok::<_, StartError>(limits.update(policy))
    };
    load()?;
    file_reload::spawn(context, "rate limits", load);
    Ok(())
}

/// Loads the tokens file, if one is configured.
pub(super) fn authenticator(
    context: &Context<ServiceInfo>,
) -> Result<Option<Arc<Authenticator>>, StartError> {
    let ServiceInfo { auth, rules, .. } = &*context.config;
    let authenticator = Authenticator::open(&auth.tokens_file, rules, context.clock.clone());
    let authenticator = authenticator.map_err(StartError::from_error)?;
    if let Some(authenticator) = authenticator.clone() {
        context.set_authenticator(Arc::clone(&authenticator));
        file_reload::spawn(context, "tokens file", move || {
            authenticator.reload().map_err(StartError::from_error)
        });
    }
    Ok(authenticator)
}
