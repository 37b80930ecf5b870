//! Tests of the state machines: against naive models, across restarts, and under seeded simulation.
//!
//! `QUARTET_SIM_SEED=17 cargo test -p messaging --test it simulation` replays one seed.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod checks;
mod cleaner;
mod cluster;
mod compaction_model;
mod correlation;
mod drains;
mod guarantees;
mod host;
mod moves;
#[cfg(feature = "mutants")]
mod mutants;
mod overflow;
mod partition_model;
mod plan_admission;
mod plan_model;
mod queue_model;
mod queue_options;
mod queue_retention;
mod redrive;
mod relocation;
mod replay;
mod request_digests;
mod request_ids;
mod retained_keys;
mod routing_model;
mod salvage;
mod simulation;
mod stored_batches;
mod stream_model;
mod subscription_drops;
mod suspension;
mod transaction_model;
mod transaction_salvage;
mod version_15;
