//! Configuration errors, each with its location and remedy.

use std::path::PathBuf;

use super::keys::Keys;

/// The settings are invalid. The message is written for the operator.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is missing or unreadable.
    #[error("cannot read the configuration file {}", path.display())]
    Unreadable {
        /// As given with `--config`.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The file is not TOML.
    #[error("{origin}: invalid TOML: {message}")]
    Malformed {
        /// File and line.
        origin: String,
        /// The parser's message.
        message: String,
    },
    /// No setting has this name.
    #[error("{origin}: unknown setting `{key}`{}", did_you_mean(meant.as_deref(), origin))]
    Unknown {
        /// The dotted key.
        key: String,
        /// File and line, variable or flag.
        origin: String,
        /// The most similar known key.
        meant: Option<String>,
    },
    /// The value has the wrong type.
    #[error("{origin}: `{key}` must be {wanted}, not {text}")]
    WrongKind {
        /// The dotted key.
        key: String,
        /// File and line, variable or flag.
        origin: String,
        /// A description of the expected type.
        wanted: &'static str,
        /// The value as written.
        text: String,
    },
    /// A table was given a value.
    #[error("{origin}: `{key}` is a table, not a value; set its keys under [{key}]")]
    NotATable {
        /// The dotted key.
        key: String,
        /// File and line.
        origin: String,
    },
    /// A variable or flag names a table.
    #[error("{origin}: `{key}` is a table; set one of its keys, as in {key}.NAME")]
    NotALeaf {
        /// The dotted key.
        key: String,
        /// Variable or flag.
        origin: String,
    },
    /// `--set` without `=`.
    #[error("--set {text}: expected KEY=VALUE")]
    NoAssignment {
        /// The argument as given.
        text: String,
    },
    /// The value has the right type but is invalid.
    #[error("{origin}: invalid `{key}`: {message}")]
    Rejected {
        /// The dotted key.
        key: String,
        /// File and line, variable or flag.
        origin: String,
        /// The deserializer's message.
        message: String,
    },
    /// Validation failed, for example because settings conflict.
    #[error("{message}")]
    Invalid {
        /// The offending settings and the remedy.
        message: String,
    },
}

impl ConfigError {
    pub(super) fn unknown(key: String, origin: String, keys: &Keys) -> Self {
        if key.split('.').next() == Some("cluster")
            && keys.leaves().any(|leaf| leaf == "replication.group")
        {
            let message = "the replica service has no [cluster] table; name its cluster with \
                           replication.group, and list its nodes in replication.members";
            return Self::Rejected { key, origin, message: message.to_owned() };
        }
        let meant = keys.nearest(&key).map(ToOwned::to_owned);
        Self::Unknown { key, origin, meant }
    }
}

/// Formats a suggestion, as a variable name if the error is in a variable.
fn did_you_mean(meant: Option<&str>, origin: &str) -> String {
    let Some(meant) = meant else { return "; `check-config` lists all settings".to_owned() };
    if origin.starts_with(super::sources::PREFIX) {
        let variable = meant.to_uppercase().replace('.', "__");
        return format!("; did you mean `{}{variable}`?", super::sources::PREFIX);
    }
    format!("; did you mean `{meant}`?")
}
