//! Real brokers under faults, with the workloads that the seed selects.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `nodes` | Starts the brokers, and checks that every group regains its replicas |
//! | `clients` | The state that all clients share, and the time limit of the recovery |
//! | `history`, `record` | The messages of one queue or topic, and their checker |
//! | `rest`, `producer`, `consumer` | The clients of the native API |
//! | `topics`, `queues`, `exchanges`, `dead_letters`, `drain`, `drain_creations`, `kafka` | The workloads |

mod clients;
mod consumer;
mod dead_letters;
mod drain;
mod drain_creations;
mod exchanges;
mod history;
mod kafka;
mod nodes;
mod producer;
mod queues;
#[path = "../../../tests/faults/broker/record.rs"]
mod record;
mod rest;
mod topics;

use std::cell::Cell;
use std::time::Duration;

use futures_util::FutureExt as _;
use sim::{Check, Rng};
use simulator::World;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::nemesis::{self, Fault};
use clients::{Clients, RECOVERY_LIMIT, Task, all, beside};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Workload {
    Topics,
    Queues,
    Exchanges,
    DeadLetters,
    KafkaIdempotence,
    KafkaTransactions,
    Drain,
    DrainCreations,
}

impl Workload {
    /// Selects one or two kinds of traffic, and sometimes a drain.
    fn select(rng: &mut Rng) -> Vec<Self> {
        let mut selected = vec![
            Self::Topics,
            Self::Queues,
            Self::Exchanges,
            Self::DeadLetters,
            Self::KafkaIdempotence,
            Self::KafkaTransactions,
        ];
        rng.shuffle(&mut selected);
        selected.truncate(1 + rng.index(2));
        if rng.chance(1, 4) {
            selected.push(Self::Drain);
        } else if rng.chance(1, 3) {
            selected.push(Self::DrainCreations);
        }
        selected
    }

    /// Creates the workload's resources.
    fn create(self, clients: &Clients) -> Task<'_> {
        match self {
            Self::Topics => topics::create(clients).boxed_local(),
            Self::Queues => queues::create(clients).boxed_local(),
            Self::Exchanges => exchanges::create(clients).boxed_local(),
            Self::DeadLetters => dead_letters::create(clients).boxed_local(),
            Self::KafkaIdempotence => kafka::idempotence::create(clients).boxed_local(),
            Self::KafkaTransactions => kafka::transactions::create(clients).boxed_local(),
            Self::Drain => drain::create(clients).boxed_local(),
            Self::DrainCreations => drain_creations::create(clients).boxed_local(),
        }
    }

    /// Runs the workload until the producers stop, and then checks it.
    fn run(self, clients: &Clients) -> Task<'_> {
        match self {
            Self::Topics => topics::run(clients).boxed_local(),
            Self::Queues => queues::run(clients).boxed_local(),
            Self::Exchanges => exchanges::run(clients).boxed_local(),
            Self::DeadLetters => dead_letters::run(clients).boxed_local(),
            Self::KafkaIdempotence => kafka::idempotence::run(clients).boxed_local(),
            Self::KafkaTransactions => kafka::transactions::run(clients).boxed_local(),
            Self::Drain => drain::run(clients).boxed_local(),
            Self::DrainCreations => drain_creations::run(clients).boxed_local(),
        }
    }
}

pub(crate) async fn run(world: &World) -> Result<Duration, String> {
    let workloads = Workload::select(&mut world.rng());
    tracing::info!(?workloads, "starting the brokers");
    let cluster = nodes::start(world, if workloads.contains(&Workload::Drain) { 4 } else { 3 });
    let outcome = run_workloads(&cluster, &workloads).await;
    // A broker that has stopped explains every other violation.
    cluster.check_no_node_failed()?;
    outcome.map_err(|violation| format!("{violation}\nworkloads: {workloads:?}"))
}

async fn run_workloads(cluster: &Cluster, workloads: &[Workload]) -> Result<Duration, String> {
    let clients = Clients::new(cluster);
    nodes::until_replicated(&clients).await?;
    all(workloads.iter().map(|workload| workload.create(&clients)).collect()).await?;
    let longest_stall = Cell::new(Duration::ZERO);
    let faults = inject_faults(cluster, &clients, &longest_stall);
    let traffic = all(workloads.iter().map(|workload| workload.run(&clients)).collect());
    beside(vec![faults.boxed_local()], traffic).await?;
    nodes::until_replicated(&clients).await?;
    Ok(longest_stall.get())
}

/// Injects the faults, and stops the producers once all clients work again. It returns only a violation.
async fn inject_faults(
    cluster: &Cluster,
    clients: &Clients,
    longest_stall: &Cell<Duration>,
) -> Check {
    let count = 3 + cluster.world.rng().index(2);
    nemesis::run(cluster, &clients.progress, &Fault::ALL, count).await?;
    longest_stall.set(clients.progress.check().await?);
    clients.stop_producers();
    // The waits of a workload expire earlier, and name their condition.
    let limit = 2 * RECOVERY_LIMIT;
    sleep(limit).await;
    Err(format!("a client still retries its request {limit:?} after the producers were stopped"))
}
