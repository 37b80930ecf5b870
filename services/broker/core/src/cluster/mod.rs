//! Cluster management: membership, reconciliation with the catalog, replica placement and recovery.
//!
//! ```text
//! catalog (on every broker) ─▶ reconcile: starts and removes local replicas, updates the directory
//! catalog leader ────────────▶ planner: marks brokers up or down, plans replicas and leaders
//! group leader ──────────────▶ mover: changes the Raft membership, transfers leadership
//! ```
//!
//! **Invariant:** a replica is removed only while the applied catalog lists it as leaving, or if an
//! outdated catalog restarted it here afterwards: see `Catalog::has_no_copy`.

pub(crate) mod broken_links;
mod catalog_startup;
pub(crate) mod catch_up;
pub(crate) mod copies;
pub(crate) mod copy_limit;
mod force;
mod handover;
mod inspection;
mod kafka_address;
mod leader_transfer;
mod lost;
mod member;
mod membership;
mod move_admission;
mod move_progress;
mod mover;
mod orphans;
mod placement;
mod planner;
mod quorum_loss;
mod readiness;
mod reconcile;
mod recover;
mod recover_replica;
pub(crate) mod redundancy;
mod restored_share;
mod shutdown;
mod stalls;
pub(crate) mod suspension;
mod voters;

use std::sync::Arc;

use chassis::Context;

use crate::config::Settings;
use crate::node::Node;
use crate::route::Router;
use move_progress::MoveProgress;

pub(crate) use force::recover_groups;
pub use inspection::{CatalogQuorum, QuorumMember};
pub use kafka_address::KafkaAddresses;
pub(crate) use leader_transfer::TransferLeadership;
pub use leader_transfer::TransferSummary;
pub(crate) use lost::check_no_lost_groups;
pub(crate) use member::{Member, check_data_dir};
pub(crate) use mover::ReplicaMover;
pub(crate) use orphans::count as count_orphans;
pub(crate) use planner::Planner;
pub(crate) use quorum_loss::PrepareQuorumLoss;
pub(crate) use readiness::watch as watch_leader;
pub(crate) use reconcile::Reconciler;
pub use recover::{RecoverError, RecoveryMode};
pub(crate) use recover_replica::RecoverReplica;
pub use restored_share::{ShareSeed, first_commands};
pub(crate) use shutdown::Shutdown;
pub(crate) use stalls::watch as watch_stalls;
pub use suspension::suspension_notice;

/// The operator's actions on the cluster: membership, leadership transfer and recovery.
pub struct ClusterAdmin {
    node: Arc<Node>,
    router: Arc<Router>,
    data_dir: raft_node::DataDirGuard,
    /// The configured copy limit, which the catalog can override.
    move_mib_per_second: u64,
    moves: Arc<MoveProgress>,
}

impl ClusterAdmin {
    pub(crate) fn new(
        router: &Arc<Router>,
        data_dir: raft_node::DataDirGuard,
        context: &Context<Settings>,
    ) -> Self {
        Self {
            node: router.node.clone(),
            router: router.clone(),
            data_dir,
            move_mib_per_second: context.config.cluster.move_mib_per_second,
            moves: MoveProgress::register(context, router),
        }
    }
}
