//! The defaults that the files in `secrets_dir` supply.
//!
//! **Invariant:** a setting from any other source wins, even if it is empty.
//!
//! **Invariant:** a certificate and its key both come from the directory, or neither does.
//!
//! **Invariant:** a file that exists but is unusable counts as present, so that loading it fails.

use std::io::{self, ErrorKind};
use std::path::Path;

use super::{ConfigError, DEFAULT_ORIGIN, Setting};

/// The key of the setting, and the origin of the values that it supplies.
pub(super) const KEY: &str = "secrets_dir";

const CA: &str = "ca.pem";
const CERTIFICATE: &str = "node.pem";
const PRIVATE_KEY: &str = "node.key";
const TOKENS: &str = "tokens.toml";
const SERVICES_TOKEN: &str = "services.token";

/// The settings that depend on no other, each with its file. A service gets those that it has.
const FILES: [(&str, &str); 7] = [
    ("acme.sealing_key_file", "sealing.key"),
    ("auth.tokens_file", TOKENS),
    ("broker.webhooks.ca_file", CA),
    ("callbacks.ca_file", CA),
    ("coordinator.ca_file", CA),
    ("pool.ca_file", CA),
    ("service_token_file", "gateway.token"),
];

/// The node that the settings are for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Node {
    pub(super) has_peers: bool,
    /// A directory that does not exist on this machine is assumed to have every file.
    pub(super) is_on_other_host: bool,
}

/// Makes a relative `secrets_dir` among the `settings` of a configuration file relative to that file.
pub(super) fn resolve_relative_to(file: &Path, settings: &mut [Setting]) {
    let Some(setting) = settings.iter_mut().find(|setting| setting.key == KEY) else { return };
    let directory = setting.text().trim();
    if let Some(parent) = file.parent()
        && !directory.is_empty()
    {
        setting.value = parent.join(directory).display().to_string().into();
    }
}

/// Returns the settings that the directory adds to the `effective` ones.
pub(super) fn defaults(effective: &[Setting], node: Node) -> Result<Vec<Setting>, ConfigError> {
    let Some(setting) = find(effective, KEY) else { return Ok(Vec::new()) };
    let path = setting.text().trim();
    if path.is_empty() {
        return Ok(Vec::new());
    }
    let supplied = Directory::open(Path::new(path), node).and_then(|directory| {
        Defaults { directory, effective, supplied: Vec::new() }.supply_all(node)
    });
    supplied.map_err(|message| ConfigError::Rejected {
        key: KEY.to_owned(),
        origin: setting.origin.clone(),
        message,
    })
}

/// Warns if TLS or token authentication is off by accident although `secrets_dir` is set.
pub(crate) fn warnings(effective: &[Setting]) -> Vec<String> {
    if find(effective, KEY).is_none_or(|setting| setting.text().trim().is_empty()) {
        return Vec::new();
    }
    let features = [
        ("tls.certificate_file", CERTIFICATE, "TLS"),
        ("auth.tokens_file", TOKENS, "token authentication"),
    ];
    let empty = |key: &str| find(effective, key).filter(|setting| setting.text().is_empty());
    // A configuration file that spells out every default turns both off.
    let are_all_off = features.iter().all(|(key, ..)| empty(key).is_some());
    let mut warnings = Vec::new();
    for (key, file, feature) in features {
        let Some(Setting { origin, .. }) = empty(key) else { continue };
        if origin == DEFAULT_ORIGIN {
            warnings.push(format!(
                "{feature} is off, because {KEY} supplies no {file}; add the file, or set \
                 {key} = \"\" if that is intended"
            ));
        } else if are_all_off {
            warnings.push(format!(
                "{feature} is off, because the empty {key} ({origin}) overrides {KEY}; remove the \
                 empty settings to use {file}"
            ));
        }
    }
    warnings
}

fn find<'a>(settings: &'a [Setting], key: &str) -> Option<&'a Setting> {
    settings.iter().find(|setting| setting.key == key)
}

struct Directory<'a> {
    path: &'a Path,
    files: Vec<&'static str>,
    /// The directory exists only on another machine.
    is_assumed: bool,
}

impl<'a> Directory<'a> {
    fn open(path: &'a Path, node: Node) -> Result<Self, String> {
        let shown = path.display();
        let unreadable = |error: io::Error| format!("cannot read the directory `{shown}`: {error}");
        let mut known = vec![CERTIFICATE, PRIVATE_KEY, SERVICES_TOKEN];
        known.extend(FILES.map(|(_, file)| file));
        match path.metadata() {
            Ok(_) => (),
            Err(error) if error.kind() == ErrorKind::NotFound && node.is_on_other_host => {
                return Ok(Self { path, files: known, is_assumed: true });
            }
            Err(error) => return Err(unreadable(error)),
        }
        let mut files = Vec::new();
        for file in known {
            match path.join(file).symlink_metadata() {
                Ok(_) => files.push(file),
                Err(error) if error.kind() == ErrorKind::NotFound => (),
                Err(error) => return Err(unreadable(error)),
            }
        }
        if files.is_empty() {
            return Err(format!(
                "`{shown}` has none of the expected files, such as {CERTIFICATE} or {TOKENS}; use \
                 the directory `secrets` that `quartet init` writes for this host"
            ));
        }
        Ok(Self { path, files, is_assumed: false })
    }

    fn has(&self, file: &'static str) -> bool {
        self.files.contains(&file)
    }
}

/// The settings that a directory has supplied so far.
struct Defaults<'a> {
    directory: Directory<'a>,
    effective: &'a [Setting],
    supplied: Vec<Setting>,
}

impl Defaults<'_> {
    fn supply_all(mut self, node: Node) -> Result<Vec<Setting>, String> {
        for (key, file) in FILES {
            self.supply(key, file);
        }
        // The coordinator loads this file during validation, even for another host.
        if !self.directory.is_assumed {
            self.supply("check_ca_file", CA);
        }
        if !self.has_value("coordinator.user") {
            self.supply("coordinator.token_file", SERVICES_TOKEN);
        }
        self.supply_certificate("tls")?;
        if node.has_peers {
            self.supply_peer_tls()?;
        }
        if self.directory.has(CA) && self.has_https_coordinator() {
            self.supply_certificate("coordinator")?;
        }
        if find(&self.supplied, "auth.tokens_file").is_some() && self.has_value("limits.rates_file")
        {
            return Err(format!(
                "its {TOKENS} cannot be combined with limits.rates_file; move the rate limits into \
                 {TOKENS}"
            ));
        }
        Ok(self.supplied)
    }

    fn supply(&mut self, key: &str, file: &'static str) {
        if self.is_unset(key) && self.directory.has(file) {
            let value = self.directory.path.join(file).display().to_string().into();
            self.supplied.push(Setting { key: key.to_owned(), value, origin: KEY.to_owned() });
        }
    }

    fn supply_certificate(&mut self, table: &str) -> Result<(), String> {
        let certificate = format!("{table}.certificate_file");
        let private_key = format!("{table}.key_file");
        if !self.is_unset(&certificate) || !self.is_unset(&private_key) {
            return Ok(());
        }
        for (present, missing) in [(CERTIFICATE, PRIVATE_KEY), (PRIVATE_KEY, CERTIFICATE)] {
            if self.directory.has(present) && !self.directory.has(missing) {
                let path = self.directory.path.display();
                return Err(format!("`{path}` has {present} but no {missing}; add that file"));
            }
        }
        self.supply(&certificate, CERTIFICATE);
        self.supply(&private_key, PRIVATE_KEY);
        Ok(())
    }

    fn supply_peer_tls(&mut self) -> Result<(), String> {
        self.supply_certificate("peer_tls")?;
        if !self.has_value("peer_tls.certificate_file") {
            return Ok(());
        }
        if self.is_unset("peer_tls.ca_file") && !self.directory.has(CA) {
            return Err(format!(
                "`{}` has no {CA}, which peer TLS needs; add that file, or turn peer TLS off with \
                 peer_tls.certificate_file = \"\"",
                self.directory.path.display()
            ));
        }
        self.supply("peer_tls.ca_file", CA);
        Ok(())
    }

    /// Returns true if the service has the setting and no other source sets it.
    fn is_unset(&self, key: &str) -> bool {
        find(self.effective, key).is_some_and(|setting| setting.origin == DEFAULT_ORIGIN)
    }

    fn has_value(&self, key: &str) -> bool {
        let setting = find(&self.supplied, key).or_else(|| find(self.effective, key));
        setting.is_some_and(|setting| !setting.text().is_empty())
    }

    fn has_https_coordinator(&self) -> bool {
        let endpoints = find(self.effective, "coordinator.endpoints");
        let Some(urls) = endpoints.and_then(|setting| setting.value.as_array()) else {
            return false;
        };
        urls.iter().any(|url| url.as_str().is_some_and(|url| url.starts_with("https://")))
    }
}

#[cfg(test)]
mod tests;
