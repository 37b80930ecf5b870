//! A follower behind a slow link that loses nothing. It must catch up in a time that follows from the
//! bandwidth, and each byte must cross the link about once.

use std::time::Duration;

use raft_node::Group;
use sim::linearizability::kv::Op;
use sim::{Check, ensure};
use simulator::Link;
use tokio::time::sleep;

use super::registers::{self, Registers};
use super::{MEMBERS, Run, wait_for};
use crate::progress::STALL_LIMIT;

/// The bytes that a follower may receive, as a percentage of those of the commands.
const MAX_SENT_PERCENT: u64 = 120;
/// The allowance for heartbeats, reads and the headers of messages.
const ALLOWANCE_BYTES_PER_SECOND: u64 = 5_000;
/// The size of the large writes in all.
const BACKLOG_BYTES: usize = 3 << 20;

/// Writes large values faster than the follower's link carries them.
pub(super) async fn burst(run: &Run) -> Check {
    let mut rng = run.cluster.world.rng();
    let mut follower = SlowFollower::select(run).await?;
    follower.limit_bandwidth(rng.range(2..11));
    let payload_bytes = rng.one_of(&[128 << 10, 512 << 10, 1 << 20]);
    follower.write_backlog(payload_bytes, Duration::from_millis(rng.range(10..200))).await?;
    follower.check_catch_up().await
}

/// Writes a backlog while the follower is down, so that it needs a snapshot and a backfill.
pub(super) async fn long_copy(run: &Run) -> Check {
    let mut rng = run.cluster.world.rng();
    let mut follower = SlowFollower::select(run).await?;
    run.cluster.kill(follower.node);
    follower.write_backlog(128 << 10, Duration::from_millis(20)).await?;
    follower.limit_bandwidth(rng.range(2..5));
    run.cluster.start_stopped_nodes();
    follower.check_catch_up().await
}

struct SlowFollower<'a> {
    run: &'a Run,
    node: usize,
    leader: Group<Registers>,
    bytes_per_second: u64,
    start: Totals,
}

/// Counters at one instant.
struct Totals {
    time: Duration,
    /// The bytes of all commands that the leader has applied.
    written_bytes: u64,
    /// The bytes that the other members have sent to the follower.
    sent_bytes: u64,
}

impl Totals {
    async fn measure(run: &Run, leader: &Group<Registers>, follower: usize) -> Self {
        let written_bytes = leader.local(|state| state.applied_bytes).await.unwrap();
        let world = &run.cluster.world;
        let machines = &run.cluster.machines;
        let sent = machines.iter().map(|machine| world.bytes_sent(machine, &machines[follower]));
        Self { time: world.now(), written_bytes, sent_bytes: sent.sum() }
    }
}

impl<'a> SlowFollower<'a> {
    async fn select(run: &'a Run) -> Result<Self, String> {
        let groups = run.members.groups()?;
        let leader = groups.iter().position(|group| group.leadership().borrow().is_here);
        let leader = leader.ok_or("the group has no leader, although no fault was injected")?;
        let node = (leader + 1) % MEMBERS;
        run.progress.fault_started(format!("a slow link of member {}", node + 1), &[node]);
        let leader = groups[leader].clone();
        let start = Totals::measure(run, &leader, node).await;
        Ok(Self { run, node, leader, bytes_per_second: u64::MAX, start })
    }

    fn limit_bandwidth(&mut self, megabits: u64) {
        let machines = &self.run.cluster.machines;
        let machine = &machines[self.node];
        tracing::info!(follower = machine.name(), megabits, "limiting the bandwidth");
        let link = Link::megabits(megabits);
        self.run.cluster.world.set_links(machine, machines, link);
        self.bytes_per_second = link.bytes_per_second.unwrap();
    }

    /// Writes to a key that no client reads.
    async fn write_backlog(&self, payload_bytes: usize, pause: Duration) -> Check {
        for number in 0..BACKLOG_BYTES / payload_bytes {
            let put = Op::Put { key: "backlog".to_owned(), value: number.to_string() };
            let applied = self.leader.propose(registers::command(&put, payload_bytes)).await;
            applied.map_err(|error| format!("a write beside a slow follower failed: {error}"))?;
            sleep(pause).await;
        }
        Ok(())
    }

    /// Waits until the follower serves a linearizable read, while the clients keep writing. Then heals
    /// the link.
    async fn check_catch_up(self) -> Check {
        let Self { run, node, leader, bytes_per_second, start } = self;
        let transfer = Duration::from_millis(BACKLOG_BYTES as u64 * 1_000 / bytes_per_second);
        let limit = 2 * transfer + STALL_LIMIT;
        let caught_up = wait_for("the slow follower has caught up", limit, async || {
            run.members.group(node).ok()?.barrier().await.ok()
        })
        .await;

        let end = Totals::measure(run, &leader, node).await;
        let elapsed = end.time - start.time;
        let written = end.written_bytes - start.written_bytes;
        let sent = end.sent_bytes - start.sent_bytes;
        let figures = format!("it was sent {sent} bytes for {written} of writes in {elapsed:.1?}");
        tracing::info!(figures, "the slow link ends");
        caught_up.map_err(|violation| format!("{violation}: {figures}"))?;
        let allowance = ALLOWANCE_BYTES_PER_SECOND * (elapsed.as_secs() + 1);
        ensure!(
            sent <= written * MAX_SENT_PERCENT / 100 + allowance,
            "a follower behind a link that loses nothing was flooded: {figures}"
        );
        run.cluster.world.heal();
        run.progress.healed();
        Ok(())
    }
}
