//! Translates etcd's flags and environment variables into native settings.
//!
//! Any etcd flag also selects etcd's defaults for the node name and the data directory, and allows
//! a non-loopback address without `--insecure`, as etcd does. A flag without an equivalent is
//! accepted with a warning. It is rejected only if ignoring it would do something that the operator
//! did not ask for. Native flags pass through unchanged and may be mixed with etcd's.

use std::collections::BTreeMap;
use std::path::Path;

use chassis::ProcessArgs;
use chassis::config::LimitSettings;
use erased::InsertEach as _;

use crate::limits::encoded_bytes;

use super::etcd_flag_names::{ALWAYS_ON, BOOTSTRAP, IGNORED, SUPPORTED, SWITCHES, TLS};
use super::etcd_tls::{CLIENT, PEER};
use super::etcd_values::{self as values, ValueError};
use super::{etcd_config_file, etcd_warnings};

/// A command line with only native flags.
#[derive(Debug)]
pub(super) struct Translated {
    pub(super) args: ProcessArgs,
    /// Warnings about ignored flags and values.
    pub(super) warnings: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FlagError {
    #[error("--{flag} requires a value")]
    NoValue { flag: String },
    #[error("--{flag}={value}: {source}")]
    Value { flag: String, value: String, source: ValueError },
    #[error("--{flag} is not supported; {remedy}")]
    Unsupported { flag: &'static str, remedy: &'static str },
    #[error("--{flag} requires --{required}")]
    Requires { flag: &'static str, required: &'static str },
    #[error("--{flag} has an https:// URL, but TLS requires --{certificate}")]
    NoCertificate { flag: &'static str, certificate: &'static str },
    #[error(
        "--{flag} uses http://, which would bypass the TLS of --{certificate}; use https:// or \
         remove the TLS flags"
    )]
    PlainUrl { flag: &'static str, certificate: &'static str },
    #[error("--config-file={path}: {reason}")]
    File { path: String, reason: String },
    #[error(
        "--initial-advertise-peer-urls={own} does not match the URL of {name} in \
         --initial-cluster, {listed}"
    )]
    Peers { own: String, name: String, listed: String },
}

/// Also a native flag with the same meaning, so it does not select etcd's defaults by itself.
const DATA_DIR: &str = "data-dir";
/// Also a native flag, so it must not select etcd's default name and data directory.
const FORCE_NEW_CLUSTER: &str = "force-new-cluster";
/// As in etcd, the file replaces all other flags and variables.
const CONFIG_FILE: &str = "config-file";
/// Also native flags of `healthcheck`, where they name the client certificate.
const CLIENT_CERTIFICATE: [&str; 2] = [CLIENT.certificate, CLIENT.key];
/// etcd raises a shorter interval of watch progress notifications to this.
const MIN_PROGRESS_INTERVAL_MS: u64 = 100;

/// Replaces the etcd flags and variables in a command line with native flags.
pub(super) fn translate(args: ProcessArgs) -> Result<Translated, FlagError> {
    let ProcessArgs { arguments, environment } = args;
    let mut flags = from_environment(&environment);
    let SplitArguments { mut native, etcd: mut given } = split_arguments(arguments)?;
    let is_healthcheck = native.get(1).is_some_and(|first| first == "healthcheck");
    // With further etcd flags, this is the server's command line and the certificate is its own.
    if is_healthcheck && given.keys().all(|flag| CLIENT_CERTIFICATE.contains(&flag.as_str())) {
        let files = std::mem::take(&mut given);
        native.extend(files.into_iter().map(|(flag, file)| format!("--{flag}={file}")));
    }
    flags.extend(given);
    let mut warnings = etcd_warnings::unknown_variables(&environment, is_etcd);
    if let Some(path) = flags.remove(CONFIG_FILE).filter(|path| !path.is_empty()) {
        let ignored =
            |flag| format!("--{flag} has no effect with --config-file; set it in the file");
        warnings.extend(flags.keys().map(ignored));
        flags = etcd_config_file::read(&path, is_etcd, &mut warnings)
            .map_err(|reason| FlagError::File { path, reason })?;
    }
    flags.retain(|flag, value| !(value.is_empty() && is_unset_if_empty(flag)));
    if let Some(value) = flags.remove(FORCE_NEW_CLUSTER) {
        // The settings reject any other value.
        let value = values::boolean(&value).map_or(value, |is_on| is_on.to_string());
        native.extend(["--set".to_owned(), format!("force_new_cluster={value}")]);
    }
    if flags.keys().any(|flag| flag != DATA_DIR) {
        warnings.extend(etcd_warnings::overridden_settings(&flags, &native, &environment));
        native.extend(settings(&flags, &mut warnings)?);
        warnings.extend(etcd_warnings::unused_values(&flags));
    } else if let Some(dir) = flags.get(DATA_DIR) {
        native.extend(["--data-dir".to_owned(), dir.clone()]);
    }
    Ok(Translated { args: ProcessArgs { arguments: native, environment }, warnings })
}

/// A command line, divided into etcd's flags and everything else.
struct SplitArguments {
    /// The program name and the other arguments, in their order.
    native: Vec<String>,
    /// The last value of each etcd flag.
    etcd: BTreeMap<String, String>,
}

fn split_arguments(arguments: Vec<String>) -> Result<SplitArguments, FlagError> {
    let mut arguments = arguments.into_iter().peekable();
    let mut native = Vec::new();
    let mut etcd = BTreeMap::new();
    if let Some(program) = arguments.next() {
        native.push(program);
    }
    while let Some(argument) = arguments.next() {
        let Some((flag, value)) = etcd_flag(&argument) else {
            native.push(argument);
            continue;
        };
        let value = match value {
            Some(value) => value,
            None if SWITCHES.contains(&flag.as_str()) => {
                let explicit = arguments.next_if(|next| next == "true" || next == "false");
                explicit.unwrap_or_else(|| "true".to_owned())
            }
            None => arguments.next().ok_or_else(|| FlagError::NoValue { flag: flag.clone() })?,
        };
        etcd.insert(flag, value);
    }
    Ok(SplitArguments { native, etcd })
}

/// Returns true for the flags that templates of unit files leave empty if a host does not use them.
fn is_unset_if_empty(flag: &str) -> bool {
    TLS.contains(&flag)
        || matches!(flag, "listen-metrics-urls" | "listen-client-http-urls" | "wal-dir")
}

/// Parses an etcd flag in the form `--name=value`, `--name` or Go's `-name`.
fn etcd_flag(argument: &str) -> Option<(String, Option<String>)> {
    let text = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))?;
    let (flag, value) = match text.split_once('=') {
        Some((flag, value)) => (flag, Some(value.to_owned())),
        None => (text, None),
    };
    is_etcd(flag).then(|| (flag.to_owned(), value))
}

fn is_etcd(flag: &str) -> bool {
    flag == CONFIG_FILE
        || is_bootstrap_flag(flag)
        || [SUPPORTED, TLS, SWITCHES, IGNORED].iter().any(|flags| flags.contains(&flag))
}

fn is_bootstrap_flag(flag: &str) -> bool {
    BOOTSTRAP.iter().any(|(name, _)| *name == flag)
}

/// Returns true if a data directory has been used or restored.
fn has_data(data_dir: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(data_dir) else { return false };
    entries.flatten().any(|entry| entry.file_name() != "lost+found")
}

/// Converts variables to flags: `ETCD_LISTEN_CLIENT_URLS` becomes `--listen-client-urls`.
fn from_environment(environment: &[(String, String)]) -> BTreeMap<String, String> {
    environment
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .filter_map(|(name, value)| Some((values::flag_of_variable(name)?, value.clone())))
        .filter(|(flag, _)| is_etcd(flag))
        .insert_each()
}

/// Returns the native arguments that are equivalent to `flags`.
fn settings(
    flags: &BTreeMap<String, String>,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, FlagError> {
    let mut settings = Settings { flags, arguments: Vec::new(), warnings };
    let name = flags.get("name").map_or("default", String::as_str);
    settings.flag("node", name.to_owned());
    let dir = flags.get("data-dir").cloned().unwrap_or_else(|| format!("{name}.etcd"));
    settings.check_bootstrap_flags(Path::new(&dir))?;
    settings.flag("data-dir", dir);
    settings.tls()?;
    settings.listeners()?;
    settings.cluster(name)?;
    settings.progress_interval()?;
    settings.limits()?;
    settings.auth_token()?;
    for (flag, value) in flags {
        let is_translated = SUPPORTED.contains(&flag.as_str())
            || TLS.contains(&flag.as_str())
            || is_bootstrap_flag(flag);
        let is_default = value == "false" && is_off_by_default(flag);
        if !is_translated && !is_default {
            let value = if flag.ends_with("password") { "..." } else { value };
            settings.warnings.push(format!("--{flag}={value} is accepted but has no effect"));
        }
    }
    Ok(settings.arguments)
}

fn is_off_by_default(flag: &str) -> bool {
    !ALWAYS_ON.contains(&flag) && !IGNORED.contains(&flag)
}

/// Collects the native arguments for a set of etcd flags.
pub(super) struct Settings<'a> {
    pub(super) flags: &'a BTreeMap<String, String>,
    pub(super) arguments: Vec<String>,
    pub(super) warnings: &'a mut Vec<String>,
}

impl Settings<'_> {
    pub(super) fn flag(&mut self, flag: &str, value: String) {
        self.arguments.extend([format!("--{flag}"), value]);
    }

    pub(super) fn set(&mut self, key: &str, value: &str) {
        self.arguments.extend(["--set".to_owned(), format!("{key}={value}")]);
    }

    pub(super) fn set_list(&mut self, key: &str, items: &[impl ToString]) {
        let items: Vec<_> = items.iter().map(ToString::to_string).collect();
        self.set(key, &serde_json::json!(items).to_string());
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.flags.contains_key(flag)
    }

    /// Returns true if a boolean flag is set to true.
    pub(super) fn is_on(&self, flag: &str) -> Result<bool, FlagError> {
        Ok(self.read(flag, values::boolean)? == Some(true))
    }

    /// Parses the value of a flag, if it is set.
    pub(super) fn read<T>(
        &self,
        flag: &str,
        read: impl FnOnce(&str) -> Result<T, ValueError>,
    ) -> Result<Option<T>, FlagError> {
        let Some(value) = self.flags.get(flag) else { return Ok(None) };
        read(value).map(Some).map_err(|source| FlagError::Value {
            flag: flag.to_owned(),
            value: value.clone(),
            source,
        })
    }

    /// Rejects discovery and the proxy mode where this node would instead create a cluster of its
    /// own and accept writes. A node with data ignores these flags, as etcd does.
    fn check_bootstrap_flags(&mut self, data_dir: &Path) -> Result<(), FlagError> {
        let has_members = self.flags.get("initial-cluster").is_some_and(|list| !list.is_empty());
        for &(flag, remedy) in BOOTSTRAP {
            let value = self.flags.get(flag).map_or("", String::as_str);
            let is_proxy = flag == "proxy";
            if value.is_empty() || is_proxy && value == "off" {
                continue;
            }
            let is_discovery_needless = has_members && !is_proxy;
            if !is_discovery_needless && !has_data(data_dir) {
                return Err(FlagError::Unsupported { flag, remedy });
            }
            // The value is omitted, because a discovery URL contains a secret.
            self.warnings.push(format!("--{flag} is accepted but has no effect"));
        }
        Ok(())
    }

    fn progress_interval(&mut self) -> Result<(), FlagError> {
        for flag in
            ["experimental-watch-progress-notify-interval", "watch-progress-notify-interval"]
        {
            // 0 selects the default.
            if let Some(ms) = self.read(flag, values::duration_ms)?.filter(|ms| *ms > 0) {
                let ms = ms.max(MIN_PROGRESS_INTERVAL_MS);
                self.set("watch_progress_interval_ms", &ms.to_string());
            }
        }
        Ok(())
    }

    fn cluster(&mut self, name: &str) -> Result<(), FlagError> {
        let own = self.read("initial-advertise-peer-urls", values::urls)?;
        let own = own.map(|urls| urls[0].clone());
        let mut peers = self.read("initial-cluster", values::peers)?.unwrap_or_default();
        let advertised = own.iter().map(|url| ("initial-advertise-peer-urls", url));
        for (flag, url) in advertised.chain(peers.values().map(|url| ("initial-cluster", url))) {
            self.check_scheme(flag, values::is_tls(url), &PEER)?;
        }
        match (peers.get(name), own) {
            (Some(listed), Some(own)) if *listed != own => {
                let name = name.to_owned();
                let listed = listed.clone();
                return Err(FlagError::Peers { own, name, listed });
            }
            (None, Some(own)) if peers.is_empty() => {
                peers.insert(name.to_owned(), own);
            }
            _ => {}
        }
        if !peers.is_empty() {
            let peers = serde_json::json!(peers).to_string();
            self.set("cluster.initial_peers", &peers);
        }
        for (flag, key) in [
            ("initial-cluster-state", "cluster.initial_state"),
            ("initial-cluster-token", "cluster.token"),
            ("heartbeat-interval", "cluster.heartbeat_ms"),
            ("election-timeout", "cluster.election_ms"),
            ("snapshot-count", "cluster.snapshot_entries"),
            ("experimental-max-learners", "cluster.max_learners"),
            ("max-learners", "cluster.max_learners"),
        ] {
            if let Some(value) = self.flags.get(flag) {
                self.set(key, value);
            }
        }
        Ok(())
    }

    fn limits(&mut self) -> Result<(), FlagError> {
        if let Some(quota) = self.read("quota-backend-bytes", values::quota)? {
            self.set("quota_bytes", &quota.to_string());
        }
        if let Some(max) = self.read("max-request-bytes", values::number)? {
            self.set("max_request_bytes", &max.to_string());
            // etcd has no separate body limit, so raise ours to fit.
            let body = usize::try_from(max).map_or(usize::MAX, encoded_bytes) as u64;
            if body > LimitSettings::default().max_body_bytes {
                self.set("limits.max_body_bytes", &body.to_string());
            }
        }
        if let Some(max) = self.read("max-txn-ops", values::number)? {
            self.set("max_txn_ops", &max.to_string());
        }
        if let Some(level) = self.flags.get("log-level") {
            self.set("log.level", values::log_level(level));
        }
        match self.flags.get("log-format").map(String::as_str) {
            Some("json") => self.set("log.format", "json"),
            Some("console") => self.set("log.format", "text"),
            Some(other) => {
                self.warnings
                    .push(format!("--log-format={other} has no effect; use json or console"));
            }
            None => {}
        }
        let mode = self.flags.get("auto-compaction-mode").map_or("periodic", String::as_str);
        if let Some(retention) = self.flags.get("auto-compaction-retention") {
            let policy = values::retention(mode, retention).map_err(|source| FlagError::Value {
                flag: "auto-compaction-retention".to_owned(),
                value: retention.clone(),
                source,
            })?;
            match policy {
                values::Retention::Off => self.set("history_revisions", "0"),
                values::Retention::Revisions(count) => {
                    self.set("history_revisions", &count.to_string());
                }
                values::Retention::Seconds(seconds) => {
                    self.set("history_revisions", "0");
                    self.set("history_seconds", &seconds.to_string());
                }
            }
        }
        for (flag, key) in [("cors", "access.origins"), ("host-whitelist", "access.hosts")] {
            if let Some(list) = self.flags.get(flag) {
                self.set_list(key, &values::allowed(list));
            }
        }
        // `access.hosts` cannot express an explicit `*`, because that is also its default.
        let hosts = self.flags.get("host-whitelist");
        if hosts.is_some_and(|list| list.split(',').any(|host| host.trim() == "*")) {
            self.set("browser.hosts", r#"["*"]"#);
        }
        Ok(())
    }
}
