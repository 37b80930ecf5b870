//! The released trait for a service's settings, and its adapter to [`ServiceSettings`].

use std::collections::BTreeMap;

use config::ConfigError as Rejected;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Auth, Base, Extensions, Facade as _};
use crate::auth::Rule;
use crate::config::keys::{KeyLookup, Keys};
use crate::config::schema::{Schema, supported_keys, tree};
use crate::config::{
    AuthSettings, BaseSettings, DEFAULT_ORIGIN, IneffectiveSetting, Listener, ServiceSettings,
    Setting, listen_names, load, secrets_dir,
};
use crate::start_error::StartError;

/// A service's settings, split into this type and [`Extensions`]. A new service implements
/// [`ServiceSettings`] instead.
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

    /// The service is a reverse proxy, whose HTTP/2 streams may stall independently of each other.
    const PROXY: bool = false;

    /// The service needs `peer_listen` and a writable `data_dir` to start.
    const STATEFUL: bool = true;

    /// The longest node name, in bytes.
    const MAX_NODE_BYTES: usize = 64;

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
    fn meta(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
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

/// A [`ServiceConfig`] and its [`Extensions`] as [`ServiceSettings`].
pub(crate) struct Adapter<C> {
    pub(crate) config: C,
    pub(super) extensions: Extensions,
    base: BaseSettings,
}

impl<C: ServiceConfig> Adapter<C> {
    pub(crate) fn new(config: C, extensions: Extensions) -> Result<Self, String> {
        let base = extensions.service_over(&BaseSettings::new(C::SERVICE, 0, 0))?;
        let base = extensions.over(config.base().over(base));
        Ok(Self { config, extensions, base })
    }

    /// Applies `secrets_dir` to values that no loader has produced. An empty field counts as unset.
    pub(crate) fn with_secrets(self) -> Result<Self, String> {
        if self.base.secrets_dir.is_empty() {
            return Ok(self);
        }
        let mut fields = tree(&self.config);
        let mut all = Self::default_tree();
        for layer in [&tree(&self.extensions), &fields, &tree(&self.base)] {
            json_patch::merge(&mut all, layer);
        }
        let node = secrets_dir::Node { has_peers: !C::PROXY, is_on_other_host: false };
        let secrets =
            secrets_dir::defaults(&leaves(&all), node).map_err(|error| error.to_string())?;
        let mut extensions = self.extensions;
        for secret in secrets {
            match fields.pointer_mut(&pointer(&secret.key)) {
                Some(field) => *field = secret.value,
                None => extensions.set_path(&secret.key, secret.text()),
            }
        }
        let config = load::read_tree(&fields).map_err(|error| error.to_string())?;
        Self::new(config, extensions)
    }
}

/// Returns the settings in `tree`, of which the empty strings count as defaults.
fn leaves(tree: &Value) -> Vec<Setting> {
    let mut settings = Vec::new();
    for key in Keys::of(tree).leaves() {
        let value = tree.pointer(&pointer(key)).cloned().unwrap_or_default();
        let is_empty = value.as_str().is_some_and(str::is_empty);
        let origin = if is_empty { DEFAULT_ORIGIN } else { "the extensions" };
        settings.push(Setting { key: key.to_owned(), value, origin: origin.to_owned() });
    }
    settings
}

/// Converts a dotted key to a JSON pointer.
fn pointer(key: &str) -> String {
    format!("/{}", key.replace('.', "/"))
}

impl<C: ServiceConfig> Schema for Adapter<C> {
    fn default_tree() -> Value {
        let mut defaults = tree(&C::default());
        json_patch::merge(&mut defaults, &extension_defaults::<C>());
        defaults[secrets_dir::KEY] = "".into();
        defaults
    }

    /// Deserializes each setting into the struct that declares its key.
    fn decode(settings: &[Setting]) -> Result<Self, Rejected> {
        let keys = Keys::of(&extension_defaults::<C>());
        let is_extension = |setting: &Setting| {
            matches!(keys.find(&setting.key), KeyLookup::Leaf(_))
                || [secrets_dir::KEY, listen_names::KEY].contains(&setting.key.as_str())
        };
        // A service's own extensions may reject a key that they do not declare.
        let is_used =
            |setting: &&Setting| setting.key != secrets_dir::KEY || !setting.text().is_empty();
        let (extensions, fields): (Vec<_>, Vec<_>) =
            settings.iter().filter(is_used).cloned().partition(is_extension);
        Self::new(load::read(&fields)?, load::read(&extensions)?).map_err(Rejected::Message)
    }

    fn extensions(&self) -> Extensions {
        self.extensions.clone()
    }
}

fn extension_defaults<C: ServiceConfig>() -> Value {
    supported_keys::<Adapter<C>>(tree(&C::default_extensions()))
}

impl<C: ServiceConfig> ServiceSettings for Adapter<C> {
    const SERVICE: &'static str = C::SERVICE;
    const HELP: &'static str = C::HELP;
    const READY: &'static str = C::READY;
    const WRITES_IN_BURSTS: bool = C::WRITES_IN_BURSTS;
    const PROXY: bool = C::PROXY;
    const STATEFUL: bool = C::STATEFUL;
    const MAX_NODE_BYTES: usize = C::MAX_NODE_BYTES;
    const FORCE_NEW_CLUSTER: bool = C::FORCE_NEW_CLUSTER;
    const RULES: &'static [Rule] = C::RULES;

    fn subcommands() -> Vec<clap::Command> {
        C::subcommands()
    }

    fn base(&self) -> &BaseSettings {
        &self.base
    }

    fn auth(&self) -> AuthSettings {
        self.config.auth().over(AuthSettings::default())
    }

    fn listeners(&self) -> Vec<Listener> {
        self.config.listeners(&self.extensions)
    }

    fn browser_rules(&self) -> crate::browser::Rules {
        self.config.browser_rules()
    }

    fn meta(&self) -> BTreeMap<String, String> {
        self.config.meta()
    }

    fn ineffective_settings(&self) -> Vec<IneffectiveSetting> {
        self.config.ineffective_settings()
    }

    fn validate(&self) -> Result<(), String> {
        self.config.validate()?;
        self.config.validate_extensions(&self.extensions)
    }

    fn check_files(&self) -> Result<(), StartError> {
        self.config.check_files()
    }
}
