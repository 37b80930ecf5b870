//! Moves leadership away from a node whose links are saturated and much slower than those between its peers.
//!
//! Such a node still reaches a majority, so Raft keeps it, and it limits every client to the rate of its
//! link. As a follower it delays only its own clients. If all links are equally slow, it stays.

use std::collections::BTreeMap;

use consensus::{GroupId, NodeId, Raft};
use tokio::time::{Duration, Instant};

use super::Driver;
use crate::transport::{LinkQuality, Load, PeerReport};

/// Consecutive periods with slow links after which this node counts as slow.
const SLOW_PERIODS: u32 = 3;
/// A slow link has this many times the delay of the peer's best other link, and of this node's timers.
const SLOW_FACTOR: u32 = 4;
/// Time without a slow link after which this node may lead again. Only load shows whether the link has
/// recovered, so each attempt can throttle the clients for a few periods.
const RECOVERY_TIME: Duration = Duration::from_secs(120);
/// Maximum duration of a round of transfers. A group accepts no writes until its target has the whole log.
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct SlowLinkPolicy {
    period: Duration,
    period_start: Instant,
    /// The longest delay of the driver's timer in this period. A lack of CPU time delays receipts too.
    timer_delay: Duration,
    slow_periods: u32,
    slow_until: Option<Instant>,
    /// The peers that have a link to another node, and are not slow themselves.
    successors: Vec<NodeId>,
    /// The targets of the transfers of the current round that still lack entries.
    transfers: BTreeMap<GroupId, NodeId>,
    round_start: Instant,
    transfer_at: Instant,
}

impl SlowLinkPolicy {
    /// Creates a policy whose periods last one election timeout.
    pub(super) fn new(election_timeout: Duration) -> Self {
        let now = Instant::now();
        Self {
            period: election_timeout,
            period_start: now,
            timer_delay: Duration::ZERO,
            slow_periods: 0,
            slow_until: None,
            successors: Vec::new(),
            transfers: BTreeMap::new(),
            round_start: now,
            transfer_at: now,
        }
    }

    pub(super) fn note_woken(&mut self, due: Instant, now: Instant) {
        self.timer_delay = self.timer_delay.max(now.saturating_duration_since(due));
    }

    /// Returns true if this node counts as slow after a period with these `links`.
    fn end_period(&mut self, links: &[LinkQuality], now: Instant) -> bool {
        let timer_delay = std::mem::take(&mut self.timer_delay);
        let slow = links.iter().filter(|link| is_slow(link, timer_delay)).count();
        let has_good_link =
            links.iter().any(|link| link.outbound.load.max(link.report.stream.load) == Load::Busy);
        // One slow link may be the fault of its other end.
        self.slow_periods = if slow >= 2 && !has_good_link { self.slow_periods + 1 } else { 0 };
        if self.slow_periods >= SLOW_PERIODS || (self.slow_until.is_some() && slow > 0) {
            self.slow_until = Some(now + RECOVERY_TIME);
        }
        self.slow_until.take_if(|until| now >= *until);
        let connected = links.iter().filter(|link| link.report.best_other_delay.is_some());
        self.successors = connected.map(|link| link.node).collect();
        self.period_start = now;
        self.slow_until.is_some()
    }
}

fn is_slow(link: &LinkQuality, timer_delay: Duration) -> bool {
    let Some(usual_delay) = link.report.best_other_delay else { return false };
    let limit = SLOW_FACTOR * usual_delay.max(timer_delay);
    let streams = [link.outbound, link.report.stream];
    streams.iter().any(|stream| stream.load == Load::Saturated && stream.delay >= limit)
}

/// Chooses an up-to-date voter among `successors`, if they form a majority without this node.
fn successor(group: GroupId, raft: &Raft, successors: &[NodeId]) -> Option<NodeId> {
    let mut status = raft.status();
    let voters = &status.membership.voters;
    status.peers.retain(|peer| {
        peer.reachable && voters.contains(&peer.node) && successors.contains(&peer.node)
    });
    if 2 * status.peers.len() <= voters.len() {
        return None;
    }
    status.peers.retain(|peer| peer.matched >= status.commit);
    // The group's ID spreads the leaders.
    let choice = (group.0 as usize).checked_rem(status.peers.len())?;
    Some(status.peers[choice].node)
}

impl Driver {
    pub(super) fn step_down_if_link_is_slow(&mut self, now: Instant) {
        if now - self.slow_link.period_start >= self.slow_link.period {
            self.compare_links(now);
        }
        if self.slow_link.slow_until.is_some() && now >= self.slow_link.transfer_at {
            self.transfer_from_slow_link(now);
        }
    }

    fn compare_links(&mut self, now: Instant) {
        let links = self.transport.measure_links(now - self.slow_link.period_start);
        let is_slow = self.slow_link.end_period(&links, now);
        match (self.transport.is_slow(), is_slow) {
            (false, true) => tracing::warn!(
                "this node's links are much slower than those between its peers; avoiding leadership"
            ),
            (true, false) => tracing::info!("this node's links are no longer saturated"),
            _ => {}
        }
        self.transport.set_slow(is_slow);
        for link in &links {
            let others = links.iter().filter(|other| other.node != link.node && !is_slow);
            let best_other_delay = others.map(|other| other.outbound.delay).min();
            let report = PeerReport { stream: link.outbound, best_other_delay };
            self.transport.report_to(link.node, report);
        }
    }

    /// Starts a round of transfers, or renews those that would expire while their entries are in flight.
    fn transfer_from_slow_link(&mut self, now: Instant) {
        let policy = &mut self.slow_link;
        if policy.transfers.is_empty() {
            policy.round_start = now;
            for (group, raft) in self.multi.groups().filter(|(_, raft)| raft.is_leader()) {
                if let Some(target) = successor(group, raft, &policy.successors) {
                    policy.transfers.insert(group, target);
                }
            }
        } else if now - policy.round_start >= ROUND_TIMEOUT {
            policy.transfers.clear();
        }
        policy.transfers.retain(|group, target| {
            let Some(raft) = self.multi.touch(*group) else { return false };
            let is_running = raft.transfer(*target).is_ok();
            is_running && raft.lags().any(|(node, lag)| node == *target && lag > 0)
        });
        let pause = if policy.transfers.is_empty() { ROUND_PAUSE } else { policy.period / 2 };
        policy.transfer_at = now + pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a link with a delay of 100 ms, whose other end has a link of `other_ms` too.
    fn link(load: Load, other_ms: u64) -> LinkQuality {
        let best_other_delay = Some(Duration::from_millis(other_ms));
        let report = PeerReport { best_other_delay, ..PeerReport::default() };
        let mut outbound = report.stream;
        outbound.delay = Duration::from_millis(100);
        outbound.load = load;
        LinkQuality { node: NodeId(2), outbound, report }
    }

    fn becomes_slow(links: &[LinkQuality], timer_delay_ms: u64) -> bool {
        let mut policy = SlowLinkPolicy::new(Duration::from_secs(1));
        let now = Instant::now();
        (0..SLOW_PERIODS).any(|_| {
            policy.note_woken(now, now + Duration::from_millis(timer_delay_ms));
            policy.end_period(links, now)
        })
    }

    #[test]
    fn node_is_slow_only_if_its_own_links_explain_the_delay() {
        let slow = link(Load::Saturated, 1);
        assert!(becomes_slow(&[slow, slow], 1));
        assert!(!becomes_slow(&[slow, slow], 50), "the node lacks CPU time");
        assert!(!becomes_slow(&[slow, link(Load::Idle, 1)], 1), "one peer is slow");
        assert!(!becomes_slow(&[slow, slow, link(Load::Busy, 1)], 1), "two peers are slow");
        assert!(!becomes_slow(&[link(Load::Saturated, 80); 2], 1), "all links are slow");
    }
}
