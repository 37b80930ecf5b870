//! Collects the measurements for `INFO`. None of them takes longer with more keys.

use std::fs;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use api::auth::Role;
use chassis::Caller;
use redis::{DatabaseStatistics, Statistics};

use super::Server;
use crate::replica::key_counts::visible_counts;
use crate::store::engine::key_counts::KeyCounts;

/// The unit of the CPU times in `/proc`, which is Linux's `USER_HZ`.
const TICK_MS: u64 = 10;
/// The number of fields between the program's name and `utime` in `/proc/self/stat`. `stime` follows.
const FIELDS_BEFORE_CPU_TIMES: usize = 11;

impl Server {
    /// As with `DBSIZE`, a token must not learn the number of keys that it cannot read.
    pub(super) fn statistics(&self, caller: &Caller) -> Statistics {
        let view = self.replica.view();
        let mut statistics = Statistics::default();
        statistics.run_id = Some(self.run_id.clone());
        add_process(&mut statistics);
        if let Some(counts) = visible_counts(&view) {
            statistics.data_bytes = Some(counts.bytes());
            statistics.peak_data_bytes = Some(counts.bytes().max(view.key_statistics.peak_bytes));
            if caller.may_all(Role::Read).is_ok() {
                statistics.databases = databases(&counts, self.replica.now_ms());
            }
        }
        self.blocked.count_awaited_keys(&mut statistics);
        statistics.accepted_connections = self.clients.accepted_count();
        statistics.input_bytes = self.usage.input_bytes.load(Relaxed);
        let pubsub = &self.replica.shared.bus.metrics;
        statistics.output_bytes =
            self.usage.output_bytes.load(Relaxed) + pubsub.delivered_bytes.get();
        statistics.slow_subscribers = pubsub.slow_subscribers.get();
        statistics.expired_keys = view.key_statistics.expired;
        statistics.evicted_keys = view.key_statistics.evicted;
        statistics.hits = self.shared.hits();
        statistics.misses = self.shared.misses();
        statistics.commands = self.usage.command_statistics();
        statistics.errors = self.metrics.error_counts();
        statistics
    }
}

fn databases(counts: &KeyCounts, now_ms: u64) -> Vec<DatabaseStatistics> {
    let mut databases = Vec::new();
    for (number, counts) in (0..).zip(&counts.databases).filter(|(_, counts)| counts.keys > 0) {
        let mut database = DatabaseStatistics::default();
        database.number = number;
        database.keys = counts.keys.cast_unsigned();
        database.expiring_keys = counts.expiring.cast_unsigned();
        if let Some(mean_expiry_ms) = counts.expiry_sum_ms.checked_div(counts.expiring.into()) {
            database.average_ttl_ms = (mean_expiry_ms as u64).saturating_sub(now_ms);
        }
        databases.push(database);
    }
    databases
}

/// Adds the memory and the CPU time of this process, if `/proc` has them.
fn add_process(statistics: &mut Statistics) {
    statistics.process_id = Some(std::process::id());

    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let resident_kib =
        resident.and_then(|text| text.split_whitespace().next()?.parse::<u64>().ok());
    statistics.resident_bytes = resident_kib.map(|kib| kib * 1024);

    // The program's name is in parentheses, and may contain spaces.
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let (_, fields) = stat.rsplit_once(')').unwrap_or_default();
    let ticks = fields.split_whitespace().skip(FIELDS_BEFORE_CPU_TIMES).map(str::parse::<u64>);
    let mut times = ticks.map_while(Result::ok).map(|ticks| Duration::from_millis(ticks * TICK_MS));
    statistics.user_cpu_time = times.next();
    statistics.system_cpu_time = times.next();
}
