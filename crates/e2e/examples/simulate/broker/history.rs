//! The messages of one queue or topic. It passes the clients' observations to the checker in `record`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use sim::{Check, ensure};

use super::record::{Partition, Record, WriteOutcome};

pub(super) struct History {
    pub(super) name: &'static str,
    is_queue: bool,
    record: RefCell<Record>,
    /// The ID that the broker has given each delivered message.
    ids: RefCell<BTreeMap<String, String>>,
    deliveries: Cell<u64>,
}

impl History {
    pub(super) fn of_queue(name: &'static str) -> Self {
        Self { is_queue: true, ..Self::of_topic(name) }
    }

    pub(super) fn of_topic(name: &'static str) -> Self {
        Self {
            name,
            is_queue: false,
            record: RefCell::default(),
            ids: RefCell::default(),
            deliveries: Cell::new(0),
        }
    }

    pub(super) const fn is_queue(&self) -> bool {
        self.is_queue
    }

    /// Records what the producer of a message knows now.
    pub(super) fn sent(&self, body: &str, outcome: WriteOutcome) {
        let mut record = self.record.borrow_mut();
        record.channel(self.is_queue).sent.insert(body.to_owned(), outcome);
        record.acknowledged += u64::from(outcome == WriteOutcome::Done);
    }

    /// Records the position that a producer or a reader has seen.
    pub(super) fn stored_at(&self, partition: u64, offset: u64, body: &str) -> Check {
        let mut record = self.record.borrow_mut();
        let known = record.offsets.entry((partition, offset)).or_insert_with(|| body.to_owned());
        ensure!(known == body, "{}: {partition}:{offset} was {known}, and is {body}", self.name);
        Ok(())
    }

    /// Records a delivery to a request that was sent at `started`. A second `id` reveals a second copy.
    pub(super) fn delivered(&self, body: &str, id: &str, started: Duration) -> Check {
        let name = self.name;
        let mut record = self.record.borrow_mut();
        let outcome = record.channel(self.is_queue).sent.get(body).copied();
        // The outcome of a transaction's record changes later, so the final check would miss this.
        ensure!(
            outcome != Some(WriteOutcome::Rejected),
            "{name}: {body} is not committed, but came"
        );
        record.delivered(self.is_queue, body, started);
        self.deliveries.set(self.deliveries.get() + 1);
        let mut ids = self.ids.borrow_mut();
        let known = ids.entry(body.to_owned()).or_insert_with(|| id.to_owned());
        ensure!(known == id, "{name}: {body} is stored twice, as {known} and as {id}");
        Ok(())
    }

    pub(super) fn acked(&self, body: &str, now: Duration) {
        self.record.borrow_mut().acked(self.is_queue, body, now);
    }

    pub(super) const fn deliveries(&self) -> u64 {
        self.deliveries.get()
    }

    /// Fails while an acknowledged message has not been delivered.
    pub(super) fn check_delivered(&self) -> Check {
        let mut record = self.record.borrow_mut();
        if record.missing() == 0 {
            return Ok(());
        }
        let channel = &*record.channel(self.is_queue);
        let sent = channel.sent.iter().filter(|(_, outcome)| **outcome == WriteOutcome::Done);
        let bodies = sent.map(|(body, _)| body);
        let missing: Vec<_> =
            bodies.filter(|body| !channel.delivered.contains_key(*body)).collect();
        Err(format!("{}: the acknowledged messages {missing:?} never came", self.name))
    }

    /// Checks the whole history. `stored` has the final contents of a topic's partitions.
    pub(super) fn check(&self, stored: &[Partition]) -> Check {
        let name = self.name;
        let record = self.record.borrow();
        let checked = record.check(stored).map_err(|anomaly| format!("{name}: {anomaly}"))?;
        tracing::info!(name, acknowledged = record.acknowledged, ?checked, "the history is valid");
        Ok(())
    }
}
