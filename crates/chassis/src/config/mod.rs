//! Configuration: defaults < TOML file < `QUARTET_*` variables < flags.
//!
//! A service's settings are one struct that flattens [`Base`] and explains and defaults every field
//! of its own, so an empty file is a working node. Its default value is also the list of known
//! keys: `deny_unknown_fields` does not work with flattened structs.
//!
//! **Invariant:** an unknown key in a file or flag is an error. An unknown `QUARTET_*` variable is a
//! warning, because other programs share the environment.
//! **Invariant:** a value is read as what its key wants; nothing is guessed from how it looks.

mod address;
mod base;
mod browser;
mod check;
mod default_file;
mod duration;
mod entry;
mod error;
mod file;
mod ineffective;
mod info;
mod keys;
mod load;
mod show;
mod sources;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use base::{
    Auth, Base, Coordinator, Correlation, Drain, Limits, Log, LogFormat, Messaging, PeerTls,
    Secret, Telemetry, Tls,
};
pub use browser::Browser;
pub(crate) use default_file::check_default_file;
pub use duration::{milliseconds, seconds};
pub use error::ConfigError;
pub use ineffective::IneffectiveSetting;
pub(crate) use ineffective::setting_warnings;
pub(crate) use info::ServiceInfo;
pub(crate) use load::{Loaded, Sources, load, variable_warnings};
pub(crate) use show::show;

use crate::auth::Rule;
use crate::context::StartError;

/// A service's settings.
pub trait ServiceConfig:
    Default + Clone + Serialize + DeserializeOwned + Send + Sync + 'static
{
    /// `coordinator`, `broker`, `replica` or `gateway`.
    const SERVICE: &'static str;

    /// What `--help` says about this service besides, if anything.
    const HELP: &'static str = "";

    /// A line for the log once it serves, for those who wait for one.
    const READY: &'static str = "";

    /// Under load, requests that are ready together are all read before any is written for. It pays where
    /// sockets take most of the time: see [`crate::join_burst`].
    const WRITES_IN_BURSTS: bool = false;

    /// The service needs `peer_listen` and a writable `data_dir` to start.
    const STATEFUL: bool = true;

    /// The service has the top-level setting `force_new_cluster`, which `--force-new-cluster` sets.
    const FORCE_NEW_CLUSTER: bool = false;

    /// Subcommands that the service handles before it calls [`crate::run_given`]. They are listed in
    /// `--help`, the man page and the shell completions.
    #[must_use]
    fn subcommands() -> Vec<clap::Command> {
        Vec::new()
    }

    /// The settings that all services share.
    fn base(&self) -> &Base;

    /// Who may do what on `listen`.
    fn auth(&self) -> Auth {
        Auth::default()
    }

    /// What each of its paths needs, once callers are asked who they are.
    const RULES: &'static [Rule] = &[];

    /// The service's additions to the `[browser]` settings.
    fn browser_rules(&self) -> crate::browser::Rules {
        crate::browser::Rules::default()
    }

    /// What is registered in the coordinator besides the address, such as a node's role.
    fn meta(&self) -> std::collections::BTreeMap<String, String> {
        std::collections::BTreeMap::new()
    }

    /// The settings that have no effect in this configuration, so that startup can warn about them.
    fn ineffective_settings(&self) -> Vec<IneffectiveSetting> {
        self.base().ineffective_without_coordinator(&["coordinator"])
    }

    /// What types cannot say. The error names the key and what to write instead.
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

/// Reads settings from TOML text as a file would be read, for tests of a service's own settings.
pub fn parse<C: ServiceConfig>(toml: &str) -> Result<C, ConfigError> {
    load::from_text(toml)
}

#[cfg(test)]
mod tests;
