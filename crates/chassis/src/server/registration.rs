//! Service registration: publishes this node's address under a leased key in the coordinator.
//!
//! While the coordinator is unavailable, the node keeps serving and retries. If the registration is
//! rejected, a broker or replica is not ready; other nodes show a notice. A stalled node withdraws
//! its registration.

use std::path::Path;
use std::sync::Arc;

use api::coordinator::InstanceValue;
use client::etcd::{Credentials, Etcd, Registration, RegistrationConfig, RegistrationState};
use client::{TlsConfig, Url};
use runtime::Spawn as _;

use crate::config::facade::Facade as _;
use crate::config::{Coordinator, CoordinatorSettings, Purpose, ServiceInfo};
use crate::context::Context;
use crate::health::Health;
use crate::progress::Progress;
use crate::start_error::StartError;
use crate::text_file::read_text;
use crate::token_file::bearer;

/// Name of the readiness check that reports a rejected registration.
const CHECK: &str = "registration";

/// Starts registering, if a coordinator is configured. The node deregisters when the drain starts,
/// so that callers stop using it before its listener closes.
pub(crate) fn register(context: &Context<ServiceInfo>) -> Result<Option<Registration>, StartError> {
    let base = &context.config.base;
    let Some(etcd) = base.coordinator.client(context)? else { return Ok(None) };
    base.check_registered_address().map_err(StartError::new)?;
    let (address, port) = base.advertised(context.listen, None);
    let mut meta = context.config.meta.clone();
    // Gateways probe this path and skip nodes that are not ready.
    meta.insert(api::gateway::HEALTH_PATH.to_owned(), "/readyz".to_owned());
    let admin = ServiceInfo::api_endpoint(&context.listeners().endpoints);
    if admin.purpose != Purpose::Clients {
        let authority = base.advertised_authority(admin.address);
        meta.insert(
            api::gateway::ADMIN_URL.to_owned(),
            format!("{}://{authority}", admin.scheme()),
        );
    }
    if !base.zone.is_empty() {
        meta.insert(api::gateway::ZONE.to_owned(), base.zone.clone());
    }
    if base.tls.is_on() {
        meta.insert(api::gateway::SCHEME.to_owned(), "https".to_owned());
    }
    if !base.advertise.is_empty() {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let listener = format!("{}/{}", host.trim(), context.listen);
        meta.insert(Registration::LISTENER_KEY.to_owned(), listener);
    }
    let value = InstanceValue { address, port, tags: Vec::new(), meta, check: None, status: None };
    let config = RegistrationConfig::new(context.config.service, &context.node, value);
    let tasks = &context.tasks;
    let stop = context.draining.clone();
    let registration = if context.config.is_stateful {
        Registration::start_member(etcd, config, context.members.cluster_id(), tasks, stop)
    } else {
        Registration::start(etcd, config, tasks, stop)
    };
    report_rejection(&registration, context);
    report_failure(&registration, context);
    let withdraw = withdraw_while_stalled(registration.clone(), context.progress().clone());
    tasks.spawn_until("registration_withdrawal", context.draining.clone(), withdraw);
    Ok(Some(registration))
}

async fn withdraw_while_stalled(registration: Registration, progress: Progress) {
    loop {
        progress.stalled().await;
        registration.set_withdrawn(true);
        progress.recovered().await;
        registration.set_withdrawn(false);
    }
}

/// Reports why the node is not registered, unless [`report_rejection`] does.
fn report_failure(registration: &Registration, context: &Context<ServiceInfo>) {
    let state = registration.state();
    let rejection = registration.rejection();
    context.health.transient_notice("unregistered", move || match &*state.borrow() {
        RegistrationState::Pending { error: Some(error) } if rejection.borrow().is_none() => {
            Err(format!("not registered in the coordinator: {error}"))
        }
        _ => Ok(()),
    });
}

fn report_rejection(registration: &Registration, context: &Context<ServiceInfo>) {
    let help = "1 while the node's registration is rejected because of a conflicting cluster or a duplicate name, otherwise 0";
    let gauge = context.metrics.gauge("registration_rejected", help);
    let rejection = registration.rejection();
    context.metrics.before_encoding(move || gauge.set_count(rejection.borrow().is_some().into()));
    let rejection = registration.rejection();
    let probe = move || match &*rejection.borrow() {
        Some(rejection) => Err(format!("{rejection}. {}", rejection.kind.remedy())),
        None => Ok(()),
    };
    if context.config.is_stateful && context.config.service != "coordinator" {
        context.health.probe(CHECK, probe);
    } else {
        // A gateway with a duplicate name still serves requests correctly. A coordinator must stay
        // reachable behind its load balancer, or it could never retry its own registration.
        context.health.notice(CHECK, probe);
    }
}

/// Returns true while this node's registration in the coordinator is rejected.
#[must_use]
pub fn is_registration_rejected(health: &Health) -> bool {
    health.findings().iter().any(|finding| finding.name == CHECK && finding.failure.is_some())
}

impl CoordinatorSettings {
    /// Creates a client that presents the node's `coordinator.certificate_file`, if that is set.
    /// It follows changes of its files. Returns `None` without endpoints.
    pub fn client<C>(&self, context: &Context<C>) -> Result<Option<Etcd>, StartError> {
        if self.endpoints.is_empty() {
            return Ok(None);
        }
        let tls = match context.coordinator_trust() {
            Some(tls) => tls,
            None => {
                let tls = trust(self)?;
                context.file_watcher().watch_tls("coordinator.ca_file", &tls);
                Arc::new(tls)
            }
        };
        let Some(etcd) = connect(self, Some(tls))? else { return Ok(None) };
        if let Some(token) = context.token_file("coordinator.token_file", &self.token_file)? {
            etcd.set_token_file(&token);
        }
        if self.user.is_empty() || self.password_file.is_empty() {
            return Ok(Some(etcd));
        }
        let initial = read_credentials(self)?;
        let settings = self.clone();
        let watcher = context.file_watcher();
        Ok(Some(
            etcd.with_password_file(initial, watcher, move || Ok(read_credentials(&settings)?)),
        ))
    }

    /// Checks the URLs and files that [`Self::client`] reads.
    pub fn check_files(&self) -> Result<(), StartError> {
        connect(self, None).map(drop)
    }
}

/// Creates a client for the configured coordinator, or returns `None` if there is none. It presents
/// no client certificate; see [`coordinator_client`].
pub fn coordinator(settings: &Coordinator) -> Result<Option<Etcd>, StartError> {
    connect(&settings.over(CoordinatorSettings::default()), None)
}

/// Like [`coordinator`], and presents `coordinator.certificate_file` if that is set.
pub fn coordinator_client<C>(
    context: &Context<C>,
    settings: &Coordinator,
) -> Result<Option<Etcd>, StartError> {
    settings.over(CoordinatorSettings::default()).client(context)
}

/// Returns the TLS settings for the coordinator, without a client certificate.
pub(super) fn trust(settings: &CoordinatorSettings) -> Result<TlsConfig, StartError> {
    let trust = match settings.ca_file.as_str() {
        "" => TlsConfig::default(),
        file => TlsConfig::with_file(Path::new(file))
            .map_err(|error| StartError::with_source("coordinator.ca_file", error))?,
    };
    Ok(trust.with_setting_names("coordinator.ca_file", Some("coordinator.certificate_file")))
}

fn connect(
    settings: &CoordinatorSettings,
    tls: Option<Arc<TlsConfig>>,
) -> Result<Option<Etcd>, StartError> {
    if settings.endpoints.is_empty() {
        return Ok(None);
    }
    let urls = settings.endpoints.iter().map(|text| {
        let message = format!("coordinator.endpoints: `{text}` is not a valid URL");
        Url::parse(text).map_err(|error| StartError::with_source(message, error))
    });
    let urls = urls.collect::<Result<Vec<_>, _>>()?;
    let failed = |error| StartError::with_source("coordinator.endpoints", error);
    let tls = tls.map_or_else(|| trust(settings).map(Arc::new), Ok)?;
    let token = bearer("coordinator.token_file", &settings.token_file)?;
    let etcd = Etcd::with(urls, tls, token).map_err(failed)?;
    Ok(Some(match credentials(settings)? {
        Some(user) => etcd.with_credentials(user),
        None => etcd,
    }))
}

/// Returns the user and password for the coordinator, if a user is configured.
fn credentials(settings: &CoordinatorSettings) -> Result<Option<Credentials>, StartError> {
    let CoordinatorSettings { user, password_file, password, .. } = settings;
    if user.is_empty() {
        return Ok(None);
    }
    if password_file.is_empty() {
        return Ok(Some(Credentials::new(user, password.reveal())));
    }
    read_credentials(settings).map(Some)
}

fn read_credentials(settings: &CoordinatorSettings) -> Result<Credentials, StartError> {
    let CoordinatorSettings { user, password_file, .. } = settings;
    let contents = read_text(password_file).map_err(|error| {
        let message = format!("coordinator.password_file: cannot read `{password_file}`");
        StartError::with_source(message, error)
    })?;
    let password = contents.strip_suffix('\n').unwrap_or(&contents);
    let password = password.strip_suffix('\r').unwrap_or(password);
    if password.is_empty() {
        let message = format!("coordinator.password_file: `{password_file}` is empty");
        return Err(StartError::new(message));
    }
    Ok(Credentials::new(user, password))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_read_from_file_or_setting() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        let path = file.to_str().unwrap().to_owned();
        let from_file = CoordinatorSettings {
            user: "gateway".into(),
            password_file: path.clone(),
            ..CoordinatorSettings::default()
        };
        let error = credentials(&from_file).unwrap_err().to_string();
        assert!(error.contains("password_file") && error.contains(&path), "{error}");
        std::fs::write(&file, "\u{feff}hunter2\r\n").unwrap();
        let expected = Some(Credentials::new("gateway", "hunter2"));
        assert_eq!(credentials(&from_file).unwrap(), expected);
        std::fs::write(&file, "\n").unwrap();
        assert!(credentials(&from_file).unwrap_err().to_string().contains("is empty"));
        let password = String::from("hunter2").into();
        let inline = CoordinatorSettings { password_file: String::new(), password, ..from_file };
        assert_eq!(credentials(&inline).unwrap(), expected);
        assert!(!format!("{inline:?}").contains("hunter2"), "{inline:?}");
        assert_eq!(credentials(&CoordinatorSettings::default()).unwrap(), None);
    }
}
