//! The broker as one of many: the catalog, and what it makes each broker do.
//!
//! ```text
//! catalog (a copy on every broker) ──applied──▶ reconcile ─▶ groups start and leave here,
//!                                                            addresses, directory
//! catalog's leader ─▶ planner: who is up, which copies move, who should lead
//! a group's leader ─▶ mover: members change as the catalog says, leading is handed over
//! ```
//!
//! **Invariant:** a copy of a group is removed only while the applied catalog lists it as leaving,
//! or when it was started here by an older catalog after that: see `Catalog::has_no_copy`.

mod catalog_startup;
mod force;
mod leader_transfer;
mod lost;
mod member;
mod membership;
mod mover;
mod orphans;
mod planner;
mod readiness;
mod reconcile;
mod recover;
mod recover_replica;

use std::sync::Arc;

use crate::node::Node;
use crate::route::Router;

pub(crate) use force::recover_groups;
pub(crate) use leader_transfer::{HandOver, Handovers};
pub(crate) use lost::check_no_lost_groups;
pub(crate) use member::{Member, check_data_dir};
pub(crate) use mover::Mover;
pub(crate) use orphans::count as count_orphans;
pub(crate) use planner::Planner;
pub(crate) use readiness::watch as watch_leader;
pub(crate) use reconcile::Reconcile;
pub(crate) use recover::RecoverError;
pub(crate) use recover_replica::RecoverReplica;

/// The operator's actions on the cluster: membership, leadership transfer and recovery.
pub(crate) struct ClusterAdmin {
    node: Arc<Node>,
    router: Arc<Router>,
    pub(crate) data_dir: raft_node::DataDirGuard,
    /// The bandwidth limit of replica reassignments, for display.
    pub(crate) move_mib_per_second: u64,
}

impl ClusterAdmin {
    pub(crate) fn new(
        router: &Arc<Router>,
        data_dir: raft_node::DataDirGuard,
        move_mib_per_second: u64,
    ) -> Self {
        Self { node: router.node.clone(), router: router.clone(), data_dir, move_mib_per_second }
    }
}
