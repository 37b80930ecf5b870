//! Injects the faults that the seed selects, one at a time.

use std::time::Duration;

use sim::{Check, Rng};
use simulator::Link;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::progress::{Progress, STALL_LIMIT};

/// A fault. All but three affect one node, and none affects the links to the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    PowerCut,
    /// All nodes lose power at the same instant.
    PowerCutOfAll,
    Kill,
    Restart,
    Pause,
    Isolation,
    /// The node receives from its peers, but cannot send to them.
    CutOutbound,
    /// The node sends to its peers, but receives nothing.
    CutInbound,
    /// Two nodes cannot reach each other, but both reach the rest.
    CutPair,
    SlowDisk,
    /// An fsync fails, and the node restarts with its page cache. The machine loses power at the end.
    FailedSync,
    ClockJump,
    /// All links between the nodes have a long round trip with jitter.
    Delay,
    LimitedBandwidth,
}

impl Fault {
    pub(crate) const ALL: [Self; 14] = [
        Self::PowerCut,
        Self::PowerCutOfAll,
        Self::Kill,
        Self::Restart,
        Self::Pause,
        Self::Isolation,
        Self::CutOutbound,
        Self::CutInbound,
        Self::CutPair,
        Self::SlowDisk,
        Self::FailedSync,
        Self::ClockJump,
        Self::Delay,
        Self::LimitedBandwidth,
    ];
}

/// Injects `count` random faults of the kinds in `faults`, and heals each before the next. Returns when
/// the last one has been healed. The nodes may not have recovered yet.
pub(crate) async fn run(
    cluster: &Cluster,
    progress: &Progress,
    faults: &[Fault],
    count: usize,
) -> Check {
    let mut rng = cluster.world.rng();
    for _ in 0..count {
        sleep(millis(&mut rng, 500..5_000)).await;
        cluster.before_fault.notify_waiters();
        sleep(millis(&mut rng, 0..16)).await;
        let fault = rng.one_of(faults);
        let victim = rng.index(cluster.machines.len());
        // Only a fault that outlasts the limit can show a stall.
        let extra = if rng.chance(1, 3) { STALL_LIMIT } else { Duration::ZERO };
        let duration = extra + millis(&mut rng, 200..6_000);
        let name = cluster.machines[victim].name();
        tracing::info!(?fault, victim = name, ?duration, "injecting a fault");
        let impaired = impaired_nodes(cluster, fault, victim);
        progress.fault_started(format!("{fault:?} of {name}"), &impaired);
        if matches!(fault, Fault::Isolation | Fault::CutOutbound | Fault::CutInbound) {
            progress.require_failover();
        }
        inject(cluster, fault, victim, &mut rng).await?;
        sleep(duration).await;
        if fault == Fault::FailedSync {
            cluster.cut_power(victim);
            let disk = cluster.machines[victim].disk();
            sim::stored::check_intact(&disk).map_err(|damage| format!("{name}: {damage}"))?;
        }
        tracing::info!(?fault, "healing");
        heal(cluster, victim);
        progress.healed();
        cluster.check_no_node_failed()?;
    }
    Ok(())
}

/// Returns the nodes whose clients need not succeed during the fault.
fn impaired_nodes(cluster: &Cluster, fault: Fault, victim: usize) -> Vec<usize> {
    match fault {
        Fault::PowerCutOfAll => cluster.nodes().collect(),
        Fault::CutPair => vec![victim, neighbor(cluster, victim)],
        Fault::ClockJump | Fault::Delay => Vec::new(),
        _ => vec![victim],
    }
}

fn neighbor(cluster: &Cluster, node: usize) -> usize {
    (node + 1) % cluster.machines.len()
}

async fn inject(cluster: &Cluster, fault: Fault, victim: usize, rng: &mut Rng) -> Check {
    let Cluster { world, machines, .. } = cluster;
    let machine = &machines[victim];
    let others = || machines.iter().filter(|other| other.name() != machine.name());
    match fault {
        Fault::PowerCut => cluster.cut_power(victim),
        Fault::PowerCutOfAll => cluster.nodes().for_each(|node| cluster.cut_power(node)),
        Fault::Kill => cluster.kill(victim),
        Fault::Restart => cluster.stop(victim).await,
        Fault::Pause => machine.pause(),
        Fault::Isolation => world.set_links(machine, machines, Link::CUT),
        Fault::CutOutbound => others().for_each(|other| world.set_link(machine, other, Link::CUT)),
        Fault::CutInbound => others().for_each(|other| world.set_link(other, machine, Link::CUT)),
        Fault::CutPair => {
            world.set_links(machine, &machines[neighbor(cluster, victim)..][..1], Link::CUT);
        }
        Fault::SlowDisk => machine.set_disk_delay(Some(millis(rng, 20..1_000))),
        Fault::FailedSync => restart_after_failed_sync(cluster, victim, rng).await?,
        Fault::ClockJump => machine.set_clock_offset(rng.around_zero(3_600_000)),
        Fault::Delay => {
            let link = Link { delay: millis(rng, 10..50), jitter: millis(rng, 1..25), ..Link::LAN };
            machines.iter().for_each(|machine| world.set_links(machine, machines, link));
        }
        Fault::LimitedBandwidth => {
            world.set_links(machine, machines, Link::megabits(rng.range(1..11)));
        }
    }
    Ok(())
}

/// Fails one of the next syncs, and restarts the node once it has stopped. A node that can continue,
/// as after the failed sync of a snapshot, is killed.
async fn restart_after_failed_sync(cluster: &Cluster, victim: usize, rng: &mut Rng) -> Check {
    const POLL_INTERVAL: Duration = Duration::from_millis(20);
    const POLLS: usize = 100;
    cluster.check_no_node_failed()?;
    cluster.machines[victim].disk().fail_sync(rng.range(1..4));
    for _ in 0..POLLS {
        sleep(POLL_INTERVAL).await;
        if cluster.take_failure(victim) {
            break;
        }
    }
    cluster.kill(victim);
    cluster.start_stopped_nodes();
    Ok(())
}

fn heal(cluster: &Cluster, victim: usize) {
    let machine = &cluster.machines[victim];
    cluster.world.heal();
    machine.resume();
    machine.set_disk_delay(None);
    machine.set_clock_offset(0);
    cluster.start_stopped_nodes();
}

fn millis(rng: &mut Rng, range: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(rng.range(range))
}
