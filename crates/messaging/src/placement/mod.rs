//! Replica placement and rebalancing decisions, which the broker executes.
//!
//! | Function | Caller | Decides |
//! | --- | --- | --- |
//! | [`place`] | the catalog's `apply` | the initial members of a new group |
//! | [`plan()`] | the catalog's leader | reassignments to start or cancel, and preferred leaders |
//! | [`step()`] | each group's leader | the next membership change |
//!
//! All three are pure functions. A plan is only a proposal: each reassignment names the generation
//! that it was planned for and does nothing in another.
//!
//! The broker plans through the module `admission`, which limits the moves by their bytes.
//!
//! The planner's rules, by priority:
//!
//! 1. Move replicas that are corrupt, or on brokers that are draining or down for too long.
//! 2. Add or remove replicas to match the replication factor.
//! 3. Spread each group's replicas evenly over zones.
//! 4. Balance replica counts without reducing zone diversity.
//! 5. Balance leadership.
//!
//! **Invariant:** a group has a live majority before and after every planned move.
//!
//! **Invariant:** a drain lowers the number of replicas only if it is
//! [`Drain::Reducing`](crate::catalog::Drain::Reducing).
//!
//! **Invariant:** executing plans converges; see `replica_balance`.

#[doc(hidden)]
pub mod admission;
mod in_flight;
mod leader_balance;
mod plan;
mod replica_balance;
mod step;
mod view;

pub use crate::catalog::assignment::{place, target};
pub use plan::{PlanLimits, PlannerClock, plan};
pub use step::{Step, step};
pub use view::GroupView;

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::Seen;
