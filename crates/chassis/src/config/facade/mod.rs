//! The released configuration types, as facades over the settings.
//!
//! A new field in a released struct would break struct literals, so the facades are frozen. They
//! have no defaults or validation of their own, and Quartet's programs do not use them. A test or an
//! embedding program sets a key that they lack with [`Extensions::with_service`].
//!
//! This module and its macros serve Quartet's services and are not a public interface.

mod base;
mod extensions;
mod macros;
// cargo-semver-checks takes a trait for sealed if this hidden module exports it too.
pub(super) mod service_config;

pub use clap::Command;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

pub use base::{Auth, Base, Coordinator, Drain, Limits, Log, Messaging, PeerTls, Telemetry, Tls};
pub use extensions::{
    CoordinatorExtensions, Extensions, LimitExtensions, TelemetryExtensions, TlsExtensions,
};
pub(crate) use service_config::Adapter;
use service_config::ServiceConfig;

use super::schema::tree;
use super::{BaseSettings, ServiceSettings, load};

/// A type that has some of the fields of `T`.
pub trait Facade<T> {
    /// Copies these fields from `settings`.
    fn read(settings: &T) -> Self;

    /// Overwrites these fields in `settings`.
    fn write(&self, settings: &mut T);

    /// Returns `settings` with these fields overwritten.
    fn over(&self, mut settings: T) -> T {
        self.write(&mut settings);
        settings
    }
}

impl<T: Clone> Facade<T> for T {
    fn read(settings: &T) -> Self {
        settings.clone()
    }

    fn write(&self, settings: &mut T) {
        settings.clone_from(self);
    }
}

/// Settings with a released `Config`; see `service_facade!`.
pub trait HasFacade: ServiceSettings + Default + Serialize + DeserializeOwned {
    /// The released type.
    type Config: ServiceConfig + Facade<Self>;

    /// The settings that all services share.
    fn base_mut(&mut self) -> &mut BaseSettings;

    /// Converts the released types. The error names an extension whose value has the wrong type.
    fn from_facade(config: &Self::Config, extensions: &Extensions) -> Result<Self, String> {
        let mut settings = config.over(extensions.service_over(&Self::default())?);
        extensions.write(settings.base_mut());
        Ok(settings)
    }

    /// Returns the defaults of the keys that `Config` has no field for.
    #[must_use]
    fn default_extensions() -> Extensions {
        let defaults = Self::default();
        let own = difference(&tree(&defaults), &tree(defaults.base()));
        let own = difference(&own.into(), &tree(&Self::Config::default()));
        Extensions::read(defaults.base()).with_service(&own)
    }
}

/// Returns the keys of `all` that `known` lacks, at any depth.
fn difference(all: &Value, known: &Value) -> Map<String, Value> {
    let remainder = |(key, value): (&String, &Value)| {
        let Some(known) = known.get(key) else { return Some((key.clone(), value.clone())) };
        let rest = difference(value, known);
        (!rest.is_empty()).then(|| (key.clone(), rest.into()))
    };
    all.as_object().into_iter().flatten().filter_map(remainder).collect()
}

/// Asserts that `toml` gives the same settings directly and through the released types.
pub fn assert_same_settings<S: HasFacade>(toml: &str) {
    let direct: S = load::from_text(toml).expect("the settings are valid");
    let released: Adapter<S::Config> = load::from_text(toml).expect("the facade accepts them");
    let converted = S::from_facade(&released.config, &released.extensions);
    assert_eq!(converted.map(|settings| tree(&settings)), Ok(tree(&direct)));
    assert_eq!(released.base(), direct.base());
    assert_eq!(released.auth(), direct.auth());
    assert_eq!(released.listeners(), direct.listeners());
    assert_eq!(released.meta(), direct.meta());
    assert_eq!(released.ineffective_settings(), direct.ineffective_settings());
}

#[cfg(test)]
mod tests;
