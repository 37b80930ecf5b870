//! Counts the commands and the bytes of all connections, for `INFO` and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use mutex::{Mutex, MutexGuard};
use redis::CommandStatistics;
use telemetry::metrics::{Counter, Family, Registry};

/// The totals of one command.
pub(super) struct CommandUsage {
    name: &'static str,
    /// Its index among the commands that clients have used. Unlike a name, it fits into an atomic.
    pub(super) number: usize,
    pub(super) calls: Counter,
    nanoseconds: AtomicU64,
}

impl CommandUsage {
    pub(super) fn add_time(&self, duration: Duration) {
        self.nanoseconds.fetch_add(duration.as_nanos() as u64, Relaxed);
    }
}

/// The totals of a node.
pub(super) struct Usage {
    calls: Family<Counter>,
    commands: Mutex<Vec<Arc<CommandUsage>>>,
    pub(super) input_bytes: AtomicU64,
    pub(super) output_bytes: AtomicU64,
}

impl Usage {
    pub(super) fn new(registry: &Registry) -> Self {
        Self {
            calls: registry.counters(
                "redis_server_commands",
                "Redis commands by name",
                &["command"],
            ),
            commands: Mutex::default(),
            input_bytes: AtomicU64::default(),
            output_bytes: AtomicU64::default(),
        }
    }

    fn commands(&self) -> MutexGuard<'_, Vec<Arc<CommandUsage>>> {
        self.commands.lock()
    }

    fn command(&self, name: &'static str) -> Arc<CommandUsage> {
        let mut commands = self.commands();
        if let Some(command) = commands.iter().find(|command| command.name == name) {
            return Arc::clone(command);
        }
        let command = Arc::new(CommandUsage {
            name,
            number: commands.len(),
            calls: self.calls.with(&[name]),
            nanoseconds: AtomicU64::default(),
        });
        commands.push(Arc::clone(&command));
        command
    }

    pub(super) fn command_name(&self, number: usize) -> Option<&'static str> {
        self.commands().get(number).map(|command| command.name)
    }

    pub(super) fn command_statistics(&self) -> Vec<CommandStatistics> {
        let describe = |command: &Arc<CommandUsage>| {
            let mut statistics = CommandStatistics::default();
            statistics.name = command.name;
            statistics.calls = command.calls.get();
            statistics.duration = Duration::from_nanos(command.nanoseconds.load(Relaxed));
            statistics
        };
        self.commands().iter().map(describe).collect()
    }
}

/// The totals of the commands that one connection has used. A lookup in [`Usage`] takes a lock.
#[derive(Default)]
pub(super) struct UsageCache {
    /// By the address and the length of the name, which are cheaper to compare than its text.
    commands: BTreeMap<(usize, usize), Arc<CommandUsage>>,
}

impl UsageCache {
    pub(super) fn command(&mut self, usage: &Usage, name: &'static str) -> &CommandUsage {
        let key = (name.as_ptr().addr(), name.len());
        self.commands.entry(key).or_insert_with(|| usage.command(name))
    }
}

/// Groups consecutive equal names, so that a pipeline updates the shared totals once per group.
pub(super) fn runs(
    names: impl Iterator<Item = &'static str>,
) -> impl Iterator<Item = (&'static str, u32)> {
    let mut names = names.peekable();
    std::iter::from_fn(move || {
        let name = names.next()?;
        let mut count = 1;
        while names.next_if_eq(&name).is_some() {
            count += 1;
        }
        Some((name, count))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_count_consecutive_commands() {
        let found: Vec<_> = runs(["get", "get", "set", "get"].into_iter()).collect();
        assert_eq!(found, [("get", 2), ("set", 1), ("get", 1)]);
    }
}
