//! The routes file: sites, routes and endpoints that are deployed with the gateway, with hot reload.
//!
//! The file is polled every second and on SIGHUP, and applied atomically. An invalid file leaves the previous
//! state in place, and is reported in the log, in `/readyz` and in `gateway_routes_file_valid`. At
//! startup, it is fatal.
//!
//! A route in the file overrides a route of the same name in the coordinator.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::gateway::Name;
use api::gateway::latest::{RouteSpec, SiteSpec};
use chassis::extract::{decode_toml, strip_bom};
use chassis::problem::chain;
use client::credentials::Reload as _;
use serde::Deserialize;
use telemetry::metrics::Gauge;
use tokio::sync::watch;

use crate::routing::application_settings::check_locally;
use crate::routing::file_access::FileAccess;
use crate::routing::local_settings::check_files_exist;
use crate::routing::redirects::{find_loop, https_gaps};
use crate::routing::registry::{Features, Key as _};
use crate::routing::site_certificate::SiteCertificate;
use crate::routing::site_settings::{self, SiteHost, SiteSpecs, requires_https};
use crate::routing::validation::{InvalidRoute, check, has_effect};
use crate::routing::{patterns, placeholders};
use crate::upstream::address::InvalidEndpoint;
use crate::upstream::static_endpoints::{Endpoints, StaticEndpoints};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The validated contents of the file. Empty if no file is configured.
#[derive(Debug, Default)]
pub(crate) struct FileContents {
    pub routes: BTreeMap<String, RouteSpec>,
    pub sites: SiteSpecs,
    /// The certificates of the sites that have files, by host.
    pub certificates: BTreeMap<String, Arc<SiteCertificate>>,
    /// Endpoints by service.
    pub upstreams: BTreeMap<String, StaticEndpoints>,
    pub file_access: Arc<FileAccess>,
    /// Warnings about the redirect loops that a stored route or another server may end.
    possible_loops: Vec<String>,
}

impl FileContents {
    /// Describes the probable mistakes that do not make the file invalid.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.possible_loops.clone();
        for (name, spec) in &self.routes {
            if let Err(pattern) = patterns::check(spec) {
                warnings.push(format!("routes.{name}: {pattern}"));
            }
            for warning in placeholders::warnings(spec) {
                warnings.push(format!("routes.{name}: {warning}"));
            }
        }
        for gap in https_gaps(&self.routes) {
            if !requires_https(&self.sites, &gap.host) {
                warnings.push(gap.to_string());
            }
        }
        for (host, certificate) in &self.certificates {
            for defect in certificate.defects() {
                warnings.push(format!("sites.{host:?}: certificate_file: {defect}"));
            }
        }
        warnings
    }

    /// Validates a route that is about to join the `stored` routes and those of this file.
    pub(crate) fn check_addition(
        &self,
        name: &str,
        spec: &RouteSpec,
        stored: &[&BTreeMap<String, RouteSpec>],
        sites: &SiteSpecs,
    ) -> Result<(), String> {
        if let Some(files) = &spec.files {
            self.file_access.resolve(name, &files.root).ok_or(
                "files.root must be an existing directory within `file_roots`; list the directory \
                 there in the gateway's routes_file, or define the route in that file",
            )?;
            check_files_exist(files).map_err(|error| error.to_string())?;
        }
        let added = BTreeMap::from([(name.to_owned(), spec.clone())]);
        let mut sources = stored.to_vec();
        sources.push(&self.routes);
        sources.push(&added);
        find_loop(name, spec, &sources, sites).map_or(Ok(()), |found| Err(found.to_string()))
    }

    fn add_site(&mut self, host: &str, spec: SiteSpec) -> Result<(), String> {
        let host = SiteHost::try_from(host.to_owned())?;
        let host = host.as_str();
        site_settings::check(&spec)?;
        site_settings::check_host(host, &spec)?;
        if let Some(certificate) = &spec.certificate_file
            && let Some(key) = &spec.key_file
        {
            let opened = SiteCertificate::open(host, certificate.into(), key.into())
                .map_err(|cause| format!("certificate_file: {cause}"))?;
            self.certificates.insert(host.to_owned(), Arc::new(opened));
        }
        match self.sites.insert(host.to_owned(), spec) {
            Some(_) => Err("the host is defined twice, in different spellings".to_owned()),
            None => Ok(()),
        }
    }

    /// Rejects the route `name` if its redirect certainly loops.
    fn check_loop(&mut self, name: &str, features: Features) -> Result<(), InvalidRoute> {
        let Some(found) = find_loop(name, &self.routes[name], &[&self.routes], &self.sites) else {
            return Ok(());
        };
        let may_end = features.has_coordinator || found.leaves_scheme;
        if found.is_cycle || !may_end {
            return Err(InvalidRoute::EndlessRedirect(found.to_string()));
        }
        self.possible_loops.push(format!("routes.{name}: {found}"));
        Ok(())
    }
}

/// The TOML schema of the file.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Document {
    sites: SiteSpecs,
    routes: BTreeMap<Name, RouteSpec>,
    upstreams: BTreeMap<Name, Endpoints>,
    /// The directories within which stored routes may serve files.
    file_roots: Vec<PathBuf>,
}

/// The reason why the file could not be loaded.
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
    #[error("sites.{host:?}: {cause}")]
    Site { host: String, cause: String },
    #[error("upstreams.{name}.{cause}")]
    Upstream { name: Name, cause: InvalidEndpoint },
}

/// Watches the file for changes.
pub(crate) struct RoutesFile {
    path: PathBuf,
    features: Features,
    /// The bytes of the last read, valid or not.
    text: Vec<u8>,
    /// The next reload applies the file even if it is unchanged.
    is_forced: bool,
}

impl RoutesFile {
    /// Reads and validates the file for the first time.
    pub(crate) fn open(path: &Path, features: Features) -> Result<(Self, FileContents), FileError> {
        let text = std::fs::read(path).map_err(FileError::Unreadable)?;
        let contents = load(decode(&text)?, features)?;
        Ok((Self { path: path.to_owned(), features, text, is_forced: false }, contents))
    }

    /// Publishes the contents after every valid change, and sets `valid` to the result of the last
    /// load.
    pub(crate) async fn follow(
        mut self,
        publish: watch::Sender<Arc<FileContents>>,
        valid: Gauge,
        mut reloads: watch::Receiver<()>,
    ) {
        loop {
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => (),
                // Unchanged text may have become valid, because it refers to other files.
                Ok(()) = reloads.changed() => self.is_forced = true,
            }
            let Some(changed) = self.reload().await else { continue };
            valid.set(if changed.is_ok() { 1.0 } else { 0.0 });
            let path = self.path.display();
            match changed {
                Ok(contents) => {
                    tracing::info!(%path, routes = contents.routes.len(), "reloaded the routes file");
                    for reason in contents.warnings() {
                        tracing::warn!(%path, reason, "a route is probably wrong");
                    }
                    publish.send_replace(Arc::new(contents));
                }
                Err(error) => {
                    tracing::error!(%path, error = chain(&error), "cannot reload the routes file; keeping the previous routes")
                }
            }
        }
    }

    /// Reloads the file. Returns `None` if it is unchanged.
    async fn reload(&mut self) -> Option<Result<FileContents, FileError>> {
        let path = self.path.clone();
        let read = runtime::spawn_blocking("read_routes_file", move || std::fs::read(path));
        let text = match read.await.ok()? {
            Ok(text) => text,
            // A deployment may remove the file before replacing it. Report that only once.
            Err(error) => {
                let existed = !std::mem::take(&mut self.text).is_empty();
                return existed.then_some(Err(FileError::Unreadable(error)));
            }
        };
        if !std::mem::take(&mut self.is_forced) && text == self.text {
            return None;
        }
        self.text = text;
        Some(decode(&self.text).and_then(|text| load(text, self.features)))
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
    decode_toml(text).map_err(|error| FileError::Malformed { line: error.line, cause: error.cause })
}

pub(crate) fn load(text: &str, features: Features) -> Result<FileContents, FileError> {
    let document = parse(text)?;
    let mut contents = FileContents::default();
    let mut file_access = FileAccess { file_roots: document.file_roots, ..FileAccess::default() };
    for (host, spec) in document.sites {
        contents.add_site(&host, spec).map_err(|cause| FileError::Site { host, cause })?;
    }
    let mut names = Vec::new();
    for (name, spec) in document.routes {
        if let Err(cause) = check(&spec, features).and_then(|()| check_locally(&spec, features)) {
            return Err(FileError::Route { name, cause });
        }
        if let Err(pattern) = patterns::check_protection(&spec) {
            return Err(FileError::Route { name, cause: pattern.into() });
        }
        // Only a warning, because older gateways accepted such a route.
        if let Err(cause) = has_effect(&spec) {
            tracing::warn!(route = %name, reason = %cause, "ignoring a field in the routes file");
        }
        if let Some(files) = &spec.files {
            if let Err(cause) = check_files_exist(files) {
                return Err(FileError::Route { name, cause });
            }
            file_access.own_roots.insert(name.to_string(), files.root.clone());
        }
        contents.routes.insert(name.to_string(), spec);
        names.push(name);
    }
    contents.file_access = Arc::new(file_access);
    for name in names {
        if let Err(cause) = contents.check_loop(name.as_str(), features) {
            return Err(FileError::Route { name, cause });
        }
    }
    for (name, endpoints) in document.upstreams {
        match StaticEndpoints::parse(&endpoints) {
            Ok(statics) => contents.upstreams.insert(name.into(), statics),
            Err(cause) => return Err(FileError::Upstream { name, cause }),
        };
    }
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::address::parse_url;

    fn load(text: &str) -> Result<FileContents, FileError> {
        super::load(text, Features::default())
    }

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
    fn file_accepts_same_routes_as_api() {
        let contents = load(GOOD).unwrap();
        assert_eq!(contents.routes["shop"].service.as_ref().unwrap().as_str(), "shop");
        let addresses = &contents.upstreams["shop"].addresses;
        assert_eq!(addresses.as_slice(), [parse_url("http://127.0.0.1:9000").unwrap()]);
        assert!(load("").unwrap().routes.is_empty());
    }

    #[test]
    fn invalid_file_error_names_line_or_field() {
        for (text, part) in [
            ("routes = 1", "line 1"),
            ("[routes.a]\nmatch = {host = \"a\"}\nservise = \"a\"", "line 3: routes.a.servise"),
            ("[routes.a]\nmatch = {host = \"a\"}", "routes.a: a route needs exactly one of"),
            ("[routes.\"a b\"]\nmatch = {host = \"a\"}\nservice = \"a\"", "invalid name `a b`"),
            ("[upstreams.a]\nendpoints = [\"a:1\"]", "upstreams.a.endpoints: invalid URL `a:1`"),
        ] {
            let error = load(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn bom_and_crlf_give_same_routes() {
        let windows = format!("\u{feff}{}", GOOD.replace('\n', "\r\n"));
        let contents = load(decode(windows.as_bytes()).unwrap()).unwrap();
        assert_eq!(contents.routes, load(GOOD).unwrap().routes);
        assert!(matches!(decode(b"\xFF\xFE[\0"), Err(FileError::Utf16)));
    }

    #[tokio::test]
    async fn each_change_is_reported_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("routes.toml");
        std::fs::write(&path, GOOD).unwrap();
        let (mut file, _) = RoutesFile::open(&path, Features::default()).unwrap();
        assert!(file.reload().await.is_none());
        std::fs::write(&path, "[routes").unwrap();
        assert!(file.reload().await.unwrap().is_err());
        assert!(file.reload().await.is_none());
        std::fs::remove_file(&path).unwrap();
        let missing = chain(&file.reload().await.unwrap().unwrap_err());
        assert!(missing.contains("No such file"), "{missing}");
        assert!(file.reload().await.is_none());
        std::fs::write(&path, GOOD).unwrap();
        assert_eq!(file.reload().await.unwrap().unwrap().routes.len(), 1);
    }

    #[test]
    fn unusable_pattern_is_warning_unless_it_leaves_application_open() {
        let open = "[routes.a]\nservice = 's'\nmatch.path_prefix = '/users/:id'\n";
        let warnings = load(open).unwrap().warnings();
        assert!(warnings[0].starts_with("routes.a: match.path_prefix: "), "{warnings:?}");
        let error = load(&format!("{open}auth.allow = ['10.0.0.0/8']")).unwrap_err();
        assert_eq!(error.to_string(), warnings[0]);
    }
}
