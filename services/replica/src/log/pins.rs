//! Log pins, similar to PostgreSQL's replication slots: they stop compaction from removing entries
//! that a reader other than a member still needs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use mutex::Mutex;
use replication::Index;
use replication::slots::SlotSet;

/// Maximum number of pins. Further pins have no effect.
const READERS_MAX: usize = 100_000;

/// Maximum number of archives with a pin. A further one replaces the pin that expires first.
const ARCHIVES_MAX: usize = 16;
/// Time for which the log stays pinned after a request of an archiver.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The same on a node that is not the primary, and therefore gets no further requests.
const FORMER_PRIMARY_TIMEOUT: Duration = Duration::from_secs(60);

/// The same for a pin whose archiver has continued with a new base. An archiver sends a request at
/// least every 30 s.
const SUPERSEDED_TIMEOUT: Duration = Duration::from_secs(60);

/// Time for which the log stays pinned for the receiver of an interrupted resync or slot move.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The set of all pins. Clones share it.
#[derive(Clone)]
pub(crate) struct LogPins {
    readers: Arc<Mutex<PinTable>>,
    clock: Clock,
}

#[derive(Default)]
struct PinTable {
    last_id: u64,
    pins: BTreeMap<u64, PinState>,
    /// The pins of continuous backups, by the holder in their cursor.
    archives: BTreeMap<u64, ArchivePin>,
    /// The pins of slot moves. Their sets of slots are disjoint.
    exports: Vec<(SlotSet, ExpiringPin)>,
}

struct ExpiringPin {
    after: Index,
    until: Instant,
}

#[derive(Clone, Copy)]
struct ArchivePin {
    after: Index,
    created: Instant,
    renewed: Instant,
    until: Instant,
}

impl ArchivePin {
    /// Returns true if the requests for `older` ended when this pin began. The pin of another archive,
    /// whose archiver has stopped at any other time, remains.
    fn supersedes(&self, older: &Self) -> bool {
        let handover = self.created.max(older.renewed) - self.created.min(older.renewed);
        older.created < self.created
            && handover <= SUPERSEDED_TIMEOUT
            && self.renewed > older.renewed + SUPERSEDED_TIMEOUT
    }
}

struct PinState {
    after: Index,
    reader: Reader,
    until: Option<Instant>,
}

#[derive(Clone, PartialEq, Eq)]
enum Reader {
    Unnamed,
    /// The non-member follower with this name.
    Follower(Arc<str>),
    /// The snapshot transfer to the node with this name.
    Resync(Arc<str>),
}

/// Retains the entries after an index until it is dropped.
pub(crate) struct LogPin {
    owner: LogPins,
    id: u64,
    linger: Duration,
}

impl LogPins {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { readers: Arc::default(), clock }
    }

    /// Pins the entries after `after`.
    pub(crate) fn pin(&self, after: Index) -> LogPin {
        self.add(after, Reader::Unnamed)
    }

    /// Pins the entries after `after` for a non-member follower.
    pub(crate) fn pin_for_follower(&self, follower: &str, after: Index) -> LogPin {
        self.add(after, Reader::Follower(follower.into()))
    }

    /// Pins the entries after `after` for a snapshot transfer, and releases the pin of the previous attempt
    /// of `receiver`. The pin lingers, so that an interrupted transfer can resume.
    pub(crate) fn pin_for_resync(&self, receiver: &str, after: Index) -> LogPin {
        let reader = Reader::Resync(receiver.into());
        let pin = self.add(after, reader.clone());
        self.readers.lock().pins.retain(|id, other| *id >= pin.id || other.reader != reader);
        pin.lingering(RESUME_TIMEOUT)
    }

    /// Creates or moves the pin of an archive, which expires unless it is renewed.
    pub(crate) fn renew_archive(&self, holder: u64, after: Index) {
        let now = self.clock.now();
        let archives = &mut self.readers.lock().archives;
        let created = archives.get(&holder).map_or(now, |pin| pin.created);
        let pin = ArchivePin { after, created, renewed: now, until: now + ARCHIVE_TIMEOUT };
        archives.retain(|_, older| !pin.supersedes(older));
        archives.insert(holder, pin);
        if archives.len() > ARCHIVES_MAX
            && let Some((&oldest, _)) = archives.iter().min_by_key(|(_, pin)| pin.until)
        {
            archives.remove(&oldest);
        }
    }

    /// Makes the pins of all archives expire soon, because their archivers have moved to another node.
    pub(crate) fn abandon_archives(&self) {
        let until = self.clock.now() + FORMER_PRIMARY_TIMEOUT;
        for pin in self.readers.lock().archives.values_mut() {
            pin.until = pin.until.min(until);
        }
    }

    /// Creates or moves the pin of the move of `slots`, which expires unless it is renewed.
    pub(crate) fn renew_export(&self, slots: SlotSet, after: Index) {
        let until = self.clock.now() + RESUME_TIMEOUT;
        let exports = &mut self.readers.lock().exports;
        exports.retain(|(other, _)| *other != slots && other.intersection(&slots).is_empty());
        exports.push((slots, ExpiringPin { after, until }));
    }

    /// Releases the pins of the moves whose slots are no longer among the `owned` ones.
    pub(crate) fn release_finished_exports(&self, owned: &SlotSet) {
        self.readers.lock().exports.retain(|(slots, _)| owned.has_all(slots));
    }

    fn add(&self, after: Index, reader: Reader) -> LogPin {
        let mut readers = self.readers.lock();
        readers.last_id += 1;
        let id = readers.last_id;
        if readers.pins.len() < READERS_MAX {
            readers.pins.insert(id, PinState { after, reader, until: None });
        }
        LogPin { owner: self.clone(), id, linger: Duration::ZERO }
    }

    /// Returns the last index that the slowest reader has read.
    pub(crate) fn slowest(&self) -> Option<Index> {
        let now = self.clock.now();
        let mut readers = self.readers.lock();
        readers.pins.retain(|_, pin| pin.until.is_none_or(|until| now < until));
        readers.archives.retain(|_, pin| now < pin.until);
        readers.exports.retain(|(_, pin)| now < pin.until);
        let exports = readers.exports.iter().map(|(_, pin)| pin.after);
        let archives = readers.archives.values().map(|pin| pin.after);
        readers.pins.values().map(|pin| pin.after).chain(archives).chain(exports).min()
    }

    /// Returns the non-member followers and the last index of each.
    pub(crate) fn followers(&self) -> Vec<(Arc<str>, Index)> {
        let readers = self.readers.lock();
        let follower = |pin: &PinState| match &pin.reader {
            Reader::Follower(name) => Some((Arc::clone(name), pin.after)),
            Reader::Unnamed | Reader::Resync(_) => None,
        };
        readers.pins.values().filter_map(follower).collect()
    }
}

impl LogPin {
    /// Releases the entries up to and including `after`.
    pub(crate) fn advance(&self, after: Index) {
        if let Some(pin) = self.owner.readers.lock().pins.get_mut(&self.id) {
            pin.after = pin.after.max(after);
        }
    }

    /// Keeps the pin for `linger` after it is dropped, so that the reader can reconnect.
    pub(crate) const fn lingering(mut self, linger: Duration) -> Self {
        self.linger = linger;
        self
    }
}

impl Drop for LogPin {
    fn drop(&mut self) {
        let until = self.owner.clock.now() + self.linger;
        let mut readers = self.owner.readers.lock();
        match readers.pins.get_mut(&self.id) {
            Some(pin) if !self.linger.is_zero() => pin.until = Some(until),
            _ => drop(readers.pins.remove(&self.id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_pin_follows_its_holder_and_expires() {
        let clock = Clock::manual(0);
        let pins = LogPins::new(clock.clone());
        pins.renew_archive(1, Index(3));
        pins.renew_archive(2, Index(4));
        clock.advance(ARCHIVE_TIMEOUT / 2);
        pins.renew_archive(1, Index(9));
        assert_eq!(pins.slowest(), Some(Index(4)));
        clock.advance(ARCHIVE_TIMEOUT / 2);
        assert_eq!(pins.slowest(), Some(Index(9)));
        clock.advance(ARCHIVE_TIMEOUT / 2);
        assert_eq!(pins.slowest(), None);
    }

    #[test]
    fn new_base_releases_pin_of_its_predecessor_but_not_that_of_stopped_archiver() {
        const INTERVAL: Duration = Duration::from_secs(30);
        for (idle_intervals, expected) in [(0, 9), (1, 9), (3, 3)] {
            let clock = Clock::manual(0);
            let pins = LogPins::new(clock.clone());
            pins.renew_archive(1, Index(2));
            clock.advance(INTERVAL);
            pins.renew_archive(1, Index(3));
            clock.advance(INTERVAL * idle_intervals);
            pins.renew_archive(2, Index(4));
            clock.advance(INTERVAL);
            pins.renew_archive(2, Index(5));
            assert_eq!(pins.slowest(), Some(Index(3)));
            clock.advance(2 * INTERVAL);
            pins.renew_archive(2, Index(9));
            assert_eq!(pins.slowest(), Some(Index(expected)), "{idle_intervals}");
        }
    }

    #[test]
    fn abandoned_archive_pin_expires_early_unless_renewed() {
        let clock = Clock::manual(0);
        let pins = LogPins::new(clock.clone());
        pins.renew_archive(1, Index(3));
        pins.renew_archive(2, Index(4));
        pins.abandon_archives();
        clock.advance(FORMER_PRIMARY_TIMEOUT / 2);
        pins.abandon_archives();
        pins.renew_archive(2, Index(9));
        assert_eq!(pins.slowest(), Some(Index(3)));
        clock.advance(FORMER_PRIMARY_TIMEOUT / 2);
        assert_eq!(pins.slowest(), Some(Index(9)));
    }

    #[test]
    fn export_pin_outlasts_absent_receiver_and_ends_with_move() {
        let clock = Clock::manual(0);
        let pins = LogPins::new(clock.clone());
        let slots = |text: &str| text.parse::<SlotSet>().unwrap();
        pins.renew_export(slots("0-9"), Index(3));
        pins.renew_export(slots("0-9"), Index(5));
        pins.renew_export(slots("10-19"), Index(7));
        clock.advance(Duration::from_secs(11 * 60));
        assert_eq!(pins.slowest(), Some(Index(5)));
        pins.release_finished_exports(&slots("10-1023"));
        assert_eq!(pins.slowest(), Some(Index(7)));
        clock.advance(RESUME_TIMEOUT);
        assert_eq!(pins.slowest(), None);
    }

    #[test]
    fn resumed_resync_releases_pin_of_its_interrupted_attempt_only() {
        let clock = Clock::manual(0);
        let pins = LogPins::new(clock.clone());
        drop(pins.pin_for_resync("replica-2", Index(3)));
        drop(pins.pin_for_resync("replica-3", Index(7)));
        assert_eq!(pins.slowest(), Some(Index(3)));
        let half_open = pins.pin_for_resync("replica-2", Index(4));
        let last = pins.pin_for_resync("replica-2", Index(5));
        drop(half_open);
        assert_eq!(pins.slowest(), Some(Index(5)));
        assert!(pins.followers().is_empty());
        drop(last.lingering(Duration::ZERO));
        assert_eq!(pins.slowest(), Some(Index(7)));
        clock.advance(RESUME_TIMEOUT);
        assert_eq!(pins.slowest(), None);
    }

    #[test]
    fn slowest_or_lingering_pin_retains_log() {
        let clock = Clock::manual(0);
        let pins = LogPins::new(clock.clone());
        assert_eq!(pins.slowest(), None);
        let slow = pins.pin_for_follower("replica-4", Index(3));
        let fast = pins.pin(Index(7));
        slow.advance(Index(5));
        assert_eq!(pins.slowest(), Some(Index(5)));
        assert_eq!(pins.followers(), [("replica-4".into(), Index(5))]);
        drop(slow);
        assert_eq!(pins.slowest(), Some(Index(7)));
        drop(fast.lingering(Duration::from_secs(60)));
        clock.advance(Duration::from_secs(59));
        assert_eq!(pins.slowest(), Some(Index(7)));
        clock.advance(Duration::from_secs(1));
        assert_eq!(pins.slowest(), None);
    }
}
