//! The history of the broker workload, and its checker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The stored messages by offset. A restore leaves a gap in the offsets.
pub(crate) type Partition = BTreeMap<u64, String>;

/// The outcome of a send or publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    /// Acknowledged.
    Done,
    /// Rejected, and certainly not stored.
    Rejected,
    /// Indeterminate.
    Unknown,
}

/// The messages of the queue or of the subscription.
#[derive(Default)]
pub(super) struct Channel {
    pub(super) sent: BTreeMap<String, WriteOutcome>,
    /// The delivery count of each message.
    pub(super) delivered: BTreeMap<String, u64>,
    /// The time at which each message's ack was confirmed.
    acked: BTreeMap<String, Duration>,
}

#[derive(Default)]
pub(crate) struct Record {
    pub(super) queue: Channel,
    pub(super) topic: Channel,
    /// The published messages by partition and offset.
    pub(super) offsets: BTreeMap<(u64, u64), String>,
    pub(crate) acknowledged: u64,
    anomalies: Vec<String>,
}

/// Statistics of a valid history.
#[derive(Debug)]
#[expect(dead_code, reason = "read only through `Debug`")]
pub(crate) struct Checked {
    sends: usize,
    publishes: usize,
    unknown: usize,
    denied: usize,
    delivered: usize,
    duplicates: u64,
    stored: usize,
}

impl Channel {
    /// Records a delivery to a request made at `started`. Returns an anomaly if the message was
    /// already acked then.
    fn deliver(&mut self, body: &str, started: Duration) -> Option<String> {
        *self.delivered.entry(body.to_owned()).or_default() += 1;
        let acked = self.acked.get(body).filter(|acked| **acked < started)?;
        Some(format!("{body} was acked at {acked:?} and delivered again, requested at {started:?}"))
    }

    fn count(&self, outcome: WriteOutcome) -> usize {
        self.sent.values().filter(|recorded| **recorded == outcome).count()
    }

    fn missing(&self) -> usize {
        let done = self.sent.iter().filter(|(_, outcome)| **outcome == WriteOutcome::Done);
        done.filter(|(body, _)| !self.delivered.contains_key(*body)).count()
    }

    fn check(&self, name: &str) -> Result<(), String> {
        for body in self.delivered.keys() {
            match self.sent.get(body) {
                None => return Err(format!("{name}: {body} was delivered but never sent")),
                Some(WriteOutcome::Rejected) => {
                    return Err(format!("{name}: {body} was denied, and came"));
                }
                Some(WriteOutcome::Done | WriteOutcome::Unknown) => (),
            }
        }
        match self.missing() {
            0 => Ok(()),
            missing => Err(format!("{name}: {missing} acknowledged messages never came")),
        }
    }
}

impl Record {
    pub(super) fn channel(&mut self, is_queue: bool) -> &mut Channel {
        if is_queue { &mut self.queue } else { &mut self.topic }
    }

    pub(super) fn delivered(&mut self, is_queue: bool, body: &str, started: Duration) {
        let anomaly = self.channel(is_queue).deliver(body, started);
        self.anomalies.extend(anomaly);
    }

    pub(super) fn acked(&mut self, is_queue: bool, body: &str, now: Duration) {
        self.channel(is_queue).acked.entry(body.to_owned()).or_insert(now);
    }

    /// Returns the number of acknowledged messages that have not been delivered yet.
    pub(super) fn missing(&self) -> usize {
        self.queue.missing() + self.topic.missing()
    }

    /// Checks the history against the final contents of the partitions.
    pub(crate) fn check(&self, stored: &[Partition]) -> Result<Checked, String> {
        if let Some(anomaly) = self.anomalies.first() {
            return Err(format!("{anomaly}; and {} more", self.anomalies.len() - 1));
        }
        self.queue.check("queue")?;
        self.topic.check("topic")?;
        let mut all = BTreeSet::new();
        for body in stored.iter().flat_map(Partition::values) {
            match self.topic.sent.get(body) {
                None => return Err(format!("{body} is stored but was never published")),
                Some(WriteOutcome::Rejected) => {
                    return Err(format!("{body} was denied, and is kept"));
                }
                Some(WriteOutcome::Done | WriteOutcome::Unknown) => (),
            }
            if !all.insert(body) {
                return Err(format!("{body} is kept twice"));
            }
        }
        for ((partition, offset), body) in &self.offsets {
            let actual = stored.get(*partition as usize).and_then(|all| all.get(offset));
            if actual != Some(body) {
                return Err(format!("{partition}:{offset} was {body}, and is {actual:?}"));
            }
        }
        for one in stored {
            check_order(one)?;
        }
        let again =
            |channel: &Channel| channel.delivered.values().map(|times| times - 1).sum::<u64>();
        Ok(Checked {
            sends: self.queue.count(WriteOutcome::Done),
            publishes: self.topic.count(WriteOutcome::Done),
            unknown: self.queue.count(WriteOutcome::Unknown)
                + self.topic.count(WriteOutcome::Unknown),
            denied: self.queue.count(WriteOutcome::Rejected)
                + self.topic.count(WriteOutcome::Rejected),
            delivered: self.queue.delivered.len() + self.topic.delivered.len(),
            duplicates: again(&self.queue) + again(&self.topic),
            stored: all.len(),
        })
    }
}

/// Checks that the messages of each idempotent producer are stored in order and without gaps.
fn check_order(stored: &Partition) -> Result<(), String> {
    let mut next: BTreeMap<&str, u64> = BTreeMap::new();
    for body in stored.values() {
        let Some((producer, number)) = body.split_once('#') else { continue };
        let expected = next.entry(producer).or_default();
        if number.parse() != Ok(*expected) {
            return Err(format!("{body} is kept, {producer}#{expected} was to come"));
        }
        *expected += 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published(bodies: &[(&str, WriteOutcome)]) -> Record {
        let mut record = Record::default();
        for (body, outcome) in bodies {
            record.topic.sent.insert((*body).to_owned(), *outcome);
            if *outcome == WriteOutcome::Done {
                record.delivered(false, body, Duration::ZERO);
            }
        }
        record
    }

    fn anomaly(record: &Record, stored: &[&str]) -> Option<String> {
        record.check(&[(0..).zip(stored.iter().map(|body| (*body).to_owned())).collect()]).err()
    }

    #[test]
    fn checker_detects_every_kind_of_anomaly() {
        let record = published(&[
            ("p#0", WriteOutcome::Done),
            ("p#1", WriteOutcome::Unknown),
            ("x", WriteOutcome::Rejected),
        ]);
        assert_eq!(anomaly(&record, &["p#0", "p#1"]), None);
        assert!(anomaly(&record, &["p#1", "p#0"]).unwrap().contains("was to come"));
        assert!(anomaly(&record, &["p#0", "p#0"]).unwrap().contains("kept twice"));
        assert!(anomaly(&record, &["p#0", "x"]).unwrap().contains("was denied"));
        assert!(anomaly(&record, &["p#0", "y"]).unwrap().contains("never published"));
        let mut moved = published(&[("a", WriteOutcome::Done)]);
        moved.offsets.insert((0, 1), "a".to_owned());
        assert!(anomaly(&moved, &["a"]).unwrap().contains("0:1 was a"));
        let mut lost = published(&[]);
        lost.queue.sent.insert("s".to_owned(), WriteOutcome::Done);
        assert!(anomaly(&lost, &[]).unwrap().contains("never came"));
        let mut again = published(&[("a", WriteOutcome::Done)]);
        again.acked(false, "a", Duration::from_secs(1));
        again.delivered(false, "a", Duration::from_secs(1));
        assert_eq!(anomaly(&again, &["a"]), None, "the delivery may have been in flight");
        again.delivered(false, "a", Duration::from_secs(2));
        assert!(anomaly(&again, &["a"]).unwrap().contains("delivered again"));
    }
}
