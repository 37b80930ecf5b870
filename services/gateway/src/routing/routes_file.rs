//! `routes_file`: routes and endpoints that come with the gateway's deployment.
//!
//! The file is read again every second. What it says takes effect as a whole or not at all: with a mistake
//! in it everything stays as it was, and the log and `gateway_routes_file_valid` say so. A gateway does not
//! start with such a file.
//!
//! Of a route that is also in the coordinator, the file's is the one that counts.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::gateway::{Name, RouteSpec};
use chassis::extract::strip_bom;
use chassis::problem::chain;
use serde::Deserialize;
use telemetry::metrics::Gauge;
use tokio::sync::watch;

use crate::config::Endpoints;
use crate::discovery::Fixed;
use crate::routing::validation::{InvalidRoute, check, has_effect};
use crate::upstream::address::InvalidEndpoint;

/// Between two looks at the file.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What the file says. Empty without one.
#[derive(Debug, Default)]
pub(crate) struct Known {
    pub routes: BTreeMap<String, RouteSpec>,
    /// Endpoints by service.
    pub upstreams: BTreeMap<String, Fixed>,
}

/// As people write it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Document {
    routes: BTreeMap<Name, RouteSpec>,
    upstreams: BTreeMap<Name, Endpoints>,
}

/// Why the file has no effect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("cannot read the file")]
    Unreadable(#[source] io::Error),
    #[error("the file is encoded as UTF-16; save it as UTF-8")]
    Utf16,
    #[error("line {line}: {cause}")]
    Malformed { line: usize, cause: String },
    #[error("routes.{name}: {cause}")]
    Route { name: Name, cause: InvalidRoute },
    #[error("upstreams.{name}.{cause}")]
    Upstream { name: Name, cause: InvalidEndpoint },
}

/// A file whose present text is in effect.
pub(crate) struct RoutesFile {
    path: PathBuf,
    /// As it was read last, with or without a mistake.
    text: Vec<u8>,
}

impl RoutesFile {
    /// Reads it for the first time.
    ///
    /// # Errors
    ///
    /// When it is not there or has a mistake.
    pub(crate) fn open(path: &Path) -> Result<(Self, Known), FileError> {
        let text = std::fs::read(path).map_err(FileError::Unreadable)?;
        let known = read(decode(&text)?)?;
        Ok((Self { path: path.to_owned(), text }, known))
    }

    /// Publishes what it says whenever that changes, and in `valid` whether it can be read.
    pub(crate) async fn follow(mut self, publish: watch::Sender<Arc<Known>>, valid: Gauge) {
        valid.set(1.0);
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let Some(changed) = self.look().await else { continue };
            valid.set(if changed.is_ok() { 1.0 } else { 0.0 });
            let path = self.path.display();
            match changed {
                Ok(known) => {
                    tracing::info!(%path, routes = known.routes.len(), "reloaded the routes file");
                    publish.send_replace(Arc::new(known));
                }
                Err(error) => {
                    tracing::error!(%path, error = chain(&error), "cannot reload the routes file; keeping the previous routes")
                }
            }
        }
    }

    /// What it says, if that is something else than last time.
    async fn look(&mut self) -> Option<Result<Known, FileError>> {
        let text = match tokio::fs::read(&self.path).await {
            Ok(text) => text,
            // Whoever replaces a file may remove it first. Said once.
            Err(error) => {
                let was_there = !std::mem::take(&mut self.text).is_empty();
                return was_there.then_some(Err(FileError::Unreadable(error)));
            }
        };
        if text == self.text {
            return None;
        }
        self.text = text;
        Some(decode(&self.text).and_then(read))
    }
}

fn decode(bytes: &[u8]) -> Result<&str, FileError> {
    if let [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] = bytes {
        return Err(FileError::Utf16);
    }
    let bytes = strip_bom(bytes);
    str::from_utf8(bytes).map_err(|error| FileError::Malformed {
        line: line_at(bytes, error.valid_up_to()),
        cause: "invalid UTF-8; save the file as UTF-8".to_owned(),
    })
}

fn line_at(text: &[u8], offset: usize) -> usize {
    1 + text.iter().take(offset).filter(|byte| **byte == b'\n').count()
}

/// Parses the TOML. Errors name the line and, unless the syntax is wrong, the field.
fn parse(text: &str) -> Result<Document, FileError> {
    let malformed = |field: &str, error: &toml::de::Error| FileError::Malformed {
        line: line_at(text.as_bytes(), error.span().map_or(0, |span| span.start)),
        cause: format!("{field}: {}", error.message()),
    };
    let toml =
        toml::Deserializer::parse(text).map_err(|error| malformed("invalid TOML", &error))?;
    serde_path_to_error::deserialize(toml)
        .map_err(|error| malformed(&error.path().to_string(), error.inner()))
}

pub(crate) fn read(text: &str) -> Result<Known, FileError> {
    let document = parse(text)?;
    let mut known = Known::default();
    for (name, spec) in document.routes {
        if let Err(cause) = check(&spec) {
            return Err(FileError::Route { name, cause });
        }
        // No reason not to start: an older gateway took it.
        if let Err(idle) = has_effect(&spec) {
            tracing::warn!(route = %name, reason = %idle, "ignoring a field in the routes file");
        }
        known.routes.insert(name.into(), spec);
    }
    for (name, endpoints) in document.upstreams {
        match Fixed::of(&endpoints) {
            Ok(fixed) => known.upstreams.insert(name.into(), fixed),
            Err(cause) => return Err(FileError::Upstream { name, cause }),
        };
    }
    Ok(known)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::address::address_of;

    const GOOD: &str = r#"
        [routes.shop]
        match = { path_prefix = "/shop" }
        service = "shop"
        policy = { rate_limit = { requests = 5, by = { header = "x-user" } } }

        [upstreams.shop]
        endpoints = ["http://127.0.0.1:9000"]
        health_path = "/healthz"
    "#;

    #[test]
    fn a_file_holds_what_the_api_takes() {
        let known = read(GOOD).unwrap();
        assert_eq!(known.routes["shop"].service.as_ref().unwrap().as_str(), "shop");
        let addresses = &known.upstreams["shop"].addresses;
        assert_eq!(addresses.as_slice(), [address_of("http://127.0.0.1:9000").unwrap()]);
        assert!(read("").unwrap().routes.is_empty());
    }

    #[test]
    fn a_mistake_is_named_with_its_place() {
        for (text, part) in [
            ("routes = 1", "line 1"),
            ("[routes.a]\nmatch = {host = \"a\"}\nservise = \"a\"", "line 3: routes.a.servise"),
            ("[routes.a]\nmatch = {host = \"a\"}", "routes.a: a route needs exactly one of"),
            ("[routes.\"a b\"]\nmatch = {host = \"a\"}\nservice = \"a\"", "invalid name `a b`"),
            ("[upstreams.a]\nendpoints = [\"a:1\"]", "upstreams.a.endpoints: invalid URL `a:1`"),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn bom_and_crlf_give_same_routes() {
        let windows = format!("\u{feff}{}", GOOD.replace('\n', "\r\n"));
        let known = read(decode(windows.as_bytes()).unwrap()).unwrap();
        assert_eq!(known.routes, read(GOOD).unwrap().routes);
        assert!(matches!(decode(b"\xFF\xFE[\0"), Err(FileError::Utf16)));
    }

    #[tokio::test]
    async fn a_change_is_told_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("routes.toml");
        std::fs::write(&path, GOOD).unwrap();
        let (mut file, _) = RoutesFile::open(&path).unwrap();
        assert!(file.look().await.is_none());
        std::fs::write(&path, "[routes").unwrap();
        assert!(file.look().await.unwrap().is_err());
        assert!(file.look().await.is_none());
        std::fs::remove_file(&path).unwrap();
        let missing = chain(&file.look().await.unwrap().unwrap_err());
        assert!(missing.contains("No such file"), "{missing}");
        assert!(file.look().await.is_none());
        std::fs::write(&path, GOOD).unwrap();
        assert_eq!(file.look().await.unwrap().unwrap().routes.len(), 1);
    }
}
