//! The nemesis: injects random faults and heals them.

use std::time::Duration;

use sim::Rng;
use testkit::Signal;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::network::{Kind, Link, MEMBERS, all, around, between};
use crate::run::Run;

/// Duration of a fault, in milliseconds.
const DURATION_MS: std::ops::Range<u64> = 100..2500;

/// Time spent on a replacement while another fault may be blocking it.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_millis(500);

/// A temporary fault of members or of the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// SIGKILL.
    Kill(Vec<usize>),
    /// SIGTERM.
    Terminate(usize),
    /// SIGSTOP.
    Pause(usize),
    Cut(Vec<Link>),
    /// Every link has a random latency of up to this duration.
    Slow(Duration),
    /// A filler file takes all free space on a member's disk.
    FillDisk(usize),
    /// A member's wall clock jumps by this many seconds.
    MoveClock(usize, i64),
    /// Leadership is transferred to this member.
    Transfer(usize),
    /// The member is removed and replaced by a new one without data.
    Replace(usize),
    /// Like `Replace`, after SIGKILL.
    ReplaceDead(usize),
}

impl Fault {
    /// Draws a fault that this cluster supports. Half of the draws target the leader, and the rest
    /// a random member.
    pub(crate) fn draw(rng: &mut Rng, cluster: &Cluster, leader: usize) -> Self {
        let one = if rng.chance(1, 2) { leader } else { rng.index(MEMBERS) };
        let other = (one + 1 + rng.index(MEMBERS - 1)) % MEMBERS;
        match rng.index(18) {
            0 | 1 => Self::Kill(vec![one]),
            2 => Self::Kill(vec![one, other]),
            3 => Self::Kill((0..MEMBERS).collect()),
            4 => Self::Terminate(one),
            5 | 6 => Self::Pause(one),
            7 => Self::Cut(around(one)),
            8 => Self::Cut(between(one, other).to_vec()),
            9 => Self::Cut(all().into_iter().filter(|_| rng.chance(1, 2)).collect()),
            10 if cluster.network.kind() == Kind::Slowable => {
                Self::Slow(Duration::from_millis(rng.range(1..300)))
            }
            11 if cluster.has_disks() => Self::FillDisk(one),
            12 | 13 if cluster.has_clocks() => {
                let seconds =
                    *rng.pick(&[-86_400, -30, -3, 3, 30, 86_400]).expect("the list is not empty");
                Self::MoveClock(one, seconds)
            }
            13 | 14 => Self::Transfer(other),
            15 | 16 if rng.chance(1, 2) => Self::Replace(one),
            15 | 16 => Self::ReplaceDead(one),
            _ => Self::Cut(vec![Link { from: one, to: other }]),
        }
    }

    /// Returns the members whose processes the fault affects.
    fn members(&self) -> &[usize] {
        match self {
            Self::Kill(which) => which,
            Self::Terminate(number)
            | Self::Pause(number)
            | Self::Replace(number)
            | Self::ReplaceDead(number) => std::slice::from_ref(number),
            Self::Cut(_)
            | Self::Slow(_)
            | Self::FillDisk(_)
            | Self::MoveClock(..)
            | Self::Transfer(_) => &[],
        }
    }

    /// Returns `true` if both faults can be active at the same time.
    fn is_compatible(&self, other: &Self) -> bool {
        let is_same_kind = std::mem::discriminant(self) == std::mem::discriminant(other);
        // Only one replacement can run at a time, and it deletes the disk's contents.
        let is_about_disks = self.changes_disks() && other.changes_disks();
        !is_same_kind
            && !is_about_disks
            && self.members().iter().all(|member| !other.members().contains(member))
    }

    fn changes_disks(&self) -> bool {
        matches!(self, Self::Replace(_) | Self::ReplaceDead(_) | Self::FillDisk(_))
    }

    pub(crate) async fn inject(&self, cluster: &mut Cluster) {
        match self {
            Self::Kill(which) => {
                for number in which {
                    cluster.members[*number].kill().await;
                }
            }
            Self::Terminate(number) => {
                cluster.members[*number].terminate().await;
            }
            Self::Pause(number) => cluster.members[*number].signal(Signal::STOP),
            Self::Cut(links) => links.iter().for_each(|link| cluster.network.cut(*link)),
            Self::Slow(jitter) => {
                let slow = |link| cluster.network.slow(link, Duration::ZERO, *jitter);
                all().into_iter().for_each(slow);
            }
            Self::FillDisk(number) => cluster.disk(*number).fill(),
            Self::MoveClock(number, seconds) => cluster.move_clock(*number, *seconds),
            // Any member forwards the request to the leader.
            Self::Transfer(to) => {
                cluster.transfer(*to, *to).await;
            }
            Self::Replace(number) | Self::ReplaceDead(number) => {
                cluster.replace(*number).await;
                if matches!(self, Self::ReplaceDead(_)) {
                    cluster.members[*number].kill().await;
                }
                cluster.advance_replacement(REPLACEMENT_TIMEOUT).await;
            }
        }
    }

    /// Restarts processes and repairs links and disks, without waiting for the cluster to recover.
    pub(crate) async fn heal(&self, cluster: &mut Cluster) {
        match self {
            Self::Kill(which) => which.iter().for_each(|number| cluster.spawn(*number)),
            Self::Terminate(number) => cluster.spawn(*number),
            Self::Pause(number) => cluster.members[*number].signal(Signal::CONT),
            Self::Cut(_) | Self::Slow(_) => cluster.network.heal(),
            Self::FillDisk(number) => cluster.disk(*number).clear(),
            // Another fault may still block the replacement.
            Self::Replace(_) | Self::ReplaceDead(_) => {
                cluster.advance_replacement(REPLACEMENT_TIMEOUT).await;
            }
            // Clock skew and leadership transfers are permanent.
            Self::MoveClock(..) | Self::Transfer(_) => {}
        }
    }
}

/// Injects `faults` random faults, sometimes with a second one overlapping, and requires progress
/// after each.
pub(crate) async fn run_nemesis(run: &mut Run, faults: usize) {
    for _ in 0..faults {
        let leader = run.cluster.leader().await;
        let [fault, other] = [(); 2].map(|()| Fault::draw(&mut run.rng, &run.cluster, leader));
        let other = (run.rng.chance(1, 3) && fault.is_compatible(&other)).then_some(other);
        let duration = Duration::from_millis(run.rng.range(DURATION_MS));
        println!("{}: {fault:?}, {other:?} for {duration:?}; {leader} leads", run.name());
        fault.inject(&mut run.cluster).await;
        if let Some(other) = &other {
            sleep(duration / 2).await;
            other.inject(&mut run.cluster).await;
        }
        sleep(duration).await;
        fault.heal(&mut run.cluster).await;
        if let Some(other) = &other {
            sleep(duration / 2).await;
            other.heal(&mut run.cluster).await;
        }
        run.cluster.settle().await;
        run.progress(15).await;
    }
}
