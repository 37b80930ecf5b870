//! Settings from environment variables and flags, which are text until their key gives them a type.

use super::ConfigError;
use super::entry::Spelling;
use super::keys::{KeyLookup, Keys};

/// The prefix of all Quartet environment variables.
pub(super) const PREFIX: &str = "QUARTET_";

/// Quartet variables that are not settings: the CLI, scripts and tests read them.
const NOT_SETTINGS: &[&str] = &[
    "QUARTET_BIN",
    "QUARTET_BROKER_ENDPOINT",
    "QUARTET_CA_FILE",
    "QUARTET_CERT_FILE",
    "QUARTET_COORDINATOR_ENDPOINT",
    "QUARTET_KEY_FILE",
    "QUARTET_CONFIG",
    "QUARTET_ENDPOINT",
    "QUARTET_PORT_OFFSET",
    "QUARTET_PROFILE",
    "QUARTET_REPLICA_ENDPOINT",
    "QUARTET_SIM_SEED",
    "QUARTET_SIM_SEEDS",
    "QUARTET_SIM_STATES",
    "QUARTET_TOKEN",
    "QUARTET_TOKEN_FILE",
];

/// A value given by a variable or a flag.
#[derive(Clone, Debug)]
pub(super) struct Override {
    pub(super) key: String,
    pub(super) text: String,
    /// The name of the variable or flag.
    pub(super) origin: String,
    pub(super) spelling: Spelling,
}

impl Override {
    pub(super) fn flag(key: &str, text: &str, flag: &str) -> Self {
        Self {
            key: key.to_owned(),
            text: text.to_owned(),
            origin: format!("--{flag}"),
            spelling: Spelling::Exact,
        }
    }

    /// Parses the argument of `--set`.
    pub(super) fn assignment(assignment: &str) -> Result<Self, ConfigError> {
        match assignment.split_once('=') {
            Some((key, text)) => Ok(Self::flag(key.trim(), text, "set")),
            None => Err(ConfigError::NoAssignment { text: assignment.to_owned() }),
        }
    }
}

/// The variables that name a setting: `QUARTET_LIMITS__MAX_BODY_BYTES` sets
/// `limits.max_body_bytes`. A map or list comes before its entries, and list entries are in order.
pub(super) fn variables(environment: &[(String, String)], keys: &Keys) -> Vec<Override> {
    let mut overrides: Vec<_> =
        candidates(environment).filter(|variable| is_setting(variable, keys)).collect();
    // Shorter segments come first, so that the list index 9 precedes 10.
    overrides.sort_by_cached_key(|variable| {
        variable.key.split('.').map(|name| (name.len(), name.to_owned())).collect::<Vec<_>>()
    });
    overrides
}

/// One warning for each `QUARTET_*` variable that names no setting. Values are never shown.
pub(super) fn warnings(environment: &[(String, String)], keys: &Keys) -> Vec<String> {
    let unknown = candidates(environment).filter(|variable| !is_setting(variable, keys));
    let warning = |Override { key, origin, .. }| match keys.find(&key) {
        KeyLookup::Table => ConfigError::NotALeaf { key, origin }.to_string(),
        _ => ConfigError::unknown(key, origin, keys).to_string(),
    };
    unknown.filter(|variable| !is_service_link(variable)).map(warning).collect()
}

/// An empty variable sets nothing.
fn candidates(environment: &[(String, String)]) -> impl Iterator<Item = Override> {
    environment.iter().filter_map(|(name, text)| {
        let key = name.strip_prefix(PREFIX)?.to_lowercase().replace("__", ".");
        if text.is_empty() || NOT_SETTINGS.contains(&name.as_str()) {
            return None;
        }
        Some(Override {
            key,
            text: text.clone(),
            origin: name.clone(),
            spelling: Spelling::Variable,
        })
    })
}

fn is_setting(variable: &Override, keys: &Keys) -> bool {
    matches!(keys.find(&variable.key), KeyLookup::Leaf(_))
        || keys.collection_of(&variable.key).is_some()
}

/// Kubernetes and Docker define variables such as `QUARTET_BROKER_SERVICE_HOST` and
/// `QUARTET_BROKER_PORT_7070_TCP` for every Service whose name starts with `quartet`.
fn is_service_link(Override { origin, text, .. }: &Override) -> bool {
    let has_port_number = |(_, rest): (&str, &str)| rest.starts_with(|c: char| c.is_ascii_digit());
    origin.ends_with("_SERVICE_HOST")
        || origin.contains("_SERVICE_PORT")
        || origin.ends_with("_PORT") && text.starts_with("tcp://")
        || origin.rsplit_once("_PORT_").is_some_and(has_port_number)
}
