//! Sequences of faults that random steps almost never produce, in every failover mode.

use crate::cluster::{Bug, Cluster, Failover};
use crate::elections::Isolation;

impl Cluster {
    /// Loses the primary while the other holders of its last quorum writes are down, and promotes a
    /// member that lacks those writes. The holders then return, and later the former primary.
    pub(crate) fn promote_while_holders_are_down(&mut self) {
        let count = self.nodes.len();
        if count < 3 || self.members.are_changing {
            return;
        }
        self.run_without_faults(10);
        let former = self.primary;
        let mut others: Vec<_> = (0..count).filter(|node| *node != former).collect();
        self.rng.shuffle(&mut others);
        let (holders, lagging) = others.split_at(count / 2);
        self.take_down(lagging);
        self.serve(12);
        self.take_down(holders);
        self.take_down(&[former]);
        self.bring_back(lagging);
        match self.failover {
            Failover::Operator => self.replace_primary(),
            Failover::Members => self.campaign(lagging[0]),
        }
        self.serve(6);
        self.bring_back(holders);
        self.serve(12);
        self.bring_back(&[former]);
    }

    /// Crashes nodes. The partition keeps them out of the group if a step restarts them.
    fn take_down(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.crash(node);
            self.nodes[node].isolation = Isolation::Partitioned;
        }
    }

    fn bring_back(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.nodes[node].isolation = Isolation::None;
            self.start(node);
        }
    }

    /// Fails a sync, which ends the process, and restarts the node without a power cut. It finds the
    /// unsynced writes in the page cache, and must write them again before it relies on them.
    pub(crate) fn fail_sync_and_restart(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        if state.pending.is_empty() {
            return;
        }
        let written = state.written_index.take().unwrap_or_else(|| state.synced_index());
        while state.sync().is_some() {}
        self.crash(node);
        if self.bug == Some(Bug::TrustsPageCache) {
            self.nodes[node].written_index = Some(written);
        }
        self.start(node);
    }
}
