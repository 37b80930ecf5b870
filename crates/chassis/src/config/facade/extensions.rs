//! The released settings that [`Base`](super::Base) and a service's `Config` have no field for.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Facade;
use crate::config::{
    BaseSettings, Browser, CertificateSettings, CoordinatorSettings, LimitSettings,
    TelemetrySettings, TlsPolicy, TlsSettings,
};

/// The settings beyond a service's `Config`. A service reads them from `Context::extensions`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Extensions {
    /// Further addresses of the client listener, in the format of [`crate::config::Listener::new`].
    pub extra_listen: Vec<String>,
    /// Further addresses of the peer listener.
    pub extra_peer_listen: Vec<String>,
    /// The addresses of a listener that serves only probes and metrics.
    pub metrics_listen: Vec<String>,
    /// Further keys of `[coordinator]`.
    pub coordinator: CoordinatorExtensions,
    /// Further keys of `[tls]`.
    pub tls: TlsExtensions,
    /// Further keys of `[peer_tls]`.
    pub peer_tls: TlsPolicy,
    /// Host names and origins that web browsers may use.
    pub browser: Browser,
    /// Further keys of `[limits]`.
    pub limits: LimitExtensions,
    /// Further keys of `[telemetry]`.
    pub telemetry: TelemetryExtensions,
    /// Continue as the only member after the permanent loss of a majority. The key exists only for
    /// a service that sets [`crate::ServiceConfig::FORCE_NEW_CLUSTER`].
    pub force_new_cluster: bool,
    #[serde(flatten)]
    service: Map<String, Value>,
}

crate::facades! {
    /// The keys of `[coordinator]` that [`Coordinator`](crate::config::Coordinator) has no field for.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    #[non_exhaustive]
    pub struct CoordinatorExtensions: Default => CoordinatorSettings {
        pub certificate_file: String,
        pub key_file: String,
    }

    /// The keys of `[tls]` that [`Tls`](crate::config::Tls) has no field for.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    #[non_exhaustive]
    pub struct TlsExtensions: Default => TlsSettings {
        pub additional_certificates: Vec<CertificateSettings>,
        pub client_ca_file: String,
        #[serde(flatten)]
        pub policy: TlsPolicy,
    }

    /// The keys of `[limits]` that [`Limits`](crate::config::Limits) has no field for.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[non_exhaustive]
    pub struct LimitExtensions: Default => LimitSettings {
        pub max_buffered_bytes: u64,
        #[serde(default)]
        pub rates_file: String,
    }

    /// The keys of `[telemetry]` that [`Telemetry`](crate::config::Telemetry) has no field for.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[non_exhaustive]
    pub struct TelemetryExtensions: Default => TelemetrySettings {
        pub otlp_protocol: String,
        pub record_keys: bool,
    }
}

impl Extensions {
    /// Sets the settings that only one service has. The fields of `settings` are top-level keys.
    ///
    /// # Panics
    ///
    /// If `settings` does not serialize as a table.
    #[must_use]
    pub fn with_service(self, settings: &impl Serialize) -> Self {
        let Ok(Value::Object(service)) = serde_json::to_value(settings) else {
            panic!("a service's settings must be a struct");
        };
        Self { service, ..self }
    }

    /// Decodes the settings that [`Self::with_service`] declared.
    ///
    /// # Errors
    ///
    /// Returns a message that names the key whose value has the wrong type.
    pub fn service<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_path_to_error::deserialize(&self.service).map_err(|error| error.to_string())
    }

    /// Sets a dotted key that `secrets_dir` supplies and that a service's `Config` has no field for.
    pub(super) fn set_path(&mut self, key: &str, path: &str) {
        match key {
            "coordinator.certificate_file" => self.coordinator.certificate_file = path.to_owned(),
            "coordinator.key_file" => self.coordinator.key_file = path.to_owned(),
            _ => {
                let mut names = key.split('.');
                let first = self.service.entry(names.next().unwrap_or(key)).or_insert(Value::Null);
                *names.fold(first, |table, name| &mut table[name]) = path.into();
            }
        }
    }

    /// Returns `defaults` with the keys that [`Self::with_service`] has set.
    pub(super) fn service_over<T: Serialize + DeserializeOwned>(
        &self,
        defaults: &T,
    ) -> Result<T, String> {
        let mut tree = crate::config::schema::tree(defaults);
        json_patch::merge(&mut tree, &self.service.clone().into());
        // The loader's deserializer is compiled for `T` anyway.
        crate::config::load::read_tree(&tree).map_err(|error| error.to_string())
    }
}

impl Facade<BaseSettings> for Extensions {
    fn read(base: &BaseSettings) -> Self {
        Self {
            extra_listen: Facade::read(&base.extra_listen),
            extra_peer_listen: Facade::read(&base.extra_peer_listen),
            metrics_listen: Facade::read(&base.metrics_listen),
            coordinator: Facade::read(&base.coordinator),
            tls: Facade::read(&base.tls),
            peer_tls: Facade::read(&base.peer_tls.policy),
            browser: Facade::read(&base.browser),
            limits: Facade::read(&base.limits),
            telemetry: Facade::read(&base.telemetry),
            force_new_cluster: Facade::read(&base.force_new_cluster),
            service: Map::new(),
        }
    }

    fn write(&self, base: &mut BaseSettings) {
        self.extra_listen.write(&mut base.extra_listen);
        self.extra_peer_listen.write(&mut base.extra_peer_listen);
        self.metrics_listen.write(&mut base.metrics_listen);
        self.coordinator.write(&mut base.coordinator);
        self.tls.write(&mut base.tls);
        self.peer_tls.write(&mut base.peer_tls.policy);
        self.browser.write(&mut base.browser);
        self.limits.write(&mut base.limits);
        self.telemetry.write(&mut base.telemetry);
        self.force_new_cluster.write(&mut base.force_new_cluster);
    }
}
