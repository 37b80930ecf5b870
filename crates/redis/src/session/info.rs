//! `INFO`, with the fields that exporters and dashboards read.
//!
//! **Invariant:** a field is omitted unless the node measures it. No field has an invented value.

use std::cell::LazyCell;
use std::fmt::{Display, Write as _};
use std::time::Duration;

use super::server::VERSION;
use super::{Node, Session, Statistics, Topology};
use crate::arguments::{Arguments, Keyword};
use crate::error::Result;
use crate::reply::Reply;

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// The function that writes the fields of a section. Only statistics take time to collect.
#[derive(Clone, Copy)]
enum Source {
    Topology(fn(&mut Fields, &Topology)),
    Statistics(fn(&mut Fields, &Topology, &Statistics)),
}

/// The titles of the sections, in Redis's order.
const SECTIONS: [(&str, Source); 11] = [
    ("Server", Source::Statistics(server)),
    ("Clients", Source::Statistics(clients)),
    ("Memory", Source::Statistics(memory)),
    ("Persistence", Source::Topology(persistence)),
    ("Stats", Source::Statistics(stats)),
    ("Replication", Source::Topology(replication)),
    ("CPU", Source::Statistics(cpu)),
    ("Commandstats", Source::Statistics(command_stats)),
    ("Errorstats", Source::Statistics(error_stats)),
    ("Cluster", Source::Topology(cluster)),
    ("Keyspace", Source::Statistics(keyspace)),
];

/// Lines of the form `name:value`.
#[derive(Default)]
struct Fields(String);

impl Fields {
    fn add(&mut self, name: impl Display, value: impl Display) {
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
    }

    fn add_if_known(&mut self, name: &str, value: Option<impl Display>) {
        if let Some(value) = value {
            self.add(name, value);
        }
    }

    /// Adds a size in bytes, and again with a unit.
    fn add_size(&mut self, name: &str, bytes: Option<u64>) {
        self.add_if_known(name, bytes);
        self.add_if_known(&format!("{name}_human"), bytes.map(human_size));
    }
}

/// Formats a size as Redis does, such as `512B` or `1.50M`.
fn human_size(bytes: u64) -> String {
    let mut text = format!("{bytes}B");
    let mut size = bytes as f64;
    for unit in ['K', 'M', 'G', 'T', 'P'] {
        size /= 1024.0;
        if size >= 1.0 {
            text = format!("{size:.2}{unit}");
        }
    }
    text
}

/// `INFO [section ...]`
pub(super) fn info(
    _: &mut Session,
    node: &mut dyn Node,
    arguments: Arguments<'_>,
) -> Result<Reply> {
    let mut selection: Vec<_> = arguments.rest().iter().map(|name| Keyword::new(name)).collect();
    if selection.is_empty() {
        selection.push(Keyword::new(b"default"));
    }
    let topology = node.topology();
    let statistics = LazyCell::new(|| node.statistics());
    let mut texts = Vec::new();
    for (title, source) in SECTIONS {
        if !selection.iter().any(|name| selects(name.as_str(), title)) {
            continue;
        }
        let mut fields = Fields::default();
        match source {
            Source::Topology(write) => write(&mut fields, &topology),
            Source::Statistics(write) => write(&mut fields, &topology, &statistics),
        }
        texts.push(format!("# {title}\r\n{}", fields.0));
    }
    Ok(Reply::Text(texts.join("\r\n")))
}

fn selects(name: &str, title: &str) -> bool {
    match name {
        "all" | "everything" => true,
        "default" => title != "Commandstats",
        _ => name.eq_ignore_ascii_case(title),
    }
}

fn server(fields: &mut Fields, topology: &Topology, statistics: &Statistics) {
    fields.add("redis_version", VERSION);
    fields.add("server_name", "quartet");
    fields.add("quartet_version", env!("CARGO_PKG_VERSION"));
    fields.add("redis_mode", "standalone");
    fields.add("arch_bits", usize::BITS);
    fields.add_if_known("process_id", statistics.process_id);
    fields.add_if_known("run_id", statistics.run_id.as_ref());
    fields.add_if_known("tcp_port", statistics.port);
    fields.add("uptime_in_seconds", topology.uptime_seconds);
    fields.add("uptime_in_days", topology.uptime_seconds / SECONDS_PER_DAY);
}

fn clients(fields: &mut Fields, topology: &Topology, statistics: &Statistics) {
    fields.add("connected_clients", topology.connections);
    fields.add("maxclients", topology.max_connections);
    fields.add("blocked_clients", topology.blocked_clients);
    fields.add("pubsub_clients", topology.pubsub.subscribers);
    fields.add("total_blocking_keys", statistics.awaited_keys);
    fields.add("total_blocking_keys_on_nokey", statistics.awaited_existing_keys);
}

/// Dashboards divide `used_memory` by `maxmemory`, so both refer to the size of the data.
fn memory(fields: &mut Fields, topology: &Topology, statistics: &Statistics) {
    fields.add_size("used_memory", statistics.data_bytes);
    fields.add_size("used_memory_rss", statistics.resident_bytes);
    fields.add_size("used_memory_peak", statistics.peak_data_bytes);
    if let (Some(used), Some(peak)) = (statistics.data_bytes, statistics.peak_data_bytes) {
        let percent = if peak == 0 { 100.0 } else { 100.0 * used as f64 / peak as f64 };
        fields.add("used_memory_peak_perc", format_args!("{percent:.2}%"));
    }
    fields.add_size("maxmemory", Some(topology.eviction_limit.unwrap_or(0)));
    fields.add("maxmemory_policy", topology.eviction_policy());
}

fn persistence(fields: &mut Fields, _: &Topology) {
    fields.add("loading", 0);
    fields.add("aof_enabled", 1);
}

fn stats(fields: &mut Fields, topology: &Topology, statistics: &Statistics) {
    let commands: u64 = statistics.commands.iter().map(|command| command.calls).sum();
    let errors: u64 = statistics.errors.iter().map(|(_, count)| count).sum();
    fields.add("total_connections_received", statistics.accepted_connections);
    fields.add("total_commands_processed", commands);
    fields.add("total_net_input_bytes", statistics.input_bytes);
    fields.add("total_net_output_bytes", statistics.output_bytes);
    fields.add("expired_keys", statistics.expired_keys);
    fields.add("evicted_keys", statistics.evicted_keys);
    fields.add("keyspace_hits", statistics.hits);
    fields.add("keyspace_misses", statistics.misses);
    fields.add("pubsub_channels", topology.pubsub.channels);
    fields.add("pubsub_patterns", topology.pubsub.patterns);
    fields.add("pubsubshard_channels", topology.pubsub.shard_channels);
    fields.add("total_error_replies", errors);
    fields.add("client_output_buffer_limit_disconnections", statistics.slow_subscribers);
}

fn replication(fields: &mut Fields, topology: &Topology) {
    if topology.is_primary() {
        fields.add("role", "master");
        fields.add("connected_slaves", topology.reachable_replicas().count());
        for (number, replica) in topology.reachable_replicas().enumerate() {
            let mut value = format!("ip={},port={},state=online", replica.host, replica.port);
            for (name, known) in [("offset", replica.offset), ("lag", replica.lag_seconds)] {
                if let Some(known) = known {
                    let _ = write!(value, ",{name}={known}");
                }
            }
            fields.add(format_args!("slave{number}"), value);
        }
    } else {
        let primary = topology.primary_member();
        fields.add("role", "slave");
        fields.add_if_known("master_host", primary.map(|primary| &primary.host));
        fields.add_if_known("master_port", primary.map(|primary| primary.port));
        fields.add("master_link_status", if primary.is_some() { "up" } else { "down" });
        fields.add("master_sync_in_progress", u8::from(topology.is_resyncing));
        fields.add("slave_repl_offset", topology.offset);
        fields.add("slave_read_only", 1);
    }
    fields.add("master_repl_offset", topology.offset);
}

fn cpu(fields: &mut Fields, _: &Topology, statistics: &Statistics) {
    let seconds = |time: Duration| format!("{:.6}", time.as_secs_f64());
    fields.add_if_known("used_cpu_sys", statistics.system_cpu_time.map(seconds));
    fields.add_if_known("used_cpu_user", statistics.user_cpu_time.map(seconds));
}

fn command_stats(fields: &mut Fields, _: &Topology, statistics: &Statistics) {
    for command in &statistics.commands {
        let calls = command.calls;
        let total_us = command.duration.as_micros();
        let mean_us = total_us as f64 / calls.max(1) as f64;
        fields.add(
            format_args!("cmdstat_{}", command.name),
            format_args!("calls={calls},usec={total_us},usec_per_call={mean_us:.2}"),
        );
    }
}

fn error_stats(fields: &mut Fields, _: &Topology, statistics: &Statistics) {
    for (code, count) in &statistics.errors {
        fields.add(format_args!("errorstat_{code}"), format_args!("count={count}"));
    }
}

fn cluster(fields: &mut Fields, _: &Topology) {
    fields.add("cluster_enabled", 0);
}

fn keyspace(fields: &mut Fields, _: &Topology, statistics: &Statistics) {
    for database in &statistics.databases {
        fields.add(
            format_args!("db{}", database.number),
            format_args!(
                "keys={},expires={},avg_ttl={}",
                database.keys, database.expiring_keys, database.average_ttl_ms
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units_of_redis() {
        let sizes = [0, 1023, 1024, 3 << 19, 1 << 40].map(human_size);
        assert_eq!(sizes, ["0B", "1023B", "1.00K", "1.50M", "1.00T"]);
    }

    #[test]
    fn unknown_measurements_are_omitted() {
        let mut fields = Fields::default();
        memory(&mut fields, &Topology::default(), &Statistics::default());
        cpu(&mut fields, &Topology::default(), &Statistics::default());
        assert_eq!(
            fields.0,
            "maxmemory:0\r\nmaxmemory_human:0B\r\nmaxmemory_policy:noeviction\r\n"
        );
    }
}
