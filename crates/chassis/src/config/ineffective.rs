//! Settings that are valid but have no effect in a service or in its configuration.

use super::{BaseSettings, Schema, Setting, secrets_dir};

/// A setting, or a table of settings, that has no effect. Startup and `check-config` warn about it
/// if its value differs from the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IneffectiveSetting {
    key: &'static str,
    reason: &'static str,
}

impl IneffectiveSetting {
    /// `reason` completes the sentence "it has no effect", as in "without `coordinator.endpoints`".
    #[must_use]
    pub const fn new(key: &'static str, reason: &'static str) -> Self {
        Self { key, reason }
    }

    fn covers(self, key: &str) -> bool {
        key.strip_prefix(self.key).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }
}

impl BaseSettings {
    /// Marks `keys` as ineffective if no coordinator is configured.
    #[must_use]
    pub fn ineffective_without_coordinator(
        &self,
        keys: &[&'static str],
    ) -> Vec<IneffectiveSetting> {
        if !self.coordinator.endpoints.is_empty() {
            return Vec::new();
        }
        keys.iter()
            .map(|key| IneffectiveSetting::new(key, "without coordinator.endpoints"))
            .collect()
    }
}

/// One warning for each changed setting that has no effect. Values are never shown.
pub(crate) fn setting_warnings<C: Schema>(config: &C, effective: &[Setting]) -> Vec<String> {
    let mut ineffective = config.ineffective_settings();
    if C::SERVICE != "broker" {
        ineffective.push(IneffectiveSetting::new("telemetry.messaging", "outside the broker"));
    }
    let listeners = config.base().client_listeners(&config.listeners());
    if !config.base().tls.is_on() && !listeners.iter().any(|listener| listener.is_tls) {
        ineffective.push(IneffectiveSetting::new("tls", "without tls.certificate_file"));
    }
    if config.base().peer_tls.certificate_file.is_empty() {
        ineffective.push(IneffectiveSetting::new("peer_tls", "without peer_tls.certificate_file"));
    }
    let defaults = C::default_tree();
    let warning = |Setting { key, value, origin }: &Setting| {
        let reason = ineffective.iter().find(|setting| setting.covers(key))?.reason;
        let default = key.split('.').try_fold(&defaults, |tree, name| tree.get(name));
        (default != Some(value)).then(|| format!("{key} ({origin}): it has no effect {reason}"))
    };
    let given = effective.iter().filter(|setting| setting.origin != secrets_dir::KEY);
    given.filter_map(warning).collect()
}
