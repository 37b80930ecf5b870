//! Plans whose moves are limited by bytes, and the forecast of the moves that have yet to start.
//!
//! This module is internal to Quartet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus::{GroupId, NodeId};

use super::in_flight::InFlight;
use super::plan::{Plan, PlanLimits, PlannerClock};
use crate::catalog::assignment::target;
use crate::catalog::{Catalog, CatalogCommand, Replica};

/// The bytes that a move counts in addition to its data. They stand for its round trips and fsyncs, so
/// that the copy limit also protects the clients from the moves of empty groups.
pub const MOVE_OVERHEAD_BYTES: u64 = 256 << 10;
/// Time for which a leader keeps a group that prefers another broker.
pub const MIN_TENURE: Duration = Duration::from_millis(super::step::MIN_TENURE_MS);

/// The planner's inputs that are not in the catalog.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Observations {
    /// The copy limit.
    pub bytes_per_second: u64,
    /// The size of each group. A group without one counts as large.
    pub sizes: BTreeMap<GroupId, u64>,
    /// The groups with a copy that makes no progress.
    pub stalled: BTreeSet<GroupId>,
    /// The brokers that do not respond, or report a full disk, a slow disk or a bad link.
    pub impaired: BTreeSet<NodeId>,
}

/// The result of [`plan_batch`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// The commands, which do not depend on each other.
    pub commands: Vec<CatalogCommand>,
    /// The number of moves that the commands start.
    pub started: u64,
    /// True if a limit has held back further moves.
    pub has_backlog: bool,
    /// The time that the overhead of the started moves takes at the copy limit. The next batch must
    /// wait for it.
    pub duration: Duration,
}

/// A move that has yet to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitingMove {
    /// The group that moves.
    pub group: GroupId,
    /// The broker that will probably gain a replica.
    pub add: Option<NodeId>,
    /// The broker that will lose its replica.
    pub remove: Option<NodeId>,
}

impl WaitingMove {
    /// Describes a replica that must leave `node` and has no receiver yet.
    #[must_use]
    pub const fn leaving(group: GroupId, node: NodeId) -> Self {
        Self { group, add: None, remove: Some(node) }
    }
}

/// Like [`plan`](super::plan()), but limits the moves by their bytes instead of the counts in `limits`.
#[must_use]
pub fn plan_batch(
    catalog: &Catalog,
    clock: &PlannerClock,
    limits: PlanLimits,
    observed: &Observations,
) -> Batch {
    let mut plan = Plan::new(catalog, clock, without_counts(limits));
    plan.impaired.clone_from(&observed.impaired);
    plan.in_flight = Some(InFlight::new(catalog, observed, clock.now_ms));
    plan.apply_rules();
    let started = plan.commands.iter().filter_map(as_move).count() as u64;
    let micros = started * MOVE_OVERHEAD_BYTES * 1_000_000 / observed.bytes_per_second.max(1);
    Batch {
        has_backlog: plan.has_deferred || plan.is_full(),
        commands: plan.commands,
        started,
        duration: Duration::from_micros(micros),
    }
}

/// Returns the moves that would start if there were no limits and no delays. Costs O(groups).
#[must_use]
pub fn forecast(
    catalog: &Catalog,
    clock: &PlannerClock,
    limits: PlanLimits,
    impaired: BTreeSet<NodeId>,
) -> Vec<WaitingMove> {
    let mut plan = Plan::new(catalog, clock, without_counts(limits));
    plan.impaired = impaired;
    plan.ignores_delays = true;
    plan.move_replicas();
    let mut waiting: Vec<_> = plan.commands.iter().filter_map(as_move).collect();
    let running = plan.moving().filter_map(|(group, placement)| {
        let moving = placement.move_.filter(|moving| !moving.cancelled)?;
        Some(WaitingMove { group, add: moving.add, remove: moving.remove })
    });
    let mut further = Vec::new();
    for first in waiting.iter().copied().chain(running) {
        if let WaitingMove { group, add: Some(node), remove: None } = first {
            further.extend(further_additions(&mut plan, group, node));
        }
    }
    waiting.extend(further);
    waiting
}

/// Returns the replicas that a group still lacks once it has one on `node`. It gains one at a time.
fn further_additions(plan: &mut Plan<'_>, group: GroupId, mut node: NodeId) -> Vec<WaitingMove> {
    let mut placement = plan.catalog.groups()[&group].as_ref().clone();
    let wanted = target(placement.wanted, plan.brokers_in_service());
    let mut additions = Vec::new();
    for _ in placement.replicas.len() + 1..wanted {
        placement.replicas.push(Replica { node, since: 0, damaged: false });
        let Some(next) = plan.spare(group, &placement, None) else { break };
        plan.load.move_replica(Some(next), None);
        additions.push(WaitingMove { group, add: Some(next), remove: None });
        node = next;
    }
    additions
}

const fn without_counts(limits: PlanLimits) -> PlanLimits {
    PlanLimits { moves: usize::MAX, moves_per_broker: usize::MAX, ..limits }
}

fn as_move(command: &CatalogCommand) -> Option<WaitingMove> {
    let CatalogCommand::BeginMove { group, add, remove, .. } = command else { return None };
    Some(WaitingMove { group: *group, add: *add, remove: *remove })
}
