//! Replica settings: `deploy/config/replica.toml`, then `QUARTET_*` variables, then flags.

mod authz;
mod eviction_policy;
mod redis;
mod redis_address;
pub(crate) mod restore_options;

use std::collections::BTreeMap;
use std::time::Duration;

use chassis::auth::Rule;
use chassis::config::{AuthSettings, BaseSettings, CoordinatorSettings, Listener, MemberList};
use chassis::scrub::ScrubSettings;
use chassis::{ServiceSettings, StartError};
use replication::slots::GroupTag;
use serde::{Deserialize, Serialize};
use storage::data_dir::Manifest;

pub(crate) use self::eviction_policy::EvictionPolicy;
use self::redis::RedisSettings;
pub(crate) use self::redis_address::{RedisAddress, RedisAddresses};

/// Idle timeout of a replication stream. Heartbeats and reports are far more frequent.
pub(crate) const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest lease that a coordinator, or an etcd with default timing, grants.
const LEASE_TTL_MIN_SECONDS: u64 = 2;
/// The attribute of the manifest with the logged member list, which supersedes `replication.members`.
pub(crate) const MEMBER_LIST_ATTRIBUTE: &str = "member_list";

/// Settings of a replica node. Every field has a default, so an empty file runs a single node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    /// Settings common to all services.
    #[serde(flatten)]
    pub base: BaseSettings,
    /// Authentication and authorization.
    pub auth: AuthSettings,
    /// The replication group of this node.
    pub replication: Replication,
    /// Storage limits and retention.
    pub store: Store,
    /// The background check of the stored files.
    pub scrub: ScrubSettings,
    /// The listeners for Redis clients.
    pub redis: RedisSettings,
}

/// Membership, failover and timing of a replication group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Replication {
    /// Name of the group. Nodes of different groups never mix, whatever their addresses.
    pub group: String,
    /// Selection of the primary.
    pub failover: Failover,
    /// URLs of the coordinator or etcd that holds the primary lease, such as
    /// `http://127.0.0.1:2379`. Empty: `coordinator.endpoints`. The credentials are those of
    /// `[coordinator]`.
    pub coordinator: Vec<String>,
    /// Time for which the lease outlives a paused or partitioned primary. A primary whose process
    /// has exited is replaced immediately.
    pub lease_ttl_seconds: u64,
    /// Role of this node. With `failover = "manual"`, `primary` only makes the node campaign if it
    /// finds no primary at startup, as in a new group. With `lease` it has no effect.
    pub role: Role,
    /// Every node of the group, this one included, until the log has a member list. Empty: this
    /// node alone.
    pub members: Vec<Member>,
    /// Replicate from this member as a non-member follower, which counts toward no ack level and
    /// which the members need not list. `members` then lists the group without this node.
    pub follow: String,
    /// All groups of a sharded store, this one included, in the same order on every node. Each owns
    /// some of the 1,024 hash slots; the first starts with all of them. Empty: this group owns
    /// every key. See `docs/reference/replica/replication.md#sharding`.
    pub groups: Vec<Group>,
    /// Heartbeat interval on an idle replication stream. Heartbeats carry the clock that measures
    /// lag.
    pub heartbeat_ms: u64,
    /// A replica that is further behind than this is not ready.
    pub ready_max_lag_ms: u64,
    /// Timeout of a write or a waiting read if the client sets no deadline.
    pub wait_timeout_ms: u64,
    /// Bandwidth limit of a full resync from this node during concurrent writes, in MiB per second.
    /// Without writes, the transfer is not throttled.
    pub copy_mib_per_second: u64,
}

/// The way in which a group selects its primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Failover {
    /// Each node's `role` setting decides, and a majority of the members confirms the primary's log.
    #[default]
    Static,
    /// A majority of the members elects it on request: `POST /v1/replication/promote`.
    Manual,
    /// Like `Manual`, and the members also start an election when the primary's lease expires.
    Lease,
}

/// The role of a node in its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Accepts writes.
    #[default]
    Primary,
    /// Follows the primary and serves reads.
    Replica,
}

/// One node of the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// Its `node` setting.
    pub name: String,
    /// URL for clients: `http://host:6300`.
    pub url: String,
    /// URL for the other members: `http://host:6301`.
    pub peer_url: String,
}

/// A replication group of a sharded store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Group {
    /// Its `replication.group`.
    pub name: String,
    /// Its `replication.members`. Those of this node's own group may be left out.
    #[serde(default)]
    pub members: Vec<Member>,
}

/// Storage limits and retention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Store {
    /// Log retained for disconnected replicas and change feed readers, in bytes. A replica that
    /// needs older entries gets a snapshot.
    pub log_retention_bytes: u64,
    /// Maximum age of the retained log, in seconds.
    pub log_retention_seconds: u64,
    /// Total size, in bytes, to which connected replicas and readers of changes and snapshots may
    /// pin the log. A slower reader needs a snapshot.
    pub log_pinned_bytes: u64,
    /// Limit on the memory of writes that wait for a quorum or for the engine, in bytes. Beyond it,
    /// writes wait, or are rejected without a quorum.
    pub max_tail_bytes: usize,
    /// Size of the engine's block cache, in bytes. A larger cache speeds up reads of many keys;
    /// other memory use hardly grows with the number of keys.
    pub cache_bytes: u64,
    /// Free disk space, in bytes, below which puts are rejected. The engine needs it to apply
    /// accepted writes and deletes.
    pub min_free_bytes: u64,
    /// Time for which a retry with the same `Idempotency-Key` returns the first result.
    pub idempotency_window_seconds: u64,
    /// Size of the keys and values, in bytes, above which the primary evicts keys. 0 turns
    /// eviction off.
    pub evict_above_bytes: u64,
    /// The keys to evict, by the name of Redis's `maxmemory-policy`.
    pub eviction_policy: EvictionPolicy,
}

impl Store {
    pub(crate) fn eviction_limit(&self) -> Option<u64> {
        (self.evict_above_bytes > 0).then_some(self.evict_above_bytes)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            base: BaseSettings::new("replica", 6300, 6301),
            auth: AuthSettings::default(),
            replication: Replication::default(),
            store: Store::default(),
            scrub: ScrubSettings::default(),
            redis: RedisSettings::default(),
        }
    }
}

impl Default for Replication {
    fn default() -> Self {
        Self {
            group: "main".to_owned(),
            failover: Failover::Static,
            coordinator: Vec::new(),
            lease_ttl_seconds: LEASE_TTL_MIN_SECONDS,
            role: Role::Primary,
            members: Vec::new(),
            follow: String::new(),
            groups: Vec::new(),
            heartbeat_ms: 100,
            ready_max_lag_ms: 10_000,
            wait_timeout_ms: 5_000,
            copy_mib_per_second: 64,
        }
    }
}

impl Default for Store {
    fn default() -> Self {
        Self {
            log_retention_bytes: 256 * 1024 * 1024,
            log_retention_seconds: 7 * 24 * 3600,
            log_pinned_bytes: 4 * 1024 * 1024 * 1024,
            max_tail_bytes: 64 * 1024 * 1024,
            cache_bytes: 16 * 1024 * 1024,
            min_free_bytes: 32 * 1024 * 1024,
            idempotency_window_seconds: 3600,
            evict_above_bytes: 0,
            eviction_policy: EvictionPolicy::VolatileTtl,
        }
    }
}

impl Replication {
    pub(crate) fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    pub(crate) fn wait_timeout(&self) -> Duration {
        Duration::from_millis(self.wait_timeout_ms)
    }

    /// Returns the coordinator key that names this group's primary.
    pub(crate) fn lease_key(&self) -> String {
        format!("quartet/replication/{}/primary", self.group)
    }

    pub(crate) fn lease_ttl(&self) -> Duration {
        Duration::from_secs(self.lease_ttl_seconds)
    }

    /// Returns the time without a connected majority after which a primary is stalled.
    pub(crate) fn quorum_timeout(&self) -> Duration {
        match self.failover {
            Failover::Lease => 2 * self.lease_ttl(),
            Failover::Static | Failover::Manual => STREAM_IDLE_TIMEOUT,
        }
    }

    /// Returns the idle timeout after which a replica disconnects from its primary.
    pub(crate) fn idle_timeout(&self) -> Duration {
        match self.failover {
            // Once the lease has expired, the replicas may elect another primary.
            Failover::Lease => self.lease_ttl().min(STREAM_IDLE_TIMEOUT),
            Failover::Static | Failover::Manual => STREAM_IDLE_TIMEOUT,
        }
    }

    /// Returns whether requests wait out a missing primary, because another node may take over or
    /// own the slot. A static primary has no successor.
    pub(crate) fn awaits_primary(&self) -> bool {
        self.elects() || self.follows() || !self.groups.is_empty()
    }

    /// Returns whether this node is a member of a group that elects its primary.
    pub(crate) fn elects(&self) -> bool {
        self.failover != Failover::Static && !self.follows()
    }

    /// Returns whether this node is a non-member follower.
    pub(crate) fn follows(&self) -> bool {
        !self.follow.is_empty()
    }

    /// Returns whether this node can ever replicate from another one.
    pub(crate) fn may_follow(&self) -> bool {
        self.elects() || self.role == Role::Replica
    }

    /// The configured members other than `node`, in the order of the file.
    pub(crate) fn others(&self, node: &str) -> Vec<Member> {
        self.members.iter().filter(|member| member.name != node).cloned().collect()
    }
}

impl Settings {
    /// Returns the settings of the coordinator that holds the primary lease.
    pub(crate) fn lease_coordinator(&self) -> CoordinatorSettings {
        let mut coordinator = self.base.coordinator.clone();
        if !self.replication.coordinator.is_empty() {
            coordinator.endpoints.clone_from(&self.replication.coordinator);
        }
        coordinator
    }

    fn has_logged_members(&self) -> bool {
        let manifest = Manifest::load(&self.base.data_dir).ok().flatten();
        manifest.is_some_and(|manifest| manifest.attributes.contains_key(MEMBER_LIST_ATTRIBUTE))
    }

    fn validate_lease(&self) -> Result<(), String> {
        let Replication { lease_ttl_seconds, heartbeat_ms, .. } = &self.replication;
        let endpoints = self.lease_coordinator().endpoints;
        if endpoints.is_empty() {
            return Err("replication.failover = \"lease\" requires a coordinator; set coordinator.endpoints \
             or replication.coordinator to its URLs, such as [\"http://127.0.0.1:2379\"]"
                .to_owned());
        }
        if !(LEASE_TTL_MIN_SECONDS..=300).contains(lease_ttl_seconds) {
            return Err(format!(
                "replication.lease_ttl_seconds must be between {LEASE_TTL_MIN_SECONDS} and 300"
            ));
        }
        if lease_ttl_seconds * 1000 < 4 * heartbeat_ms {
            return Err("replication.heartbeat_ms must be at most a quarter of \
             replication.lease_ttl_seconds; otherwise replicas treat an idle primary as failed"
                .to_owned());
        }
        for url in &self.replication.coordinator {
            check_base_url(url)
                .map_err(|cause| format!("replication.coordinator: `{url}` {cause}"))?;
        }
        Ok(())
    }
}

/// Checks that both the HTTP client and the peer connector, which parse URLs differently, accept
/// `url`. The error continues a sentence about it.
pub(crate) fn check_base_url(url: &str) -> Result<(), String> {
    const REMEDY: &str = "use http://host:port or https://host:port";
    api::address::check_url(url).map_err(|cause| format!("is invalid ({cause}); {REMEDY}"))?;
    let client = |url| client::http::Client::new(client::http::Config::default(), [url]);
    if url.parse::<http::Uri>().is_ok() && url.parse().is_ok_and(|url| client(url).is_ok()) {
        Ok(())
    } else {
        Err(format!("is invalid; {REMEDY}"))
    }
}

impl ServiceSettings for Settings {
    const SERVICE: &'static str = "replica";
    const FORCE_NEW_CLUSTER: bool = true;
    const RULES: &'static [Rule] = authz::RULES;

    fn subcommands() -> Vec<clap::Command> {
        [
            vec![<restore_options::RestoreOptions as clap::CommandFactory>::command()],
            chassis::offline::commands(),
        ]
        .concat()
    }

    fn ineffective_settings(&self) -> Vec<chassis::config::IneffectiveSetting> {
        use chassis::config::IneffectiveSetting as Setting;

        let mut settings = self.base.ineffective_without_coordinator(&["zone"]);
        if self.replication.failover == Failover::Lease {
            if !self.replication.follows() {
                settings.push(Setting::new("replication.role", "with failover = \"lease\""));
            }
        } else {
            settings.extend(self.base.ineffective_without_coordinator(&["coordinator"]));
            let keys = ["replication.coordinator", "replication.lease_ttl_seconds"];
            settings.extend(keys.map(|key| Setting::new(key, "without failover = \"lease\"")));
        }
        settings
    }

    fn base(&self) -> &BaseSettings {
        &self.base
    }

    fn auth(&self) -> AuthSettings {
        self.auth.clone()
    }

    fn listeners(&self) -> Vec<Listener> {
        self.redis.all_listeners().iter().map(|listener| listener.declaration()).collect()
    }

    fn member_list(&self) -> MemberList {
        let members = &self.replication.members;
        let own = members.iter().find(|member| member.name == self.base.node);
        let mut list = MemberList::default();
        list.key = "replication.members";
        list.peer_urls = members.iter().map(|member| member.peer_url.clone()).collect();
        list.own_peer_url = own.map(|member| member.peer_url.clone());
        list.own_client_url = own.map(|member| member.url.clone());
        list.needs_quorum = self.replication.elects();
        list
    }

    fn warnings(&self) -> Vec<String> {
        let members = self.replication.members.iter();
        let urls: Vec<_> = members.map(|member| member.url.as_str()).collect();
        let mut warnings = chassis::config::peer_url_warnings("replication.members", &urls);
        let has_lease = self.replication.failover == Failover::Lease && !self.replication.follows();
        if has_lease && urls.len() < 3 && !self.has_logged_members() {
            warnings.push(
                "replication.failover = \"lease\" survives a failure only with at least three \
                 members; add members with `quartet replica member add`"
                    .to_owned(),
            );
        }
        warnings
    }

    fn browser_rules(&self) -> chassis::browser::Rules {
        let mut rules = chassis::browser::Rules::default();
        rules.unsafe_reads = &["/v1/snapshot", "/v1/replication/verify"];
        rules
    }

    /// Service discovery metadata, so that clients find the primary without querying every node.
    fn meta(&self) -> BTreeMap<String, String> {
        let mut meta = BTreeMap::new();
        meta.insert("group".to_owned(), self.replication.group.clone());
        if !self.replication.groups.is_empty() {
            let names: Vec<_> =
                self.replication.groups.iter().map(|group| group.name.as_str()).collect();
            meta.insert(client::etcd::ClusterIdentity::GROUPS_KEY.to_owned(), names.join(","));
        }
        // An elected role changes, but this metadata does not. Any member forwards writes.
        if !self.replication.elects() {
            let role = match self.replication.role {
                Role::Primary => "primary",
                Role::Replica => "replica",
            };
            meta.insert("role".to_owned(), role.to_owned());
        }
        if self.replication.failover == Failover::Lease {
            meta.insert("primary_key".to_owned(), self.replication.lease_key());
        }
        meta
    }

    fn check_files(&self) -> Result<(), StartError> {
        if self.replication.failover != Failover::Lease || self.replication.follows() {
            return Ok(());
        }
        self.lease_coordinator().check_files()
    }

    fn validate(&self) -> Result<(), String> {
        self.scrub.validate()?;
        self.validate_redis()?;
        let Replication { group, role, members, heartbeat_ms, .. } = &self.replication;
        if group.is_empty() || group.len() > 64 {
            return Err("replication.group must be 1 to 64 bytes long".to_owned());
        }
        if !(10..=10_000).contains(heartbeat_ms) {
            return Err("replication.heartbeat_ms must be between 10 and 10000".to_owned());
        }
        if !(1..=api::replica::MAX_COPY_MIB_PER_SECOND)
            .contains(&self.replication.copy_mib_per_second)
        {
            return Err("replication.copy_mib_per_second must be between 1 and 100000".to_owned());
        }
        if self.replication.wait_timeout_ms == 0 {
            return Err("replication.wait_timeout_ms must be at least 1".to_owned());
        }
        if self.store.max_tail_bytes < 8 * 1024 * 1024 {
            return Err(
                "store.max_tail_bytes must be at least 8388608 so that the largest batch fits"
                    .to_owned(),
            );
        }
        // An eviction would change keys of slots that are moving.
        if self.store.eviction_limit().is_some() && !self.replication.groups.is_empty() {
            return Err("store.evict_above_bytes cannot be used in a sharded store; remove it or \
                        replication.groups"
                .to_owned());
        }
        self.replication.validate_groups()?;
        let node = &self.base.node;
        if self.replication.follows() {
            return self.validate_follower();
        }
        if *role == Role::Replica
            && members.is_empty()
            && !self.base.force_new_cluster
            && !self.has_logged_members()
        {
            return Err(
                "replication.role = \"replica\" requires [[replication.members]] with at least \
                 this node and the primary, each with name, url and peer_url"
                    .to_owned(),
            );
        }
        if !members.is_empty() && !members.iter().any(|member| member.name == *node) {
            return Err(format!(
                "replication.members does not list this node; add a member with name = \
                 \"{node}\", or set `node` to the name of a listed member"
            ));
        }
        if self.replication.failover == Failover::Lease {
            self.validate_lease()?;
        }
        validate_members("replication.members", members)
    }
}

/// Every node polls every group periodically, which limits their number.
const GROUPS_MAX: usize = 64;

impl Replication {
    fn validate_groups(&self) -> Result<(), String> {
        let Self { group, groups, .. } = self;
        if !groups.is_empty() && !groups.iter().any(|listed| listed.name == *group) {
            return Err(format!(
                "replication.groups does not list this node's group; add an entry with name = \
                 \"{group}\", in the same order on every node"
            ));
        }
        if groups.len() > GROUPS_MAX {
            return Err(format!("replication.groups lists more than {GROUPS_MAX} groups"));
        }
        for (i, listed) in groups.iter().enumerate() {
            let name = &listed.name;
            if groups[..i].iter().any(|other| GroupTag::of(&other.name) == GroupTag::of(name)) {
                return Err(format!(
                    "replication.groups: `{name}` is listed twice, or its name has the same hash \
                     as another group's; choose another name"
                ));
            }
            if listed.members.is_empty() && name != group {
                return Err(format!(
                    "replication.groups: group `{name}` needs members; list them in its `members`"
                ));
            }
            validate_members(&format!("replication.groups: group `{name}`"), &listed.members)?;
        }
        Ok(())
    }
}

impl Settings {
    fn validate_follower(&self) -> Result<(), String> {
        let Replication { follow, role, members, .. } = &self.replication;
        let listed = |name: &str| members.iter().any(|member| member.name == name);
        if *role != Role::Replica {
            return Err("replication.follow requires replication.role = \"replica\"".to_owned());
        }
        if !listed(follow) {
            return Err(format!(
                "replication.follow names `{follow}`, which [[replication.members]] does not list"
            ));
        }
        if listed(&self.base.node) {
            return Err(format!(
                "a node with replication.follow cannot be a member, but `{}` is in \
                 [[replication.members]]; remove it from the list on every node, or unset \
                 replication.follow",
                self.base.node
            ));
        }
        validate_members("replication.members", members)
    }
}

/// Checks a member list. `setting` names it in errors.
fn validate_members(setting: &str, members: &[Member]) -> Result<(), String> {
    for (i, Member { name, url, peer_url }) in members.iter().enumerate() {
        if name.is_empty() || members[..i].iter().any(|other| other.name == *name) {
            return Err(format!(
                "{setting}: `{name}` is not a unique name; every member needs its own non-empty name"
            ));
        }
        for (field, url) in [("url", url), ("peer_url", peer_url)] {
            check_base_url(url).map_err(|cause| {
                format!("{setting}: {field} = \"{url}\" of member `{name}` {cause}")
            })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployed_file_matches_defaults() {
        let file = include_str!("../../../../deploy/config/replica.toml");
        chassis::testing::assert_default_settings::<Settings>(file);
    }

    fn with(members: &[&str]) -> Settings {
        let mut config = Settings::default();
        let member = |name: &&str| Member {
            name: (*name).to_owned(),
            url: "http://127.0.0.1:6300".to_owned(),
            peer_url: "http://127.0.0.1:6301".to_owned(),
        };
        config.replication.members = members.iter().map(member).collect();
        config
    }

    #[test]
    fn node_awaits_primary_unless_static_and_unsharded() {
        let awaits = |change: fn(&mut Replication)| {
            let mut replication = Replication::default();
            change(&mut replication);
            replication.awaits_primary()
        };
        assert!(!awaits(|_| ()));
        assert!(awaits(|replication| replication.failover = Failover::Manual));
        assert!(awaits(|replication| replication.follow = "replica-2".to_owned()));
        assert!(awaits(|replication| replication.groups =
            vec![Group { name: "a".to_owned(), members: Vec::new() }]));
    }

    #[test]
    fn default_config_is_valid() {
        assert_eq!(Settings::default().validate(), Ok(()));
        assert_eq!(with(&["replica-1", "replica-2"]).validate(), Ok(()));
    }

    #[test]
    fn invalid_member_list_error_names_remedy() {
        let assert_error = |config: Settings, text: &str| {
            let error = config.validate().unwrap_err();
            assert!(error.contains(text), "{error}");
        };
        assert_error(with(&["replica-2"]), "name = \"replica-1\"");
        assert_error(with(&["replica-1", "replica-1"]), "not a unique name");
        let mut config = with(&["replica-2"]);
        config.replication.follow = "replica-2".to_owned();
        assert_error(config.clone(), "role = \"replica\"");
        config.replication.role = Role::Replica;
        assert_eq!(config.validate(), Ok(()));
        config.replication.follow = "replica-3".to_owned();
        assert_error(config, "does not list");
        let mut config = with(&["replica-1", "replica-2"]);
        config.replication.follow = "replica-2".into();
        config.replication.role = Role::Replica;
        assert_error(config, "remove it");
        let mut config = with(&["replica-1"]);
        config.replication.members[0].url = "localhost:6300".to_owned();
        assert_error(config, "http://host:port");
        let mut config = Settings::default();
        config.replication.role = Role::Replica;
        assert_error(config, "[[replication.members]]");
    }

    #[test]
    fn member_url_that_startup_rejects_fails_validation() {
        for url in
            ["http://host:99999", "http://user@host:6301", "http://host:6301?x=1", "ftp://host"]
        {
            let mut config = with(&["replica-1", "replica-2"]);
            config.replication.members[1].peer_url = url.to_owned();
            let error = config.validate().unwrap_err();
            assert!(
                error.contains(&format!("peer_url = \"{url}\" of member `replica-2`")),
                "{error}"
            );
        }
    }

    #[test]
    fn lease_coordinator_is_validated_like_at_startup() {
        let mut config = with(&["replica-1", "replica-2", "replica-3"]);
        config.replication.failover = Failover::Lease;
        config.replication.coordinator = vec!["https://127.0.0.1:2379".to_owned()];
        assert_eq!(config.validate(), Ok(()));

        let dir = tempfile::tempdir().unwrap();
        config.base.coordinator.ca_file = dir.path().join("missing.pem").display().to_string();
        assert!(
            chassis::problem::chain(&config.check_files().unwrap_err()).contains("missing.pem")
        );
    }

    #[test]
    fn sharded_config_must_list_every_group_once() {
        let with = |names: &[&str]| {
            let member = with(&["replica-1"]).replication.members;
            let group = |name: &&str| Group {
                name: (*name).to_owned(),
                members: if *name == "main" { Vec::new() } else { member.clone() },
            };
            let mut config = Settings::default();
            config.replication.groups = names.iter().map(group).collect();
            config
        };
        assert_eq!(with(&["main", "b"]).validate(), Ok(()));
        let assert_error = |config: Settings, text: &str| {
            let error = config.validate().unwrap_err();
            assert!(error.contains(text), "{error}");
        };
        assert_error(with(&["a", "b"]), "name = \"main\"");
        assert_error(with(&["main", "b", "b"]), "twice");
        let mut config = with(&["main", "b"]);
        config.replication.groups[1].members.clear();
        assert_error(config, "needs members");
    }

    #[test]
    fn invalid_lease_config_error_names_remedy() {
        let lease = || {
            let mut config = with(&["replica-1", "replica-2", "replica-3"]);
            config.replication.failover = Failover::Lease;
            config.base.coordinator.endpoints = vec!["http://127.0.0.1:2379".to_owned()];
            config
        };
        assert_eq!(lease().validate(), Ok(()));
        let assert_error = |change: fn(&mut Settings), text: &str| {
            let mut config = lease();
            change(&mut config);
            let error = config.validate().unwrap_err();
            assert!(error.contains(text), "{error}");
        };
        assert_error(|config| config.base.coordinator.endpoints.clear(), "replication.coordinator");
        assert_error(
            |config| config.replication.coordinator = vec!["127.0.0.1:2379".into()],
            "http://host",
        );
        let mut pair = lease();
        pair.replication.members.truncate(2);
        assert_eq!(pair.validate(), Ok(()));
        assert!(pair.warnings().concat().contains("at least three members"));
        assert_error(|config| config.replication.lease_ttl_seconds = 1, "between 2");
        assert_error(|config| config.replication.heartbeat_ms = 600, "a quarter");
    }
}
