//! Configuration: defaults < `secrets_dir` < TOML file < `QUARTET_*` variables < flags.
//!
//! A service's settings are one struct that flattens [`BaseSettings`] and has a default for every
//! field, so an empty file is valid. The default value also defines the known keys, because
//! `deny_unknown_fields` does not work with flattened structs. A new setting is a new field.
//!
//! [`ServiceConfig`], [`Base`] and [`Extensions`] are frozen facades over these types.
//!
//! **Invariant:** an unknown key in a file or flag is an error. An unknown `QUARTET_*` variable is
//! a warning, because other programs share the environment.
//!
//! **Invariant:** a value is parsed as the type of its key. Types are never inferred from the text.

mod address;
mod advertised;
mod base;
mod check;
mod default_file;
mod duration;
mod entry;
mod error;
#[doc(hidden)]
pub mod facade;
mod file;
mod ineffective;
mod info;
mod keys;
mod listen_names;
mod listeners;
mod load;
mod member_list;
mod named_listeners;
mod proxy_protocol;
mod schema;
mod secrets_dir;
mod show;
mod sources;
mod tls;

pub use crate::text_file::read_text;
pub use address::resolve as resolve_address;
pub use advertised::{advertised_address, is_local_only_url, peer_url_warnings};
pub use base::{
    AuthSettings, BaseSettings, CoordinatorSettings, Correlation, LimitSettings, LogFormat,
    MessagingSettings, Secret, TelemetrySettings,
};
pub(crate) use default_file::check_default_file;
pub use duration::{milliseconds, seconds};
pub use error::ConfigError;
#[doc(inline)]
pub use facade::service_config::ServiceConfig;
#[doc(inline)]
pub use facade::{
    Auth, Base, Coordinator, CoordinatorExtensions, Drain, Extensions, LimitExtensions, Limits,
    Log, Messaging, PeerTls, Telemetry, TelemetryExtensions, Tls, TlsExtensions,
};
pub use ineffective::IneffectiveSetting;
pub(crate) use ineffective::setting_warnings;
pub(crate) use info::ServiceInfo;
pub use listeners::Listener;
pub(crate) use listeners::{Endpoint, Purpose, addresses_overlap};
pub(crate) use load::{Loaded, Sources, load, variable_warnings};
pub use member_list::MemberList;
pub use named_listeners::{NamedListeners, ProtocolListener};
pub(crate) use schema::Schema;
pub(crate) use secrets_dir::warnings as secrets_warnings;
pub(crate) use show::show;
pub use tls::{CertificateSettings, TlsPolicy};
pub(crate) use tls::{PeerTlsSettings, TlsSettings};

use crate::auth::Rule;
pub use crate::browser::settings::Browser;
use crate::start_error::StartError;

/// The origin of a setting that has its default value.
const DEFAULT_ORIGIN: &str = "default";

/// A module that has moved since a release, which has changed the target of its log lines.
#[derive(Clone, Copy, Debug)]
pub struct MovedModule {
    pub(crate) former: &'static str,
    pub(crate) current: &'static str,
}

impl MovedModule {
    /// Both arguments are prefixes of module paths, such as `broker::kafka` and `broker_kafka`.
    #[must_use]
    pub const fn new(former: &'static str, current: &'static str) -> Self {
        Self { former, current }
    }
}

/// A service's settings: one struct that flattens [`BaseSettings`] and has a default for every field.
pub trait ServiceSettings: Send + Sync + 'static {
    /// `coordinator`, `broker`, `replica` or `gateway`.
    const SERVICE: &'static str;

    /// Additional text for `--help`.
    const HELP: &'static str = "";

    /// A message to log when the service is ready, for tools that wait for it.
    const READY: &'static str = "";

    /// Enables write batching, which helps a service that spends most of its time in socket calls.
    /// See [`crate::join_burst`].
    const WRITES_IN_BURSTS: bool = false;

    /// The service is a reverse proxy, whose HTTP/2 streams may stall independently of each other.
    const PROXY: bool = false;

    /// The service needs `peer_listen` and a writable `data_dir` to start.
    const STATEFUL: bool = true;

    /// The longest node name, in bytes.
    const MAX_NODE_BYTES: usize = 64;

    /// The service has the top-level setting `force_new_cluster`, which `--force-new-cluster` sets.
    const FORCE_NEW_CLUSTER: bool = false;

    /// The modules that `log.level` also accepts under their former paths.
    const MOVED_MODULES: &'static [MovedModule] = &[];

    /// Subcommands that the service handles before it calls [`crate::run_service`]. They are listed in
    /// `--help`, the man page and the shell completions.
    #[must_use]
    fn subcommands() -> Vec<clap::Command> {
        Vec::new()
    }

    /// The settings that all services share.
    fn base(&self) -> &BaseSettings;

    /// The authentication settings of the client listener.
    fn auth(&self) -> AuthSettings {
        AuthSettings::default()
    }

    /// The authorization rules, which apply if authentication is enabled.
    const RULES: &'static [Rule] = &[];

    /// The service's listeners besides the client, peer and metrics listeners.
    fn listeners(&self) -> Vec<Listener> {
        Vec::new()
    }

    /// The service's additions to the `[browser]` settings.
    fn browser_rules(&self) -> crate::browser::Rules {
        crate::browser::Rules::default()
    }

    /// Metadata for the node's registration in the coordinator, such as its role.
    fn meta(&self) -> std::collections::BTreeMap<String, String> {
        std::collections::BTreeMap::new()
    }

    /// The settings that have no effect in this configuration, so that startup can warn about them.
    fn ineffective_settings(&self) -> Vec<IneffectiveSetting> {
        self.base().ineffective_without_coordinator(&["coordinator"])
    }

    /// Describes the settings that are accepted but probably wrong, each with its remedy. Startup and
    /// `check-config` report them.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// The configured members, which are compared with the listeners and certificates.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    fn member_list(&self) -> MemberList {
        MemberList::default()
    }

    /// Checks the constraints that types cannot express. The error names the key and the remedy.
    fn validate(&self) -> Result<(), String> {
        Ok(())
    }

    /// Validates the files that the service's own settings refer to, without side effects.
    ///
    /// Both `check-config` and startup call this.
    fn check_files(&self) -> Result<(), StartError> {
        Ok(())
    }
}

/// One key with its value and where it was set: `file:line`, a variable, a flag or `default`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Setting {
    pub(crate) key: String,
    pub(crate) value: serde_json::Value,
    pub(crate) origin: String,
}

impl Setting {
    /// Returns the value if it is a string, and otherwise an empty string.
    fn text(&self) -> &str {
        self.value.as_str().unwrap_or_default()
    }
}

/// Parses and validates settings from TOML text, for tests.
pub fn parse<C: ServiceConfig>(toml: &str) -> Result<C, ConfigError> {
    load::from_text(toml).map(|adapter: facade::Adapter<C>| adapter.config)
}

#[cfg(test)]
mod tests;
