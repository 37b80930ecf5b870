//! Three members of `raft-node` with a small state machine, frequent snapshots and small WAL segments.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `plan` | The settings and the workload that the seed selects |
//! | `member`, `registers` | The program of a member, and its state machine |
//! | `clients` | A reader and a writer on each member, and their history |
//! | `slow_link` | The time and the bytes that a follower behind a slow link needs |

mod clients;
mod member;
mod plan;
mod registers;
mod slow_link;

use std::rc::Rc;
use std::time::Duration;

use raft_node::{Entry, Group};
use sim::{Check, ensure};
use simulator::World;
use tokio::time::{sleep, timeout};

use crate::cluster::{self, Cluster};
use crate::nemesis::{self, Fault};
use crate::progress::{Progress, STALL_LIMIT};
use clients::Clients;
use member::Members;
use plan::{Plan, Trial};
use registers::Registers;

const MEMBERS: usize = 3;
const FAULTS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The parts of a run.
struct Run {
    cluster: Cluster,
    members: Rc<Members>,
    progress: Progress,
}

pub(crate) async fn run(world: &World) -> Result<Duration, String> {
    let plan = Plan::draw(&mut world.rng());
    tracing::info!(?plan, "starting");
    let progress = Progress::new(world);
    let clients = Rc::new(Clients::new(world, &progress, plan.max_payload_bytes));
    let machines = cluster::machines(world, "raft", MEMBERS);
    let members = Rc::new(Members::new(plan, &machines, clients.clone()));
    let cluster = Cluster::start(world, machines, member::program(members.clone()));
    clients.before_fault.set(cluster.before_fault.clone()).unwrap();
    let run = Run { cluster, members, progress };

    let outcome = run.exercise(plan.trial, &clients).await;
    // A member that has stopped is the cause of any other violation.
    run.cluster.check_no_node_failed()?;
    let longest_stall = outcome?;
    clients.check_history()?;
    Ok(longest_stall)
}

impl Run {
    async fn exercise(&self, trial: Trial, clients: &Clients) -> Result<Duration, String> {
        self.progress.check().await?;
        match trial {
            Trial::Faults => {
                nemesis::run(&self.cluster, &self.progress, &Fault::ALL, FAULTS).await?;
            }
            Trial::Burst => slow_link::burst(self).await?,
            Trial::LongCopy => slow_link::long_copy(self).await?,
        }
        let longest_stall = self.progress.check().await?;
        clients.stop();
        self.check_convergence().await?;
        clients.read_every_key(&self.members.group(0)?).await?;
        Ok(longest_stall)
    }

    /// Checks that all members reach the same state, and have the same payloads of its retained entries.
    async fn check_convergence(&self) -> Check {
        let groups = self.members.groups()?;
        let state = wait_for("the members have the same state", STALL_LIMIT, async || {
            let mut states = Vec::new();
            for group in &groups {
                states.push(group.query(Registers::clone).await.ok()?);
            }
            states.dedup();
            states.pop().filter(|_| states.is_empty())
        })
        .await?;
        let expected = retained_entries(&groups[0], &state).await?;
        for group in &groups[1..] {
            let entries = retained_entries(group, &state).await?;
            ensure!(entries == expected, "the members have different retained entries");
        }
        Ok(())
    }
}

async fn retained_entries(
    group: &Group<Registers>,
    state: &Registers,
) -> Result<Vec<Entry>, String> {
    let expected = Vec::from_iter(state.retained.iter().copied().map(consensus::Index));
    let entries = group.read_at(&expected).await.map_err(|error| error.to_string())?;
    let found: Vec<_> = entries.iter().map(|entry| entry.index).collect();
    ensure!(found == expected, "a member has the retained entries {found:?} of {expected:?}");
    Ok(entries)
}

/// Polls until `check` returns a value, and fails after `limit`.
async fn wait_for<T>(
    condition: &str,
    limit: Duration,
    mut check: impl AsyncFnMut() -> Option<T>,
) -> Result<T, String> {
    let polling = async {
        loop {
            if let Some(value) = check().await {
                return value;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let waited = timeout(limit, polling).await;
    waited.map_err(|_elapsed| format!("timed out after {limit:.1?} waiting until {condition}"))
}
