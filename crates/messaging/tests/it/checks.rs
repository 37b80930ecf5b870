//! History checker for the delivery guarantees of one queue, as seen by its producers and
//! consumers.

use std::collections::{BTreeMap, BTreeSet};

/// One delivery, as seen by its consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservedDelivery {
    pub(crate) body: u64,
    pub(crate) id: u64,
    pub(crate) delivery: u32,
    pub(crate) group: Option<u64>,
}

/// The history of one queue.
#[derive(Default)]
pub(crate) struct History {
    /// The message ID of each acknowledged send, by body.
    sent: BTreeMap<u64, u64>,
    /// Messages that were acked or discarded.
    settled: BTreeSet<u64>,
    /// Each message's highest delivery count that was reported to the log.
    reported: BTreeMap<u64, u32>,
    /// Each message's deliveries that may have failed: all except those released without an
    /// attempt.
    tried: BTreeMap<u64, u32>,
    /// The message IDs of each message group.
    groups: BTreeMap<u64, BTreeSet<u64>>,
}

impl History {
    pub(crate) fn sent(&mut self, body: u64, id: u64, group: Option<u64>) -> Result<(), String> {
        if let Some(group) = group {
            self.groups.entry(group).or_default().insert(id);
        }
        if self.sent.values().any(|other| *other == id) {
            Err(format!("id {id} was assigned twice"))
        } else {
            self.sent.insert(body, id);
            Ok(())
        }
    }

    /// Checks a delivery. `others` are the earlier messages of the same batch.
    pub(crate) fn delivered(
        &mut self,
        observed: ObservedDelivery,
        others: &[u64],
    ) -> Result<(), String> {
        let ObservedDelivery { body, id, delivery, group } = observed;
        if self.sent.get(&body) != Some(&id) {
            return Err(format!("message {id} with body {body} was never sent"));
        }
        if self.settled.contains(&id) {
            return Err(format!("message {id} was delivered after it was settled"));
        }
        let reported = self.reported.get(&id).copied().unwrap_or(0);
        if delivery <= reported {
            return Err(format!("delivery {delivery} of message {id} after {reported} were known"));
        }
        *self.tried.entry(id).or_default() += 1;
        let earlier = group.and_then(|group| self.groups.get(&group));
        let earlier = earlier.into_iter().flat_map(|ids| ids.range(..id));
        match earlier
            .copied()
            .find(|other| !self.settled.contains(other) && !others.contains(other))
        {
            Some(other) => Err(format!("message {id} overtook {other} of its group")),
            None => Ok(()),
        }
    }

    pub(crate) fn settled(&mut self, id: u64) -> Result<(), String> {
        if self.settled.insert(id) {
            Ok(())
        } else {
            Err(format!("message {id} was settled twice"))
        }
    }

    /// Records that a consumer released a message without attempting it.
    pub(crate) fn untried(&mut self, id: u64) {
        *self.tried.entry(id).or_default() -= 1;
    }

    /// Checks that a discarded message was attempted at least `failures` times.
    pub(crate) fn discarded(&self, id: u64, failures: u32) -> Result<(), String> {
        match self.tried.get(&id) {
            Some(tried) if failures <= *tried => Ok(()),
            tried => Err(format!("message {id} was discarded after {tried:?} tries")),
        }
    }

    pub(crate) fn reported(&mut self, id: u64, attempts: u32) {
        let highest = self.reported.entry(id).or_default();
        *highest = attempts.max(*highest);
    }

    pub(crate) fn is_in(&self, group: u64, id: u64) -> bool {
        self.groups.get(&group).is_some_and(|ids| ids.contains(&id))
    }

    /// Checks that every message is settled, after the queue was drained.
    pub(crate) fn drained(&self) -> Result<(), String> {
        match self.sent.values().find(|id| !self.settled.contains(id)) {
            Some(id) => Err(format!("message {id} was sent but never settled")),
            None => Ok(()),
        }
    }
}
