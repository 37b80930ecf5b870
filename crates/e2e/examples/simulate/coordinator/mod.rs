//! Three coordinators under the workload and the history checker of the fault tests.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `members` | The nodes and their settings |
//! | `load` | Clients that change members: registers, transactions, watches, leases, locks and elections |
//! | `pace` | The times at which those clients send requests |
//! | `sessions`, `histories` | Clients that stay with one member, and whose progress is checked |
//! | `compactor` | Compacts the store behind `histories` |
//! | `record`, `checker` | The clients' history, and its safety checks |

#[path = "../../../tests/faults/checker.rs"]
pub(crate) mod checker;
mod compactor;
mod histories;
#[path = "../../../tests/faults/load/mod.rs"]
#[expect(dead_code, reason = "only the fault tests use some items")]
#[expect(clippy::disallowed_methods, reason = "the clients end with the run")]
mod load;
mod members;
mod pace;
#[path = "../../../tests/faults/record.rs"]
#[expect(dead_code, reason = "only the fault tests use some items")]
mod record;
mod sessions;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sim::{Check, ensure};
use simulator::World;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::nemesis::{self, Fault};
use crate::progress::{Progress, STALL_LIMIT};
use histories::Histories;
use load::Load;
use load::endpoint::Endpoint;
use load::http::send;
use pace::Pacer;
use record::Recorder;
use sessions::Sessions;

const MAX_FAULTS: usize = 3;
/// The time within which a lease expires after its TTL, in a healthy cluster.
const EXPIRY_LIMIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(world: &World) -> Result<Duration, String> {
    let mut rng = world.rng();
    let (cluster, endpoints) = members::start(world, &mut rng);
    until(STALL_LIMIT, "the members are ready", async || are_ready(&endpoints).await).await?;

    let recorder = Arc::new(Recorder::new("simulation".to_owned()));
    let progress = Progress::new(world);
    let pacer = Pacer::new(rng.fork(), Arc::clone(&cluster.before_fault));
    let mut load = Load::start(endpoints.clone(), Arc::clone(&recorder), pacer.pace(), &mut rng);
    let sessions = Sessions::start(&endpoints, &recorder, &progress, &mut rng);
    let histories = Histories::start(&endpoints, &progress);
    let compactor = rng
        .chance(1, 2)
        .then(|| spawn_local(compactor::run(endpoints.clone(), histories.positions(), rng.fork())));
    // The compactor knows only the positions of `histories`.
    if compactor.is_none() {
        load.start_watches();
    }

    nemesis::run(&cluster, &progress, &Fault::ALL, 1 + rng.index(MAX_FAULTS)).await?;
    let longest_stall = progress.check().await?;
    pacer.stop_waiting();
    // The clients now run at their full rate, which is too expensive for every seed.
    if compactor.is_none() && rng.chance(1, 4) {
        load.await_grpc_coverage().await;
    }
    match compactor {
        Some(compactor) => compactor.abort(),
        None => load.start_late_watch(),
    }
    tokio::join!(load.stop(), sessions.stop());
    pacer.resume_waiting();

    let are_gone = async || has_no_leases(&endpoints[0]).await;
    until(sessions::TTL + EXPIRY_LIMIT, "the abandoned leases have expired", are_gone).await?;
    let end = within(STALL_LIMIT, "the last write succeeds", write_last(&endpoints[0])).await?;
    pacer.stop_waiting();
    let watched = within(STALL_LIMIT, "the watches have every event", load.watched(end)).await?;
    // A proposal that a partition has delayed can follow the last write.
    let events = watched.iter().flat_map(|watched| &watched.events);
    let last = events.map(|event| event.revision).fold(end, u64::max);
    let histories = histories.through(last);
    let histories = within(STALL_LIMIT, "each member has every event", histories).await?;
    let is_same = async || have_same_state(&endpoints).await;
    until(STALL_LIMIT, "the members have the same state", is_same).await?;
    cluster.check_no_node_failed()?;

    let mut record = recorder.record();
    record.watched = watched;
    record.histories = histories;
    let checked = checker::check_history(&record)?;
    tracing::info!(?checked, "the history is valid");
    Ok(longest_stall)
}

async fn within<T>(
    limit: Duration,
    goal: &str,
    wait: impl Future<Output = T>,
) -> Result<T, String> {
    let result = timeout(limit, Box::pin(wait)).await;
    result.map_err(|_elapsed| format!("timed out after {limit:?} waiting until {goal}"))
}

async fn until(limit: Duration, goal: &str, check: impl AsyncFn() -> Check) -> Check {
    let mut last = String::new();
    let polling = async {
        while let Err(state) = check().await {
            last = state;
            sleep(POLL_INTERVAL).await;
        }
    };
    within(limit, goal, polling).await.map_err(|error| format!("{error}; last check: {last}"))
}

async fn are_ready(endpoints: &[Endpoint]) -> Check {
    for endpoint in endpoints {
        let result = send(endpoint.request(Method::GET, "/readyz")).await;
        ensure!(matches!(result.complete(), Some((200, _))), "{:?}", result.complete());
    }
    Ok(())
}

async fn has_no_leases(endpoint: &Endpoint) -> Check {
    let list = send(endpoint.request(Method::GET, "/v1/leases")).await.success();
    ensure!(list.as_ref().is_some_and(|list| list["leases"] == json!([])), "{list:?}");
    Ok(())
}

/// Writes a key that every watch covers, and returns the revision.
async fn write_last(endpoint: &Endpoint) -> u64 {
    let mut attempt = 0;
    loop {
        attempt += 1;
        let put = endpoint.request(Method::PUT, "/v1/kv/r/end").body(attempt.to_string());
        if let Some(reply) = send(put).await.success() {
            return reply["revision"].as_u64().unwrap();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Compares the checksums of the whole stores, which include the leases and the history.
async fn have_same_state(endpoints: &[Endpoint]) -> Check {
    let hash = async |endpoint: &Endpoint| -> Option<Value> {
        let request = endpoint.request(Method::POST, "/v3/maintenance/hash").body("{}");
        send(request).await.success()?.get("hash").cloned()
    };
    let hashes = join_all(endpoints.iter().map(hash)).await;
    ensure!(hashes.iter().all(|hash| hash.is_some() && *hash == hashes[0]), "hashes: {hashes:?}");
    Ok(())
}
