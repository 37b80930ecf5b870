//! The `[broker.streams]` settings.

use chassis::browser;
use serde::{Deserialize, Serialize};

/// The `[broker.streams]` settings of the Durable Streams API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamsSettings {
    /// Maximum duration of a `live=long-poll` read, in seconds.
    pub long_poll_seconds: u64,
    /// Origins, such as `https://app.example.com`, that CORS allows to read and write streams. `*`
    /// allows all.
    pub origins: Vec<String>,
}

const ANY_ORIGIN: &str = "*";

impl Default for StreamsSettings {
    fn default() -> Self {
        Self { long_poll_seconds: 30, origins: Vec::new() }
    }
}

impl StreamsSettings {
    /// Checks the ranges of the values. The error names the key.
    pub fn validate(&self) -> Result<(), String> {
        if !(1..=60).contains(&self.long_poll_seconds) {
            return Err("broker.streams.long_poll_seconds must be 1 to 60".to_owned());
        }
        if let Some(origin) = self.origins.iter().find(|origin| !is_origin(origin)) {
            return Err(format!(
                "broker.streams.origins: {origin:?} must be an origin such as \
                 https://app.example.com, without a path, or *"
            ));
        }
        Ok(())
    }

    /// Returns the paths that web pages of the configured origins may use.
    pub fn browser_scope(&self) -> browser::Scope {
        let origins = self.origins.clone();
        browser::Scope { path: "/streams", origins, setting: "broker.streams.origins" }
    }
}

/// Returns true for `*` or a serialized origin: scheme, host and optional port.
fn is_origin(text: &str) -> bool {
    let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    let is_host = |rest: &str| {
        !rest.is_empty()
            && rest.bytes().all(|byte| byte.is_ascii_graphic() && !b"/?#@*".contains(&byte))
    };
    text == ANY_ORIGIN || rest.is_some_and(is_host)
}
