//! Runs real nodes under the simulator, with random faults. `scripts/chaos simulate` starts it.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `batch` | Runs many seeds, each in its own process |
//! | `cluster`, `nemesis` | The nodes of a run, and the faults that the seed selects |
//! | `progress` | Checks that clients succeed while a majority is connected |
//! | `raft`, `coordinator`, `broker` | The scenarios: nodes, workloads and safety checks |

#![allow(clippy::unwrap_used, clippy::print_stderr, reason = "a test program")]

mod batch;
mod broker;
mod cluster;
mod coordinator;
mod nemesis;
mod progress;
mod raft;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use serde::{Deserialize, Serialize};
use simulator::World;

/// Runs real nodes under the simulator, with random faults, and checks safety and progress.
#[derive(Parser)]
#[command(name = "scripts/chaos simulate")]
struct Options {
    /// The number of seeds to run
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The first of those seeds
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Run each seed twice, and fail if the two traces differ
    #[arg(long)]
    twice: bool,
    /// Replay one seed, and print the nodes' log; QUARTET_SIM_LOG=debug prints more
    #[arg(long, conflicts_with_all = ["seeds", "first", "twice"])]
    seed: Option<u64>,
    /// Run only this scenario, instead of one that the seed selects
    #[arg(long)]
    scenario: Option<Scenario>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Scenario {
    Raft,
    Coordinator,
    Broker,
}

/// The result of a run that passed.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Report {
    digest: u64,
    simulated: Duration,
    /// The longest time for which a client of a connected majority had no success.
    longest_stall: Duration,
}

impl Options {
    fn scenario_of(&self, seed: u64) -> Scenario {
        let all = Scenario::value_variants();
        self.scenario.unwrap_or(all[(seed % all.len() as u64) as usize])
    }
}

impl Scenario {
    fn name(self) -> String {
        self.to_possible_value().expect("no variant is skipped").get_name().to_owned()
    }

    async fn run(self, world: World) -> Result<Report, String> {
        let longest_stall = match self {
            Self::Raft => Box::pin(raft::run(&world)).await?,
            Self::Coordinator => Box::pin(coordinator::run(&world)).await?,
            Self::Broker => Box::pin(broker::run(&world)).await?,
        };
        Ok(Report { digest: world.digest(), simulated: world.now(), longest_stall })
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    let Some(seed) = options.seed else { return batch::run(&options) };
    let scenario = options.scenario_of(seed);
    match simulator::run(seed, async |world| scenario.run(world).await) {
        Ok(report) => {
            println!("{}", serde_json::to_string(&report).unwrap());
            ExitCode::SUCCESS
        }
        Err(violation) => {
            eprintln!("{violation}");
            ExitCode::FAILURE
        }
    }
}
