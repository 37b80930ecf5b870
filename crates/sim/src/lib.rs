//! Deterministic simulation and Jepsen-style history checking, for tests only.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `seeds`, `rng` | Seed selection; the seeded [`Rng`] |
//! | [`clock`], `events`, [`scheduler`] | Virtual time and clock skew; the event queue; the next step |
//! | [`raft_log`], `check` | Helpers for simulated Raft logs; invariant checks and counters |
//! | [`disk`], [`network`] | A file system and a network with fault injection |
//! | [`stored`] | The check of a node's log and snapshots on such a file system |
//! | [`history`] | The record of what clients requested and received |
//! | [`linearizability`], [`serializable`] | Checkers for linearizable and for stale reads |
//! | [`watch`], [`leases`], [`fencing`], [`elections`] | Checkers for the coordination primitives |
//! | [`mutants`] | Mutation testing, which proves that the checkers detect bugs |
//! | [`fuzz`] | Property tests and fuzz targets for parsers |
//! | `compat` | Deprecated names |
//!
//! The seed determines a simulated run: all randomness comes from one [`Rng`], and time moves only
//! when the test advances it. Three environment variables control the runs:
//!
//! - `QUARTET_SIM_SEED=<seed>` replays one seed.
//! - `QUARTET_SIM_SEEDS=<n>` runs `n` seeds in every simulation.
//! - `QUARTET_SIM_STATES=<n>` visits up to `n` states in every state-space exploration.
//!
//! **Invariant:** no service links this crate.
//!
//! **Invariant:** it uses no wall clock and no OS randomness, except for the arbitrary time origin
//! that [`start`] reads once per process.

mod check;
pub mod clock;
mod compat;
pub mod disk;
pub mod elections;
mod events;
pub mod fencing;
pub mod fuzz;
pub mod history;
pub mod leases;
pub mod linearizability;
pub mod mutants;
pub mod network;
pub mod raft_log;
mod rng;
pub mod scheduler;
mod seeds;
pub mod serializable;
pub mod stored;
pub mod watch;

/// Used by the expansion of [`given_anything`].
#[doc(hidden)]
pub use proptest;

pub use check::Check;
pub use clock::{Clock, start};
#[allow(deprecated, reason = "keeps the old path")]
pub use compat::anything;
pub use events::Events;
pub use network::Network;
pub use rng::Rng;
pub use seeds::{Seeds, costly_seeds, seeds, states};
