//! The handle that handlers and keepers work with.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use chassis::clock::Clock;
use chassis::clock_file::Skew;
use consensus::NodeId;
use messaging::catalog::{self, Announced};
use messaging::frame::{self, Records};
use raft_node::{Group, Groups, MemberInfo};
use telemetry::trace::TraceContext;
use tokio::sync::{RwLock, Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::backup::Sessions;
use crate::cluster::Member;
use crate::config::{Cluster, Config, Limits};
use crate::directory::Directory;
use crate::error::NotFound;
use crate::metrics::Metrics;
use crate::route::Peers;
use crate::storage::entry_cache::Recent;
use crate::storage::state_machine::CatalogMachine;
use crate::time::Time;
use crate::topics::fanout::Hub;
use crate::webhooks::Pushing;

/// The broker of this process. Clones are the same one.
#[derive(Clone)]
pub(crate) struct Broker {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) groups: Groups,
    pub(crate) catalog: Group<CatalogMachine>,
    pub(crate) cluster: Cluster,
    pub(crate) data_dir: raft_node::DataDirGuard,
    /// What this broker says of itself.
    pub(crate) announced: Announced,
    pub(crate) directory: watch::Sender<Arc<Directory>>,
    /// This node's name.
    pub(crate) name: Arc<str>,
    /// The other brokers.
    pub(crate) peers: Peers,
    /// What is read live.
    pub(crate) hub: Hub,
    /// What was read of the logs of queues.
    pub(crate) recent: Recent,
    /// Changes of the catalog that may wait.
    pub(crate) admin_places: Semaphore,
    /// Orders topic and subscription changes while this broker leads the catalog.
    pub(crate) catalog_lock: RwLock<()>,
    /// Why the directory is behind the catalog, if it is: tried again until it is not.
    pub(crate) behind: watch::Sender<Option<String>>,
    /// Copies here that belong to nothing in the catalog.
    pub(crate) orphans: AtomicUsize,
    /// The replicas that running backups hold on this broker.
    pub(crate) backups: Sessions,
    pub(crate) limits: Limits,
    pub(crate) clock: Clock,
    /// What commands are stamped with.
    pub(crate) time: Time,
    pub(crate) tasks: TaskTracker,
    pub(crate) draining: CancellationToken,
    pub(crate) stop: CancellationToken,
    pub(crate) metrics: Metrics,
    /// What webhooks share.
    pub(crate) pushing: Pushing,
    pub(crate) correlation: Correlation,
}

/// How a delivery is tied to the trace of its publisher.
pub(crate) type Correlation = chassis::config::Correlation;

/// Changes of the catalog that may wait.
const MAX_ADMIN_WAITING: usize = 256;

impl Broker {
    pub(crate) fn new(
        context: &chassis::Context<Config>,
        member: &Member,
        pushing: Pushing,
    ) -> Self {
        let shared = Shared {
            groups: member.groups.clone(),
            catalog: member.catalog.clone(),
            announced: announced(context, member.entrance.own()),
            cluster: context.config.cluster.clone(),
            data_dir: member.data_dir.clone(),
            directory: watch::Sender::new(Arc::default()),
            name: context.node.as_str().into(),
            peers: Peers::new(context.config.cluster.members.id(), Arc::clone(&context.peer_trust)),
            hub: Hub::default(),
            recent: Recent::default(),
            admin_places: Semaphore::new(MAX_ADMIN_WAITING),
            catalog_lock: RwLock::new(()),
            behind: watch::Sender::new(None),
            orphans: AtomicUsize::new(0),
            backups: Sessions::default(),
            limits: context.config.broker.clone(),
            clock: context.clock.clone(),
            time: member.time.clone(),
            tasks: context.tasks.clone(),
            draining: context.draining.clone(),
            stop: context.stop.clone(),
            metrics: Metrics::new(&context.metrics),
            pushing,
            correlation: context.config.base.telemetry.messaging.correlation,
        };
        Self { shared: Arc::new(shared) }
    }

    /// What exists now.
    pub(crate) fn directory(&self) -> Arc<Directory> {
        self.shared.directory.borrow().clone()
    }

    /// What exists now, for lists: refused while there may be more than is known here.
    pub(crate) fn listed(&self) -> Result<Arc<Directory>, NotFound> {
        let directory = self.directory();
        directory.check_whole()?;
        Ok(directory)
    }

    /// Who this is among the brokers.
    pub(crate) fn node(&self) -> NodeId {
        self.shared.groups.node()
    }

    /// The name of a broker, or its id if the catalog does not list it yet.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        if node == self.node() {
            return self.shared.name.to_string();
        }
        self.shared.peers.name(node).map_or_else(|| node.to_string(), |name| name.to_string())
    }

    /// The limits of messages and consumers.
    pub(crate) fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    /// Cancelled when the drain begins.
    pub(crate) fn draining(&self) -> &CancellationToken {
        &self.shared.draining
    }

    /// Converts between cluster time and the wall-clock time of the API.
    pub(crate) fn skew(&self) -> Skew {
        self.shared.time.skew()
    }

    /// Formats a cluster time for a response.
    pub(crate) fn timestamp(&self, cluster_ms: u64) -> String {
        crate::handlers::rfc3339(self.skew().to_wall(cluster_ms))
    }

    /// Cluster time in milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.shared.time.now_ms()
    }

    /// A command without records, as a log entry of now.
    pub(crate) fn payload(&self, command: &impl frame::Command) -> Bytes {
        frame::encode(self.now_ms(), command, &Records::default())
    }
}

fn announced(context: &chassis::Context<Config>, info: &MemberInfo) -> Announced {
    Announced {
        name: info.name.clone(),
        client_url: info.client_urls.first().cloned().unwrap_or_default(),
        peer_url: info.peer_url.clone(),
        zone: context.config.base.zone.clone(),
        version: catalog::VERSION,
    }
}

/// The `traceparent` of the span that created a message, as stored in its attributes.
pub(crate) fn creation_traceparent(attributes: &[(String, String)]) -> Option<&str> {
    let find = |name: &str| attributes.iter().find(|(key, _)| key == name);
    let (_, text) = find(api::headers::TRACEPARENT)
        .or_else(|| find(crate::encoding::message::CE_TRACEPARENT))?;
    Some(text)
}

/// The context of the span that created a message.
pub(crate) fn creation_context(attributes: &[(String, String)]) -> Option<TraceContext> {
    creation_traceparent(attributes)?.parse().ok()
}
