//! Configuration: defaults < TOML file < `QUARTET_*` variables < flags.
//!
//! A service's settings are one struct that flattens [`Base`] and has a default for every field, so
//! an empty file is valid. The default value also defines the known keys, because
//! `deny_unknown_fields` does not work with flattened structs. New settings go into [`Extensions`].
//!
//! **Invariant:** an unknown key in a file or flag is an error. An unknown `QUARTET_*` variable is
//! a warning, because other programs share the environment.
//!
//! **Invariant:** a value is parsed as the type of its key. Types are never inferred from the text.

mod address;
mod base;
mod check;
mod default_file;
mod duration;
mod entry;
mod error;
mod extensions;
mod file;
mod ineffective;
mod info;
mod keys;
mod listeners;
mod load;
mod show;
mod sources;
mod tls;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use address::resolve as resolve_address;
pub use base::{
    Auth, Base, Coordinator, Correlation, Drain, Limits, Log, LogFormat, Messaging, PeerTls,
    Secret, Telemetry, Tls,
};
pub(crate) use default_file::check_default_file;
pub use duration::{milliseconds, seconds};
pub use error::ConfigError;
pub use extensions::{Extensions, LimitExtensions, TelemetryExtensions};
pub use ineffective::IneffectiveSetting;
pub(crate) use ineffective::setting_warnings;
pub(crate) use info::ServiceInfo;
pub use listeners::Listener;
pub(crate) use listeners::{Endpoint, Purpose};
pub(crate) use load::{Loaded, Sources, load, variable_warnings};
pub(crate) use show::show;
pub use tls::{CoordinatorExtensions, TlsExtensions, TlsPolicy};

use crate::auth::Rule;
pub use crate::browser::settings::Browser;
use crate::start_error::StartError;

/// A service's settings.
pub trait ServiceConfig:
    Default + Clone + Serialize + DeserializeOwned + Send + Sync + 'static
{
    /// `coordinator`, `broker`, `replica` or `gateway`.
    const SERVICE: &'static str;

    /// Additional text for `--help`.
    const HELP: &'static str = "";

    /// A message to log when the service is ready, for tools that wait for it.
    const READY: &'static str = "";

    /// Enables write batching, which helps a service that spends most of its time in socket calls.
    /// See [`crate::join_burst`].
    const WRITES_IN_BURSTS: bool = false;

    /// The service needs `peer_listen` and a writable `data_dir` to start.
    const STATEFUL: bool = true;

    /// The service has the top-level setting `force_new_cluster`, which `--force-new-cluster` sets.
    const FORCE_NEW_CLUSTER: bool = false;

    /// Subcommands that the service handles before it calls [`crate::run_with_args`]. They are listed in
    /// `--help`, the man page and the shell completions.
    #[must_use]
    fn subcommands() -> Vec<clap::Command> {
        Vec::new()
    }

    /// The settings that all services share.
    fn base(&self) -> &Base;

    /// The authentication settings of the client listener.
    fn auth(&self) -> Auth {
        Auth::default()
    }

    /// The authorization rules, which apply if authentication is enabled.
    const RULES: &'static [Rule] = &[];

    /// The service's listeners besides the client, peer and metrics listeners.
    fn listeners(&self, _extensions: &Extensions) -> Vec<Listener> {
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

    /// Checks the constraints that types cannot express. The error names the key and the remedy.
    fn validate(&self) -> Result<(), String> {
        Ok(())
    }

    /// The defaults of the settings that this struct has no field for.
    #[must_use]
    fn default_extensions() -> Extensions {
        Extensions::default()
    }

    /// Checks the service's own extensions, as [`Self::validate`] checks its fields.
    fn validate_extensions(&self, _extensions: &Extensions) -> Result<(), String> {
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

/// Parses and validates settings from TOML text, for tests.
pub fn parse<C: ServiceConfig>(toml: &str) -> Result<C, ConfigError> {
    load::from_text(toml)
}

#[cfg(test)]
mod tests;
