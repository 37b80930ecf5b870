//! Coordinator settings: `deploy/config/coordinator.toml`, then `QUARTET_*` variables, then flags.

use std::path::Path;

use chassis::auth::{Need, Rule, rule};
use chassis::config::{AuthSettings, BaseSettings, Listener, MemberList, peer_url_warnings};
use chassis::scrub::ScrubSettings;
use chassis::{ServiceSettings, StartError, browser};
use client::TlsConfig;
use raft_node::{DataDir, InitialState, Owner, Startup};
use serde::{Deserialize, Serialize};
use storage::internal::exists;
use tokio::sync::Semaphore;

use crate::consul::{self, ConsulSettings};
use crate::limits::{DEFAULT_MAX_REQUEST_BYTES, DEFAULT_QUOTA_BYTES, MAX_TOKEN_TTL_SECONDS};
use crate::state_machine::GROUP;

const INITIAL_PEERS: &str = "cluster.initial_peers";

/// Identifies a data directory as the coordinator's. The first brokers, whose directories have no
/// manifest, announce command version 4.
pub(crate) const OWNER: Owner = Owner {
    service: Settings::SERVICE,
    group: GROUP,
    has_data_groups: false,
    oldest_commands: 1,
    skipped_commands: &[4],
};

/// The coordinator's settings. Every field has a default, so an empty file gives a working single
/// node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    #[serde(flatten)]
    pub base: BaseSettings,
    /// Maximum size of a write in bytes: a value, a transaction or a `/v3` message.
    pub max_request_bytes: usize,
    /// Maximum comparisons, and operations per branch, in a transaction, including nested ones.
    pub max_txn_ops: usize,
    /// Maximum clients that wait on this node for a lock or an election. Further ones are rejected
    /// as overloaded.
    pub max_waiters: usize,
    /// Memory limit for keys, values and history. Above it, writes are rejected with 429 until keys
    /// are deleted and the history is compacted.
    pub quota_bytes: u64,
    /// Revisions that automatic compaction retains; 0 retains all. Fewer are retained when the
    /// quota is nearly exhausted.
    pub history_revisions: u64,
    /// Seconds of history that automatic compaction retains. With 0, only `history_revisions`
    /// applies.
    pub history_seconds: u64,
    /// Authentication. Users and roles are in the store and are enabled with
    /// `POST /v3/auth/enable`.
    pub auth: Auth,
    /// Background verification of the data directory.
    pub scrub: ScrubSettings,
    /// The equivalents of etcd's `--host-whitelist` and `--cors`.
    pub access: Access,
    /// Health checks that run concurrently. A check counts only for its first 100 ms.
    pub max_concurrent_checks: usize,
    /// Raft cluster membership and log retention.
    pub cluster: Cluster,
    /// Added to the revision by a forced recovery, so that no revision is issued twice.
    pub force_bump_revision: u64,
    /// Interval of the progress notifications for idle etcd watches that request them.
    pub watch_progress_interval_ms: u64,
    /// Send etcd and DNS clients to the other members while this one is partitioned from them.
    pub divert_clients: bool,
    /// PEM file with the CA certificates that health checks trust in addition to the system's.
    pub check_ca_file: String,
    /// The Consul-compatible API and DNS.
    pub consul: ConsulSettings,
}

/// The `[auth]` settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Auth {
    /// File of API tokens and their roles, as written by `quartet token`, and reloaded when it
    /// changes. They are accepted in addition to the login tokens of the store's users. Empty: no
    /// file.
    pub tokens_file: String,
    /// Time after which a login token expires.
    pub token_ttl_seconds: u64,
    /// If true, the TTL counts from the last use of a token. Otherwise it counts from the login.
    pub token_sliding_expiry: bool,
    /// A request without a token acts as the user that its client certificate's common name names.
    pub certificate_users: bool,
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            tokens_file: String::new(),
            token_ttl_seconds: 300,
            token_sliding_expiry: true,
            certificate_users: true,
        }
    }
}

impl Settings {
    /// Loads the TLS settings of health checks.
    pub(crate) fn check_trust(&self) -> Result<TlsConfig, String> {
        match self.check_ca_file.as_str() {
            "" => Ok(TlsConfig::default()),
            path => TlsConfig::with_file(Path::new(path))
                .map_err(|error| format!("check_ca_file: {}", chassis::problem::chain(&error))),
        }
    }
}

/// The equivalents of etcd's `--host-whitelist` and `--cors`. They add to the `[browser]` settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Access {
    /// Host names, without a port, that clients of any kind must use, except for probes, `/metrics`
    /// and `/docs`. With `*`, only browsers are restricted, by `browser.hosts`.
    pub hosts: Vec<String>,
    /// Origins, such as `https://console.example.com`, that may use the etcd-compatible API: `/v3`,
    /// `/health` and `/version`. `*` allows any origin.
    pub origins: Vec<String>,
}

/// The wildcard for any host or origin.
pub(crate) const ANY: &str = "*";

impl Default for Access {
    fn default() -> Self {
        Self { hosts: vec![ANY.to_owned()], origins: Vec::new() }
    }
}

impl Access {
    /// Returns true if the CORS headers of the etcd-compatible API depend on the request's origin.
    /// With an empty list they are the same as etcd's, because the chassis rejects every other
    /// origin.
    pub(crate) fn lists_origins(&self) -> bool {
        !self.origins.is_empty() && self.origins.iter().all(|origin| origin != ANY)
    }

    fn validate(&self) -> Result<(), String> {
        let is_host =
            |host: &str| host == ANY || !host.is_empty() && !host.contains(['/', ' ', '*']);
        let is_origin = |origin: &str| {
            let rest = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
            origin == ANY || rest.is_some_and(|rest| !rest.contains(ANY) && is_host(rest))
        };
        if self.hosts.is_empty() {
            return Err(
                "access.hosts must not be empty; list the accepted host names, or \"*\" for any"
                    .into(),
            );
        }
        if let Some(invalid) = self.hosts.iter().find(|host| !is_host(host)) {
            return Err(format!(
                "access.hosts: {invalid:?} must be a host name such as etcd-1, or \"*\""
            ));
        }
        match self.origins.iter().find(|origin| !is_origin(origin)) {
            Some(invalid) => Err(format!(
                "access.origins: {invalid:?} must be an origin such as https://a.example, without a \
                 path, or \"*\""
            )),
            None => Ok(()),
        }
    }
}

/// The `[cluster]` settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Cluster {
    /// The membership settings that all Raft-based services share.
    #[serde(flatten)]
    pub members: raft_node::Cluster,
    /// Log entries between two snapshots. Older entries are compacted, and a follower that needs
    /// them receives the snapshot. A snapshot is also taken after every 16 MiB of log.
    pub snapshot_entries: u64,
    /// Maximum number of permanent learners.
    pub max_learners: usize,
}

impl Default for Cluster {
    fn default() -> Self {
        Self { members: raft_node::Cluster::default(), snapshot_entries: 100_000, max_learners: 1 }
    }
}

impl Cluster {
    fn validate(&self, node: &str) -> Result<(), String> {
        if self.snapshot_entries == 0 {
            return Err("cluster.snapshot_entries must be at least 1".into());
        }
        self.members.validate(node)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            base: BaseSettings::new(Self::SERVICE, 2379, 2380),
            max_request_bytes: DEFAULT_MAX_REQUEST_BYTES,
            max_txn_ops: 128,
            max_waiters: 2048,
            quota_bytes: DEFAULT_QUOTA_BYTES,
            history_revisions: 100_000,
            history_seconds: 0,
            auth: Auth::default(),
            scrub: ScrubSettings::default(),
            access: Access::default(),
            max_concurrent_checks: 32,
            cluster: Cluster::default(),
            force_bump_revision: 1_000_000_000,
            watch_progress_interval_ms: 600_000,
            divert_clients: true,
            check_ca_file: String::new(),
            consul: ConsulSettings::default(),
        }
    }
}

impl ServiceSettings for Settings {
    const SERVICE: &'static str = "coordinator";
    const FORCE_NEW_CLUSTER: bool = true;
    /// Kubernetes names each etcd member after its host, which can have any DNS name.
    const MAX_NODE_BYTES: usize = 253;
    /// The handlers authorize each key themselves, and accept the store's users as well as API
    /// tokens.
    const RULES: &'static [Rule] = &[rule("*", Need::Own, Need::Own)];
    const HELP: &'static str =
        "The coordinator also accepts etcd's flags and ETCD_* environment variables.";
    /// Scripts wait for this etcd log message.
    const READY: &'static str = "ready to serve client requests";

    fn subcommands() -> Vec<clap::Command> {
        [
            vec![crate::command_line::restore::command(), crate::command_line::migrate::command()],
            chassis::offline::commands(),
        ]
        .concat()
    }

    fn ineffective_settings(&self) -> Vec<chassis::config::IneffectiveSetting> {
        self.base.ineffective_without_coordinator(&["coordinator", "zone"])
    }

    fn base(&self) -> &BaseSettings {
        &self.base
    }

    fn auth(&self) -> AuthSettings {
        let mut auth = AuthSettings::default();
        auth.tokens_file.clone_from(&self.auth.tokens_file);
        auth
    }

    fn listeners(&self) -> Vec<Listener> {
        vec![Listener::new(consul::LISTENER, self.consul.listen.clone())]
    }

    fn browser_rules(&self) -> browser::Rules {
        let Access { hosts, origins } = self.access.clone();
        let mut rules = browser::Rules::default();
        rules.hosts = hosts.into_iter().filter(|host| host != ANY).collect();
        // An origin that may use `/v3` already controls the whole store.
        rules.scopes = vec![browser::Scope { path: "", origins, setting: "access.origins" }];
        rules.pages = &["/health"];
        rules.unsafe_reads = &["/v1/snapshot"];
        rules
    }

    fn member_list(&self) -> MemberList {
        let members = &self.cluster.members;
        let own = members.own_peer_url(&self.base.node);
        MemberList::initial(INITIAL_PEERS, &members.initial_peer_urls(), own)
    }

    fn warnings(&self) -> Vec<String> {
        peer_url_warnings(INITIAL_PEERS, &self.cluster.members.initial_peer_urls())
    }

    fn check_files(&self) -> Result<(), StartError> {
        let BaseSettings { data_dir, node, .. } = &self.base;
        check_not_etcd(data_dir)?;
        let cluster = &self.cluster.members;
        // The peer and client URLs play no part in the check.
        Startup::new(data_dir, GROUP, cluster, node, "", "").map_err(StartError::from_error)?;
        DataDir::check(data_dir, OWNER, cluster, node).map(drop).map_err(StartError::from_error)
    }

    fn validate(&self) -> Result<(), String> {
        self.scrub.validate()?;
        // The log accepts commands up to 16 MiB, and encoding adds some overhead.
        if !(1024..=8 << 20).contains(&self.max_request_bytes) {
            return Err("max_request_bytes must be between 1024 and 8388608".into());
        }
        // Validation is quadratic: it compares every put with every deleted range.
        if !(1..=16_384).contains(&self.max_txn_ops) {
            return Err("max_txn_ops must be between 1 and 16384".into());
        }
        if self.quota_bytes < 1 << 20 {
            return Err("quota_bytes must be at least 1048576".into());
        }
        if !(1..=MAX_TOKEN_TTL_SECONDS).contains(&self.auth.token_ttl_seconds) {
            return Err("auth.token_ttl_seconds must be between 1 and 31536000".into());
        }
        self.access.validate()?;
        self.cluster.validate(&self.base.node)?;
        let members = &self.cluster.members;
        if members.initial_state == InitialState::New {
            self.base.check_initial_peer_urls(INITIAL_PEERS, &members.initial_peer_urls())?;
        }
        if !(1..=Semaphore::MAX_PERMITS).contains(&self.max_waiters) {
            return Err(format!("max_waiters must be between 1 and {}", Semaphore::MAX_PERMITS));
        }
        if self.max_concurrent_checks == 0 {
            return Err("max_concurrent_checks must be at least 1".into());
        }
        if !(100..=86_400_000).contains(&self.watch_progress_interval_ms) {
            return Err("watch_progress_interval_ms must be between 100 and 86400000".into());
        }
        // Clients read revisions as JSON numbers, which are exact up to 2^53.
        if self.force_bump_revision > 1_000_000_000_000 {
            return Err("force_bump_revision must be at most 1000000000000".into());
        }
        self.check_trust()?;
        self.consul.validate(self.base.insecure || !self.auth.tokens_file.is_empty())?;
        let dns_addresses = self.consul.dns_addresses()?;
        self.base.check_own_addresses(&self.listeners(), "consul.dns_listen", &dns_addresses)
    }
}

/// Checks that this machine has the addresses of the DNS listener.
pub(crate) fn check_dns_addresses(settings: &Settings) -> Result<(), StartError> {
    for address in settings.consul.dns_addresses().map_err(StartError::new)? {
        // The running node may hold the port.
        if let Err(error) = std::net::UdpSocket::bind(address)
            && error.kind() != std::io::ErrorKind::AddrInUse
        {
            let message = format!("consul.dns_listen: cannot listen on {address}");
            return Err(StartError::with_source(message, error));
        }
    }
    Ok(())
}

/// Rejects etcd's data directory. Starting in it would look to clients like the loss of all keys.
fn check_not_etcd(data_dir: &Path) -> Result<(), StartError> {
    if !exists(&data_dir.join("member/snap/db")) || exists(&data_dir.join("wal")) {
        return Ok(());
    }
    Err(StartError::new(format!(
        "data_dir: `{}` contains etcd's data, which the coordinator cannot read; use an empty \
         directory, or copy the data with `quartet-coordinator migrate`",
        data_dir.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployed_file_matches_defaults() {
        let file = include_str!("../../../deploy/config/coordinator.toml");
        chassis::testing::assert_default_settings::<Settings>(file);
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(Settings::default().validate(), Ok(()));
    }

    #[test]
    fn dns_port_must_differ_from_other_listeners() {
        let validate = |dns_listen: &[&str]| {
            let mut settings = Settings::default();
            settings.consul.listen = vec!["127.0.0.1:8500".to_owned()];
            settings.consul.dns_services = vec!["*".to_owned()];
            settings.consul.dns_listen = dns_listen.iter().map(ToString::to_string).collect();
            settings.validate()
        };
        for (dns_listen, other_key) in [
            (&["127.0.0.1:2379"][..], "listen"),
            (&["0.0.0.0:2380"], "peer_listen"),
            (&["127.0.0.1:8500"], "consul.listen"),
            (&["127.0.0.1:8600", "0.0.0.0:8600"], "consul.dns_listen"),
        ] {
            let error = validate(dns_listen).unwrap_err();
            assert!(error.starts_with(other_key) && error.contains("overlap"), "{error}");
        }
        assert_eq!(validate(&["127.0.0.2:8500", "0.0.0.0:8600", "[::]:8600"]), Ok(()));
        assert_eq!(validate(&["127.0.0.1:0", "127.0.0.1:0"]), Ok(()));
    }

    #[test]
    fn cluster_validation_checks_peers_and_election_timeout() {
        let check =
            |toml: &str| chassis::config::parse::<crate::Config>(toml).map_err(|e| e.to_string());
        let peers = "node = \"a\"\n[cluster.initial_peers]\n";
        assert!(check(&format!("{peers}a = \"http://127.0.0.1:1\"")).is_ok());
        assert!(check(&format!("{peers}b = \"http://127.0.0.1:1\"")).unwrap_err().contains("name"));
        assert!(check(&format!("{peers}a = \"127.0.0.1:1\"")).unwrap_err().contains("URL"));
        let election = check("[cluster]\nelection_ms = 400").unwrap_err();
        assert!(election.contains("cluster.election_ms"), "{election}");
    }

    #[test]
    fn access_validation_rejects_malformed_hosts_and_origins() {
        let check = |hosts: &[&str], origins: &[&str]| {
            let owned = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect();
            Access { hosts: owned(hosts), origins: owned(origins) }.validate()
        };
        assert_eq!(check(&["etcd-1", "::1"], &["https://a.example", "http://a:81"]), Ok(()));
        assert_eq!(check(&["*"], &[]), Ok(()), "an empty origin list is valid");
        for hosts in [&[][..], &[""], &["http://a"], &["*.example"]] {
            assert!(check(hosts, &["*"]).unwrap_err().contains("access.hosts"), "{hosts:?}");
        }
        for origin in ["", "a.example", "https://a/", "https://", "https://*", "null"] {
            assert!(check(&["*"], &[origin]).unwrap_err().contains("access.origins"), "{origin}");
        }
    }

    #[test]
    fn invalid_limit_is_named_in_error() {
        let config = Settings { max_request_bytes: 1, ..Settings::default() };
        assert!(config.validate().unwrap_err().contains("max_request_bytes"));
    }
}
