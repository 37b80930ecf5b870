//! Translates etcd's flags and environment variables into native settings.
//!
//! Any etcd flag also selects etcd's defaults for the node name and the data directory, and allows
//! a non-loopback address without `--insecure`, as etcd does. A flag without an equivalent is
//! accepted with a warning, except for TLS flags, where ignoring them would be unsafe. Native flags
//! pass through unchanged and may be mixed with etcd's.

use std::collections::BTreeMap;

use chassis::ProcessArgs;
use chassis::config::Limits;

use crate::limits::encoded_bytes;

use super::etcd_values::{self as values, ValueError};
use super::etcd_warnings;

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
    #[error(
        "etcd's TLS flag --{flag} is not supported; remove it and configure TLS with the tls and \
         peer_tls settings"
    )]
    Tls { flag: String },
    #[error(
        "etcd's --config-file is not supported; pass its settings as flags, or write them as TOML \
         and use --config"
    )]
    File,
    #[error(
        "--initial-advertise-peer-urls={own} does not match the URL of {name} in \
         --initial-cluster, {listed}"
    )]
    Peers { own: String, name: String, listed: String },
}

/// Flags that have a native equivalent.
const SUPPORTED: &[&str] = &[
    "name",
    "data-dir",
    "listen-client-urls",
    "advertise-client-urls",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "heartbeat-interval",
    "election-timeout",
    "snapshot-count",
    "max-learners",
    "experimental-max-learners",
    "quota-backend-bytes",
    "max-request-bytes",
    "auto-compaction-mode",
    "auto-compaction-retention",
    "auth-token",
    "auth-token-ttl",
    "log-level",
    "log-format",
    "max-txn-ops",
    "cors",
    "host-whitelist",
];

/// Flags that enable TLS unless their value is `false`.
const TLS: &[&str] = &[
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-cert-auth",
    "auto-tls",
    "client-crl-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "peer-client-cert-auth",
    "peer-auto-tls",
    "peer-crl-file",
    "client-cert-file",
    "client-key-file",
    "ca-file",
    "peer-ca-file",
    "peer-client-cert-file",
    "peer-client-key-file",
];

/// Boolean flags of etcd 3.4 and 3.5, whose value is optional.
const SWITCHES: &[&str] = &[
    "client-cert-auth",
    "auto-tls",
    "peer-client-cert-auth",
    "peer-auto-tls",
    "debug",
    "enable-pprof",
    "enable-v2",
    "experimental-initial-corrupt-check",
    "experimental-compact-hash-check-enabled",
    "experimental-enable-distributed-tracing",
    "experimental-enable-lease-checkpoint",
    "experimental-enable-lease-checkpoint-persist",
    "experimental-memory-mlock",
    "experimental-peer-skip-client-san-verification",
    "experimental-stop-grpc-service-on-defrag",
    "experimental-txn-mode-write-with-shared-buffer",
    "force-new-cluster",
    "initial-election-tick-advance",
    "pre-vote",
    "socket-reuse-address",
    "socket-reuse-port",
    "strict-reconfig-check",
    "unsafe-no-fsync",
    "enable-log-rotation",
    "enable-grpc-gateway",
];

/// Switches for behavior that is always on here, so `=false` does not describe this server.
const ALWAYS_ON: &[&str] = &[
    "enable-grpc-gateway",
    "experimental-enable-lease-checkpoint",
    "experimental-enable-lease-checkpoint-persist",
    "experimental-txn-mode-write-with-shared-buffer",
    "initial-election-tick-advance",
    "pre-vote",
    "strict-reconfig-check",
];

/// The remaining flags of etcd 3.4 and 3.5, which are accepted and ignored.
const IGNORED: &[&str] = &[
    "backend-batch-interval",
    "backend-batch-limit",
    "backend-bbolt-freelist-type",
    "bcrypt-cost",
    "cipher-suites",
    "client-cert-allowed-hostname",
    "discovery",
    "discovery-fallback",
    "discovery-proxy",
    "discovery-srv",
    "discovery-srv-name",
    "experimental-backend-bbolt-freelist-type",
    "experimental-bootstrap-defrag-threshold-megabytes",
    "experimental-compact-hash-check-time",
    "experimental-compaction-batch-limit",
    "experimental-compaction-sleep-interval",
    "experimental-corrupt-check-time",
    "experimental-distributed-tracing-address",
    "experimental-distributed-tracing-instance-id",
    "experimental-distributed-tracing-sampling-rate",
    "experimental-distributed-tracing-service-name",
    "experimental-downgrade-check-time",
    "experimental-enable-v2v3",
    "experimental-snapshot-catchup-entries",
    "experimental-warning-apply-duration",
    "experimental-warning-unary-request-duration",
    "experimental-watch-progress-notify-interval",
    "grpc-keepalive-interval",
    "grpc-keepalive-min-time",
    "grpc-keepalive-timeout",
    "listen-client-http-urls",
    "listen-metrics-urls",
    "log-outputs",
    "log-package-levels",
    "log-rotation-config-json",
    "logger",
    "max-concurrent-streams",
    "max-snapshots",
    "max-wals",
    "metrics",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "proxy",
    "proxy-dial-timeout",
    "proxy-failure-wait",
    "proxy-read-timeout",
    "proxy-refresh-interval",
    "proxy-write-timeout",
    "raft-read-timeout",
    "raft-write-timeout",
    "tls-max-version",
    "tls-min-version",
    "v2-deprecation",
    "wal-dir",
    "warning-unary-request-duration",
];

/// Also a native flag with the same meaning, so it does not select etcd's defaults by itself.
const DATA_DIR: &str = "data-dir";
/// Also a native flag, so it must not select etcd's default name and data directory.
const FORCE_NEW_CLUSTER: &str = "force-new-cluster";

/// Replaces the etcd flags and variables in a command line with native flags.
pub(super) fn translate(args: ProcessArgs) -> Result<Translated, FlagError> {
    let ProcessArgs { arguments, environment } = args;
    let mut flags = from_environment(&environment);
    let (mut native, mut arguments) = (Vec::new(), arguments.into_iter().peekable());
    native.extend(arguments.next());
    while let Some(argument) = arguments.next() {
        let Some((flag, value)) = etcd_flag(&argument) else {
            native.push(argument);
            continue;
        };
        let value = match value {
            Some(value) => value,
            None if SWITCHES.contains(&&*flag) => {
                let explicit = arguments.next_if(|next| next == "true" || next == "false");
                explicit.unwrap_or_else(|| "true".to_owned())
            }
            None => arguments.next().ok_or_else(|| FlagError::NoValue { flag: flag.clone() })?,
        };
        flags.insert(flag, value);
    }
    let mut warnings = etcd_warnings::unknown_variables(&environment, is_etcd);
    if let Some(value) = flags.remove(FORCE_NEW_CLUSTER) {
        // Go's spellings of a boolean. The settings reject any other value.
        let value = match value.as_str() {
            "1" | "t" | "T" | "TRUE" | "True" => "true",
            "0" | "f" | "F" | "FALSE" | "False" => "false",
            other => other,
        };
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
    flag == "config-file"
        || [SUPPORTED, TLS, SWITCHES, IGNORED].iter().any(|flags| flags.contains(&flag))
}

/// Converts variables to flags: `ETCD_LISTEN_CLIENT_URLS` becomes `--listen-client-urls`.
fn from_environment(environment: &[(String, String)]) -> BTreeMap<String, String> {
    environment
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .filter_map(|(name, value)| Some((values::flag_of_variable(name)?, value.clone())))
        .filter(|(flag, _)| is_etcd(flag))
        .collect()
}

/// Returns the native arguments that are equivalent to `flags`.
fn settings(
    flags: &BTreeMap<String, String>,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, FlagError> {
    if flags.contains_key("config-file") {
        return Err(FlagError::File);
    }
    let mut settings = Settings { flags, arguments: Vec::new() };
    let name = flags.get("name").map_or("default", String::as_str);
    settings.flag("node", name.to_owned());
    let dir = flags.get("data-dir").cloned().unwrap_or_else(|| format!("{name}.etcd"));
    settings.flag("data-dir", dir);
    settings.listeners(warnings)?;
    settings.cluster(name)?;
    settings.limits(warnings)?;
    for (flag, value) in flags {
        if TLS.contains(&&**flag) && value != "false" {
            return Err(FlagError::Tls { flag: flag.clone() });
        }
        let is_expected =
            SUPPORTED.contains(&&**flag) || (value == "false" && is_off_by_default(flag));
        if !is_expected {
            warnings.push(format!("--{flag}={value} is accepted but has no effect"));
        }
    }
    Ok(settings.arguments)
}

fn is_off_by_default(flag: &str) -> bool {
    !ALWAYS_ON.contains(&flag) && !IGNORED.contains(&flag)
}

struct Settings<'a> {
    flags: &'a BTreeMap<String, String>,
    arguments: Vec<String>,
}

impl Settings<'_> {
    fn flag(&mut self, flag: &str, value: String) {
        self.arguments.extend([format!("--{flag}"), value]);
    }

    fn set(&mut self, key: &str, value: &str) {
        self.arguments.extend(["--set".to_owned(), format!("{key}={value}")]);
    }

    /// Parses the value of a flag, if it is set.
    fn read<T>(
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

    fn listeners(&mut self, warnings: &mut Vec<String>) -> Result<(), FlagError> {
        let mut is_exposed = false;
        for (flag, native) in
            [("listen-client-urls", "listen"), ("listen-peer-urls", "peer-listen")]
        {
            let Some(listen) = self.read(flag, values::listen)? else { continue };
            is_exposed |= !listen.first.ip().is_loopback();
            for other in listen.others {
                warnings
                    .push(format!("--{flag}: ignoring {other}; only the first address is used"));
            }
            self.flag(native, listen.first.to_string());
        }
        if is_exposed {
            self.arguments.push("--insecure".to_owned());
        }
        if let Some(urls) = self.read("advertise-client-urls", values::urls)? {
            self.set("advertise", values::authority(&urls[0]));
        }
        Ok(())
    }

    fn cluster(&mut self, name: &str) -> Result<(), FlagError> {
        let own = self.read("initial-advertise-peer-urls", values::urls)?;
        let own = own.map(|urls| urls[0].clone());
        let mut peers = self.read("initial-cluster", values::peers)?.unwrap_or_default();
        match (peers.get(name), own) {
            (Some(listed), Some(own)) if *listed != own => {
                let (name, listed) = (name.to_owned(), listed.clone());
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

    fn limits(&mut self, warnings: &mut Vec<String>) -> Result<(), FlagError> {
        if let Some(quota) = self.read("quota-backend-bytes", values::quota)? {
            self.set("quota_bytes", &quota.to_string());
        }
        if let Some(max) = self.read("max-request-bytes", values::number)? {
            self.set("max_request_bytes", &max.to_string());
            // etcd has no separate body limit, so raise ours to fit.
            let body = usize::try_from(max).map_or(usize::MAX, encoded_bytes) as u64;
            if body > Limits::default().max_body_bytes {
                self.set("limits.max_body_bytes", &body.to_string());
            }
        }
        if let Some(max) = self.read("max-txn-ops", values::number)? {
            self.set("max_txn_ops", &max.to_string());
        }
        if let Some(ttl) = self.read("auth-token-ttl", values::number)? {
            self.set("auth.token_ttl_seconds", &ttl.to_string());
        }
        if let Some(level) = self.flags.get("log-level") {
            self.set("log.level", values::log_level(level));
        }
        match self.flags.get("log-format").map(String::as_str) {
            Some("json") => self.set("log.format", "json"),
            Some("console") => self.set("log.format", "text"),
            Some(other) => {
                warnings.push(format!("--log-format={other} has no effect; use json or console"));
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
                self.set(key, &serde_json::json!(values::allowed(list)).to_string());
            }
        }
        // `access.hosts` cannot express an explicit `*`, because that is also its default.
        let hosts = self.flags.get("host-whitelist");
        if hosts.is_some_and(|list| list.split(',').any(|host| host.trim() == "*")) {
            self.set("browser.hosts", r#"["*"]"#);
        }
        if let Some(other) = self.flags.get("auth-token").filter(|value| *value != "simple") {
            warnings.push(format!(
                "--auth-token={other} has no effect; tokens are always of the type simple"
            ));
        }
        Ok(())
    }
}
