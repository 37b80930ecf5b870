//! The settings and the workload that the seed selects.

use std::time::Duration;

use raft_node::Config;
use sim::Rng;

/// The space that a command needs besides its payload, in the command and in the WAL's queue.
const OVERHEAD_BYTES: usize = 4 << 10;

/// What happens to the cluster while its clients run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trial {
    /// The nemesis injects faults.
    Faults,
    /// Writes arrive faster than the link of one follower carries them.
    Burst,
    /// A follower returns behind a slow link, and its copy outlasts many snapshots.
    LongCopy,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) trial: Trial,
    /// The largest payload of a client's write.
    pub(super) max_payload_bytes: usize,
    /// The number of newest puts whose log entries the state machine retains.
    pub(super) retained_puts: usize,
    snapshot_entries: u64,
    snapshot_interval: Duration,
}

impl Plan {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let trials = [(Trial::Faults, 6), (Trial::Burst, 1), (Trial::LongCopy, 1)];
        let plan = Self {
            trial: rng.weighted(&trials).unwrap(),
            max_payload_bytes: rng.one_of(&[16, 1 << 10, 16 << 10, 128 << 10, 1 << 20]),
            retained_puts: rng.one_of(&[0, 10, 100]),
            snapshot_entries: rng.one_of(&[5, 20, 100]),
            snapshot_interval: Duration::from_secs(rng.one_of(&[5, 300])),
        };
        match plan.trial {
            Trial::Faults => plan,
            // The follower catches up from the log.
            Trial::Burst => Self {
                max_payload_bytes: 1 << 10,
                snapshot_entries: 1_000,
                snapshot_interval: Duration::from_secs(300),
                ..plan
            },
            Trial::LongCopy => Self {
                max_payload_bytes: 1 << 10,
                retained_puts: usize::MAX,
                snapshot_entries: 5,
                ..plan
            },
        }
    }

    /// Returns the settings of a member. A WAL segment holds only a few of the largest commands.
    pub(super) fn config(&self) -> Config {
        let largest = if self.trial == Trial::Faults { self.max_payload_bytes } else { 1 << 20 };
        let mut config = Config::new("/data".into());
        config.snapshot_entries = self.snapshot_entries;
        config.snapshot_interval = self.snapshot_interval;
        config.max_command_bytes = largest + OVERHEAD_BYTES;
        config.wal.queue_bytes = 2 * config.max_command_bytes;
        config.wal.batch_bytes = config.wal.queue_bytes;
        config.wal.cache_bytes = config.wal.queue_bytes;
        config.wal.segment_bytes = (4 * config.wal.queue_bytes as u64).next_multiple_of(4 << 10);
        config.wal.hot_segments = 2;
        config
    }
}
