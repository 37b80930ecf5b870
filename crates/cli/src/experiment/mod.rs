//! `quartet experiment`: three theoretical limits of distributed systems, shown as timelines.
//!
//! An experiment checks each result that it prints, and fails if one differs from the theory.

mod flp;
mod partition;

use std::fmt::Display;
use std::time::Duration;

use crate::output::say;

#[derive(Clone, Copy, Debug, clap::Subcommand)]
pub(crate) enum Experiment {
    /// Isolate one of three temporary coordinators: a read there is either stale or unavailable.
    Cap,
    /// Isolate one of three temporary replica nodes, and watch it converge afterwards.
    EventualConsistency,
    /// Delay the votes of a simulated Raft cluster, so that no election completes.
    Flp,
}

pub(crate) async fn run(experiment: Experiment, port_offset: u16) -> anyhow::Result<()> {
    match experiment {
        Experiment::Cap => partition::run(&partition::CAP, port_offset).await,
        Experiment::EventualConsistency => partition::run(&partition::EVENTUAL, port_offset).await,
        Experiment::Flp => flp::run(),
    }
}

/// Prints one line of a timeline.
fn print_event(elapsed: Duration, event: impl Display) {
    say!("{:>7.3} s  {event}", elapsed.as_secs_f64());
}
