//! Loads a node's certificates, tokens and rate limits, and reloads them when they change.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use client::TlsConfig;
use runtime::Spawn as _;

use super::registration;
use crate::auth::Authenticator;
use crate::config::ServiceInfo;
use crate::context::Context;
use crate::listen::{NodeIdentity, ServerTls};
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
    let settings = &context.config.base.tls;
    let listeners = context.listeners();
    let hosts = Arc::clone(&listeners.hosts);
    if !settings.is_on() && listeners.client_listeners().iter().any(|listener| listener.is_tls) {
        return ServerTls::without_files(settings, hosts).map(Some).map_err(StartError::from_error);
    }
    let tls = ServerTls::open_with_hosts(settings, hosts);
    let tls = tls.map_err(StartError::from_error)?;
    if let Some(tls) = &tls {
        tls.watch(context.file_watcher(), node_identity(context));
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
    if let Some(tls) = &tls {
        tls.watch(context.file_watcher(), node_identity(context));
    }
    Ok(tls)
}

fn node_identity(context: &Context<ServiceInfo>) -> NodeIdentity {
    let base = &context.config.base;
    // Otherwise the host is a guess that no client has been given.
    let is_host_known = !base.advertise.is_empty()
        || !base.coordinator.endpoints.is_empty()
        || !context.listen.ip().is_unspecified();
    let (host, _) = base.advertised(context.listen, None);
    // Outside a secrets directory, the client listener may move to any CA, such as a public one.
    let certificate = Path::new(&base.tls.certificate_file);
    let ca_file = certificate.with_file_name("ca.pem");
    let is_cluster_ca =
        certificate.ends_with("node.pem") && ca_file == Path::new(&base.coordinator.ca_file);
    NodeIdentity { host: is_host_known.then_some(host), ca_file: is_cluster_ca.then_some(ca_file) }
}

/// Watches the files of outgoing connections, and starts the task that reloads all files.
pub(super) fn start_reloading(context: &Context<ServiceInfo>) {
    let watcher = context.file_watcher();
    watcher.watch_tls("peer_tls.ca_file", &context.trust);
    // Only the nodes of a stateful service call each other.
    if context.config.is_stateful {
        watcher.watch_client_certificate("tls.certificate_file", &context.trust);
    }
    watcher.watch_tls("peer_tls.ca_file", &context.peer_trust);
    watcher.watch_client_certificate("peer_tls.certificate_file", &context.peer_trust);
    if let Some(trust) = context.coordinator_trust() {
        watcher.watch_tls("coordinator.ca_file", &trust);
        watcher.watch_client_certificate("coordinator.certificate_file", &trust);
    }
    let reloading = watcher.clone().run(context.reload_requests());
    context.tasks.spawn_until("file_reload", context.stop.clone(), reloading);
}

/// Loads the rate limits, if a file that can have them is configured.
pub(super) fn load_rate_limits(context: &Context<ServiceInfo>) -> Result<(), StartError> {
    let config = Arc::clone(&context.config);
    if !config.auth.is_on() && config.base.limits.rates_file.is_empty() {
        return Ok(());
    }
    let setting = if config.base.limits.rates_file.is_empty() {
        "auth.tokens_file"
    } else {
        "limits.rates_file"
    };
    let limits = context.rate_limits().clone();
    let load = move || {
        let policy = Policy::read(&config.auth.tokens_file, &config.base.limits.rates_file)?;
        Ok::<_, StartError>(limits.update(policy))
    };
    load()?;
    context.file_watcher().watch_fn(setting, move || Ok(load()?));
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
        let path = auth.tokens_file.clone();
        let was_empty = AtomicBool::new(false);
        context.file_watcher().watch_fn("auth.tokens_file", move || {
            // An empty file revokes every token, but a copy in progress is briefly empty too.
            let is_empty = std::fs::metadata(&path).is_ok_and(|file| file.len() == 0);
            let is_confirmed = was_empty.swap(is_empty, Ordering::Relaxed);
            if is_empty && !is_confirmed {
                return Ok(false);
            }
            Ok(authenticator.reload()?)
        });
    }
    Ok(authenticator)
}
