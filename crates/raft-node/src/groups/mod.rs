//! The Raft groups of one process: opening the storage, and starting and removing groups.
//!
//! [`Groups`], [`Group`] and [`Members`] are cloneable handles. They reach the driver and the apply
//! task through bounded channels.

mod archive;
mod bootstrap;
mod copies;
mod group;
mod handover;
mod initial_membership;
mod initialize;
mod lag;
mod maintenance;
mod members;
mod peer_api;
mod progress;
mod redundancy;
mod remove;
mod repair;
mod replay;
mod start;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use consensus::{GroupId, Index, Multi, MultiConfig, NodeId};
use mutex::MutexGuard;
use resilience::copy_progress::CopyTracker;
use runtime::Spawn as _;
use storage::snapshot::SnapshotStore;
use storage::{Recovery, Wal};
use telemetry::metrics::Registry;
use tokio::sync::{mpsc, watch};
use tokio::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::apply::snapshotter::Snapshotter;
use crate::apply::{ApplyInput, ApplyTask};
use crate::config::Config;
use crate::config::cluster::Cluster;
use crate::config::versions::Versions;
use crate::driver::{Driver, DriverParts, Lags};
use crate::error::{Failure, OpenError};
use crate::identity::{self, Identity};
use crate::inbox::Input;
use crate::membership::MemberInfo;
use crate::metrics::Metrics;
use crate::panic_guard::PanicAlarm;
use crate::snapshots::log_pins::LogPins;
use crate::transport::history::Summary;
use crate::transport::{
    self, AppliedIndexes, PeerService, Source, Transport, TransportConfig, Watermark,
};

pub use bootstrap::BootstrapError;
pub use copies::GroupCopy;
pub use group::{Applied, Group, ReadBack};
pub use initial_membership::InitialMembership;
pub use maintenance::Removed;
pub use members::Members;
pub use redundancy::{ReplicaMonitor, ReplicaState, StopBlocker};

/// Capacity of the driver's inbox. Further proposals fail with `Overloaded`.
const INBOX_MAX: usize = 4096;
/// Capacity of the driver's queue of peer frames. A full queue applies backpressure to the peers.
const INCOMING_MAX: usize = 256;
/// Capacity of the apply task's inbox. While it is full, the driver admits no proposals or reads.
const APPLY_INBOX_MAX: usize = 4096;
/// A leader steps down if its disk trails the majority by this long and by 3 election timeouts.
const DISK_STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// [`Wal::open`] or [`Wal::open_for_repair`].
type OpenWal = fn(
    Arc<dyn storage::FileSystem>,
    &std::path::Path,
    storage::Config,
) -> Result<(Wal, Recovery), storage::OpenError>;

/// All Raft groups of this process. They share one WAL.
#[derive(Clone)]
pub struct Groups {
    shared: Arc<Shared>,
}

struct Shared {
    node: NodeId,
    /// The index of the entry that admitted this node, if it joined an existing cluster.
    joined: Option<Index>,
    wal: Wal,
    snapshots: Arc<SnapshotStore>,
    driver: mpsc::Sender<Input>,
    apply: mpsc::Sender<ApplyInput>,
    transport: Transport,
    recovery: Recovery,
    config: Config,
    started: Instant,
    versions: Arc<Versions>,
    /// See [`Groups::use_run_tables_after_upgrade`].
    wants_run_tables: AtomicBool,
    /// The data directory as peers see it; `None` unless a guard is attached.
    summary: ArcSwapOption<Summary>,
    /// The state of the log when it was opened.
    start: Watermark,
    /// The applied index of each group, for serving backfill requests.
    applied: AppliedIndexes,
    lags: watch::Receiver<Lags>,
    pins: LogPins,
    alarm: PanicAlarm,
    self_check: redundancy::SelfCheck,
}

impl Shared {
    fn applied_indexes(&self) -> MutexGuard<'_, BTreeMap<GroupId, watch::Receiver<Index>>> {
        self.applied.lock()
    }
}

/// Process-wide resources that the groups use.
#[derive(Clone)]
pub struct Host {
    /// Runs the driver, the apply task and the peer connections.
    pub tasks: TaskTracker,
    /// Stops the driver and the apply task.
    pub stop: CancellationToken,
    /// Closes the peer connections. Cancel it after transferring leadership and before `stop`.
    pub links: CancellationToken,
    /// The metrics registry.
    pub metrics: Registry,
}

/// The opened content of a node's data directory.
struct DataDir {
    wal: Wal,
    recovery: Recovery,
    node: NodeId,
    joined: Option<Index>,
    snapshots: Arc<SnapshotStore>,
}

impl DataDir {
    fn open(config: &Config, open_wal: OpenWal) -> Result<Self, OpenError> {
        let file_system = storage::internal::file_system();
        let dir = |name: &str| config.data_dir.join(name);
        let (wal, recovery) = open_wal(file_system.clone(), &dir("wal"), config.wal.clone())?;
        let Identity { node, joined } = identity::load_or_generate(&config.data_dir)?;
        let snapshots = Arc::new(SnapshotStore::open(file_system, &dir("snapshots"))?);
        Ok(Self { wal, recovery, node, joined, snapshots })
    }
}

impl Groups {
    /// Opens the WAL and the snapshots in `config.data_dir`, and spawns the driver and the apply
    /// task, which run until `host.stop`.
    ///
    /// # Errors
    ///
    /// Fails if another process has locked the directory, or if the WAL cannot be read.
    pub fn open(config: Config, host: Host) -> Result<Self, OpenError> {
        Self::open_with(config, host, Wal::open)
    }

    pub(crate) fn open_with(config: Config, host: Host, open: OpenWal) -> Result<Self, OpenError> {
        config.check()?;
        let DataDir { wal, recovery, node, joined, snapshots } = DataDir::open(&config, open)?;

        let (driver_sender, driver_inbox) = mpsc::channel(INBOX_MAX);
        let (apply_sender, apply_inbox) = mpsc::channel(APPLY_INBOX_MAX);
        let (incoming_sender, incoming) = mpsc::channel(INCOMING_MAX);
        let epoch = random_u64();
        let start = Watermark { epoch, lsn: wal.durable_lsn().get(), ..Watermark::default() };
        let raft_metrics = Metrics::new(&host.metrics);
        let resources = transport_host(&host, &snapshots);
        let transport =
            Transport::new(transport_config(&config, node, epoch), incoming_sender, &resources);
        let Host { tasks, stop, .. } = host;
        let started = Instant::now();
        let (lag_sender, lags) = watch::channel(Lags::new());
        let pins = LogPins::default();
        let versions = Arc::new(Versions::new(config.commands));
        let driver = Driver::new(DriverParts {
            versions: Arc::clone(&versions),
            pins: pins.clone(),
            multi: Multi::new(multi_config(&config, node, epoch), 0),
            wal: wal.clone(),
            inbox: driver_inbox,
            inputs: driver_sender.downgrade(),
            incoming,
            transport: transport.clone(),
            apply: apply_sender.clone(),
            tasks: tasks.clone(),
            stop: stop.clone(),
            adopt: config.adopt.clone(),
            max_command_bytes: config.max_command_bytes,
            max_batch_bytes: config.max_batch_bytes(),
            snapshot_interval: config.snapshot_interval,
            metrics: raft_metrics.clone(),
            lags: lag_sender,
            disk_stall_timeout: disk_stall_timeout(&config),
            election_timeout: Duration::from_millis(config.election_ms),
            started,
        });
        let alarm = PanicAlarm::new();
        let to_apply = apply_sender.downgrade();
        let to_driver = driver_sender.downgrade();
        let snapshotter = Snapshotter::new(snapshots.clone(), to_apply, to_driver, alarm.clone());
        let latency = raft_metrics.proposal_seconds;
        let apply =
            ApplyTask::new(&config, wal.clone(), pins.clone(), apply_inbox, snapshotter, latency);
        tasks.spawn_essential("raft_driver", alarm.arm("driver").watch(driver.run()));
        tasks.spawn_essential("raft_apply", alarm.arm("apply").watch(apply.run(stop)));
        let shared = Shared {
            node,
            joined,
            wal,
            snapshots,
            driver: driver_sender,
            apply: apply_sender,
            transport,
            recovery,
            versions,
            wants_run_tables: AtomicBool::new(false),
            summary: ArcSwapOption::empty(),
            start,
            config,
            started,
            applied: AppliedIndexes::default(),
            lags,
            pins,
            self_check: redundancy::SelfCheck::default(),
            alarm,
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Returns the node ID of this data directory.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.shared.node
    }

    /// Returns the WAL recovery report: torn tails and corrupt groups.
    #[must_use]
    pub fn recovery(&self) -> &Recovery {
        &self.shared.recovery
    }

    /// Returns the WAL, for statistics and metrics.
    #[must_use]
    pub fn wal(&self) -> &Wal {
        &self.shared.wal
    }

    /// Lets the WAL write [run tables](Wal::allow_run_tables) once membership maintenance finds that
    /// every member supports this release's commands. The node cannot be rolled back after that.
    pub fn use_run_tables_after_upgrade(&self) {
        self.shared.wants_run_tables.store(true, Ordering::Relaxed);
    }

    /// Returns the HTTP service to mount on the peer listener.
    #[must_use]
    pub fn peer_service(&self) -> PeerService {
        let wal = self.shared.wal.clone();
        let applied = self.shared.applied.clone();
        let mut service = self.shared.transport.service();
        service.entries = Some(Source { wal, applied });
        service.history = Some(peer_api::history_handler(self.shared.clone()));
        service.replicas = Some(peer_api::replicas_handler(self.shared.clone()));
        service.copies = Some(peer_api::copies_handler(self.copies().clone()));
        service.members = Some(peer_api::members_handler(self.shared.clone()));
        service
    }

    /// Returns a function that tests whether a predicate holds for the host name of any initial
    /// member or current peer.
    pub fn any_peer_at(
        &self,
        cluster: &Cluster,
    ) -> impl Fn(&dyn Fn(&str) -> bool) -> bool + Send + Sync + 'static {
        self.shared.transport.any_peer_at(cluster.initial_peers.values())
    }

    /// Returns each follower's replication lag in entries, summed over the groups that this node
    /// leads. The values are up to 2 s old.
    #[must_use]
    pub fn lags(&self) -> BTreeMap<NodeId, u64> {
        self.shared.lags.borrow().clone()
    }

    /// Returns the tracker of the snapshots and backfills that this node receives.
    #[must_use]
    pub fn copies(&self) -> &CopyTracker {
        self.transport().copies()
    }

    /// Replaces [`Config::copy_bytes_per_second`], also for the copies that are running.
    pub fn set_copy_limit(&self, bytes_per_second: u64) {
        self.transport().receive_throttle().set_rate(bytes_per_second);
        self.transport().send_throttle().set_rate(bytes_per_second);
    }

    /// Returns a handle to list and change the members of `group`.
    #[must_use]
    pub fn members(&self, group: GroupId) -> Members {
        Members { group, shared: self.shared.clone() }
    }

    /// Returns true if this node joined an existing cluster, and false for an initial member.
    #[must_use]
    pub fn was_added(&self) -> bool {
        self.shared.joined.is_some()
    }

    /// Returns true if this node has entries or a snapshot of `group`. It has neither after it left
    /// the group, or before a leader has contacted it.
    #[must_use]
    pub fn has(&self, group: GroupId) -> bool {
        self.wal().group(group).is_some_and(|state| state.last != Index::ZERO)
            || self.snapshots().groups().is_ok_and(|groups| groups.contains(&group))
    }

    /// Returns true if `node` is a former member that a forced recovery on this node has removed.
    #[must_use]
    pub fn is_fenced(&self, node: NodeId) -> bool {
        self.transport().is_fenced(node)
    }

    /// Returns true if this node has an open stream to `node`.
    #[must_use]
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.transport().is_connected(node)
    }

    /// Returns true if this node's links are much slower than those between its peers. It then gives up
    /// any leadership.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_behind_slow_link(&self) -> bool {
        self.transport().is_slow()
    }

    /// Returns the other nodes that this node connects to, with their peer URLs. It needs no quorum.
    #[must_use]
    pub fn peer_urls(&self) -> BTreeMap<NodeId, String> {
        self.transport().dialed_urls()
    }

    /// Publishes this node's name and addresses to peers. `backup_digest` identifies a restored
    /// backup from which the group has not started yet.
    pub async fn introduce(&self, info: MemberInfo, backup_digest: Option<String>) {
        let info = self.with_version(info);
        // This fails only during shutdown.
        let _ = self.shared.driver.send(Input::Introduce(info, backup_digest)).await;
    }

    pub(crate) fn with_version(&self, own: MemberInfo) -> MemberInfo {
        self.shared.versions.with_version(own)
    }

    /// Publishes the digest of the initial membership that this node proposes.
    pub(crate) async fn publish_bootstrap_digest(&self, digest: String) {
        // This fails only during shutdown.
        let _ = self.shared.driver.send(Input::BootstrapDigest(digest)).await;
    }

    pub(crate) fn data_dir(&self) -> &std::path::Path {
        &self.shared.config.data_dir
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity { node: self.shared.node, joined: self.shared.joined }
    }

    /// Returns the peer URLs of the other members that the data directory has recorded.
    pub(crate) fn recorded_peer_urls(&self) -> Vec<String> {
        let summary = self.shared.summary.load_full();
        let members = summary.iter().flat_map(|summary| &summary.members);
        let others = members.filter(|member| member.node != self.node() && !member.is_awaited);
        others.map(|member| member.peer_url.clone()).collect()
    }

    pub(crate) fn start_watermark(&self) -> Watermark {
        self.shared.start
    }

    pub(crate) fn set_summary(&self, summary: Summary) {
        self.shared.summary.store(Some(Arc::new(summary)));
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.shared.transport
    }

    pub(crate) fn snapshots(&self) -> &SnapshotStore {
        &self.shared.snapshots
    }

    /// Replaces the address book: the peer URL of every known node, optionally including this one.
    ///
    /// These URLs override those in memberships, and they are the only addresses of groups that
    /// were started with [`InitialMembership::Founders`]. The node connects to all of them, even
    /// before it shares a group with them.
    pub async fn set_peer_urls(&self, nodes: BTreeMap<NodeId, String>) {
        // This fails only during shutdown.
        let _ = self.shared.driver.send(Input::PeerUrls(nodes)).await;
    }

    /// Starts a leadership transfer in every group that this node leads, for a drain. The successor
    /// is a random reachable voter that has caught up; without one, the leader steps down.
    ///
    /// Does not wait: [`Group::leadership`] shows the result within an election timeout. Other
    /// nodes can still transfer leadership to this one, so a drain should call this repeatedly.
    pub async fn resign_all(&self) {
        // Without a driver, this node leads nothing.
        let _ = self.shared.driver.send(Input::ResignAll).await;
    }

    /// Resolves when the process must exit because the WAL failed or a task panicked. Never
    /// resolves during a graceful shutdown.
    pub fn failed(&self) -> impl Future<Output = Failure> + Send + 'static {
        let mut failure = self.shared.wal.failure();
        let mut panicked = self.shared.alarm.subscribe();
        async move {
            let log = async { failure.wait_for(Option::is_some).await.ok()?.clone() };
            let task = async { *panicked.wait_for(Option::is_some).await.ok()? };
            tokio::select! {
                Some(error) = log => Failure::Log(error),
                Some(name) = task => Failure::Task(name),
                else => std::future::pending().await,
            }
        }
    }
}

fn transport_host(host: &Host, snapshots: &Arc<SnapshotStore>) -> transport::Host {
    transport::Host {
        snapshots: Arc::clone(snapshots),
        metrics: host.metrics.clone(),
        tasks: host.tasks.clone(),
        stop: host.links.clone(),
    }
}

fn transport_config(config: &Config, node: NodeId, epoch: u64) -> TransportConfig {
    TransportConfig {
        copy_bytes_per_second: config.copy_bytes_per_second,
        max_throttled_quorum_wait: Duration::from_millis(config.election_ms / 2),
        receipt_interval: Duration::from_millis(config.election_ms / 5),
        trust: Arc::clone(&config.trust),
        ..TransportConfig::new(config.cluster_id, node, epoch)
    }
}

fn multi_config(config: &Config, node: NodeId, epoch: u64) -> MultiConfig {
    let Config { heartbeat_ms, election_ms, .. } = *config;
    MultiConfig { node, epoch, heartbeat_ms, election_ms }
}

/// Returns the time by which the leader's disk may trail the majority before it steps down.
fn disk_stall_timeout(config: &Config) -> Duration {
    DISK_STALL_TIMEOUT.max(Duration::from_millis(3 * config.election_ms))
}

/// Returns a random number, for process epochs and election jitter.
fn random_u64() -> u64 {
    let (_, low_bits) = uuid::Uuid::new_v4().as_u64_pair();
    low_bits
}
