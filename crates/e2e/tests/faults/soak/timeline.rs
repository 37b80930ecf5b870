//! The faults, client results and resource samples of a soak run, by seconds since its start.

use std::ops::Range;

use mutex::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::deployment::Service;
use super::resources::Sample;

pub(super) struct Timeline {
    started: Instant,
    events: Mutex<Events>,
}

#[derive(Default)]
pub(super) struct Events {
    /// In order of completion.
    pub(super) writes: Vec<Write>,
    pub(super) faults: Vec<FaultPeriod>,
    pub(super) samples: Vec<Sample>,
}

pub(super) struct Write {
    pub(super) service: Service,
    pub(super) node: usize,
    pub(super) time: Range<f64>,
    pub(super) is_acknowledged: bool,
}

pub(super) struct FaultPeriod {
    pub(super) service: Service,
    pub(super) label: String,
    /// Ends when all nodes have recovered.
    pub(super) time: Range<f64>,
}

impl Timeline {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), events: Mutex::default() }
    }

    pub(super) fn now(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    pub(super) fn events(&self) -> MutexGuard<'_, Events> {
        self.events.lock()
    }

    pub(super) fn record_write(
        &self,
        service: Service,
        node: usize,
        started: f64,
        is_acknowledged: bool,
    ) {
        let mut events = self.events();
        events.writes.push(Write { service, node, time: started..self.now(), is_acknowledged });
    }

    /// Returns the times at which any of `nodes` acknowledged a write that was sent after `since`.
    pub(super) fn acknowledgements(
        &self,
        service: Service,
        nodes: &[usize],
        since: f64,
    ) -> Vec<f64> {
        let events = self.events();
        let writes = events.writes.iter().filter(|write| write.time.start > since);
        writes
            .filter(|write| write.service == service && nodes.contains(&write.node))
            .filter(|write| write.is_acknowledged)
            .map(|write| write.time.end)
            .collect()
    }

    /// Returns the longest time after `since` in which none of `nodes` acknowledged a write.
    pub(super) fn longest_outage(&self, service: Service, nodes: &[usize], since: f64) -> f64 {
        let times = [vec![since], self.acknowledgements(service, nodes, since), vec![self.now()]];
        times.concat().windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max)
    }
}
