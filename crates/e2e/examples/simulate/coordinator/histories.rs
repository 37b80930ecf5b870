//! One watch of all keys per member. It reads the member's history before a compaction removes it.

use std::cell::RefCell;
use std::rc::Rc;

use sim::watch::{Event, Watched};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};

use super::load::endpoint::Endpoint;
use super::load::watchers::follow_and_report;
use crate::progress::Progress;

/// The revision up to which each member's history has been read.
pub(super) type Positions = Rc<RefCell<Vec<u64>>>;

pub(super) struct Histories {
    goal: watch::Sender<Option<u64>>,
    positions: Positions,
    watches: Vec<JoinHandle<Watched>>,
}

impl Histories {
    pub(super) fn start(endpoints: &[Endpoint], progress: &Progress) -> Self {
        let goal = watch::Sender::new(None);
        let positions = Rc::new(RefCell::new(vec![0; endpoints.len()]));
        let start = |endpoint: &Endpoint| {
            let member = endpoint.number;
            let successes = progress.client("watch", member);
            let positions = Rc::clone(&positions);
            let mut report = move |revision| {
                let previous = std::mem::replace(&mut positions.borrow_mut()[member], revision);
                if revision > previous {
                    successes.record();
                }
            };
            let name = format!("history of member {}", member + 1);
            let endpoints = vec![endpoint.clone()];
            let goal = goal.subscribe();
            spawn_local(
                async move { follow_and_report(name, endpoints, "", goal, &mut report).await },
            )
        };
        let watches = endpoints.iter().map(start).collect();
        Self { goal, positions, watches }
    }

    pub(super) fn positions(&self) -> Positions {
        Rc::clone(&self.positions)
    }

    /// Waits until each member has sent every change up to the revision `last`, and returns those.
    pub(super) async fn through(self, last: u64) -> Vec<Vec<Event>> {
        self.goal.send_replace(Some(last));
        let mut histories = Vec::new();
        for watch in self.watches {
            let mut events = watch.await.unwrap().events;
            events.retain(|event| event.revision <= last);
            histories.push(events);
        }
        histories
    }
}
