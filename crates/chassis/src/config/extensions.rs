//! Settings that the released configuration structs have no field for.
//!
//! A new field in [`super::Base`] or in a service's `Config` would break programs that write a
//! struct literal, so new settings go into [`Extensions`]. Users see one tree of keys.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Browser, CoordinatorExtensions, ServiceConfig, TlsExtensions, TlsPolicy};

/// The settings beyond a service's `Config`. A service reads them from `Context::extensions`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Extensions {
    /// Further addresses of the client listener, in the format of [`super::Listener::new`].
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
    /// a service that sets [`ServiceConfig::FORCE_NEW_CLUSTER`].
    pub force_new_cluster: bool,
    #[serde(flatten)]
    service: Map<String, Value>,
}

/// The keys of `[limits]` that [`super::Limits`] has no field for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LimitExtensions {
    /// Budget for all request and response bodies in memory; see [`crate::budget`].
    pub max_buffered_bytes: u64,
}

/// The keys of `[telemetry]` that [`super::Telemetry`] has no field for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TelemetryExtensions {
    /// `http/protobuf`, `http/json` or `grpc`.
    pub otlp_protocol: String,
    /// Include users' keys, lock names and election names in spans.
    pub record_keys: bool,
}

impl Default for LimitExtensions {
    fn default() -> Self {
        Self { max_buffered_bytes: 256 * 1024 * 1024 }
    }
}

impl Default for TelemetryExtensions {
    fn default() -> Self {
        Self { otlp_protocol: "http/protobuf".to_owned(), record_keys: false }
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
}

/// Returns the defaults of the service's extensions, as a tree of keys.
pub(super) fn extension_defaults<C: ServiceConfig>() -> Value {
    let mut tree = serde_json::to_value(C::default_extensions()).expect("settings are plain data");
    if let (false, Some(table)) = (C::FORCE_NEW_CLUSTER, tree.as_object_mut()) {
        table.remove("force_new_cluster");
    }
    tree
}

/// Returns the defaults of all settings of the service, as a tree of keys.
pub(super) fn all_defaults<C: ServiceConfig>() -> Value {
    let mut tree = serde_json::to_value(C::default()).expect("settings are plain data");
    json_patch::merge(&mut tree, &extension_defaults::<C>());
    tree
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Base, Sources, load};

    #[derive(Clone, Serialize, Deserialize)]
    struct Config {
        #[serde(flatten)]
        base: Base,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Own {
        retries: u8,
    }

    impl Default for Config {
        fn default() -> Self {
            Self { base: Base::new("trial", 7070, 7071) }
        }
    }

    impl ServiceConfig for Config {
        const SERVICE: &'static str = "trial";

        fn base(&self) -> &Base {
            &self.base
        }

        fn default_extensions() -> Extensions {
            Extensions::default().with_service(&Own { retries: 3 })
        }

        fn validate_extensions(&self, extensions: &Extensions) -> Result<(), String> {
            extensions.service::<Own>().map(drop)
        }
    }

    fn sources(assignments: &[&str]) -> Sources {
        let assignments = assignments.iter().map(ToString::to_string).collect();
        Sources { assignments, ..Sources::default() }
    }

    #[test]
    fn keys_of_one_table_are_split_between_config_and_extensions() {
        let given = ["limits.max_body_bytes=5", "limits.max_buffered_bytes=6", "retries=7"];
        let loaded = load::<Config>(sources(&given)).unwrap();
        assert_eq!(loaded.config.base.limits.max_body_bytes, 5);
        assert_eq!(loaded.extensions.limits.max_buffered_bytes, 6);
        assert_eq!(loaded.extensions.service(), Ok(Own { retries: 7 }));
    }

    #[test]
    fn invalid_or_undeclared_extension_is_rejected_with_its_key() {
        for (assignment, key) in
            [("retries=300", "retries"), ("force_new_cluster=true", "force_new_cluster")]
        {
            let error = load::<Config>(sources(&[assignment])).map(drop).unwrap_err();
            assert!(error.to_string().contains(key), "{error}");
        }
    }
}
