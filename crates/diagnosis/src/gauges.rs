//! The facts about a node that only its metrics have.

use erased::join_all;

use crate::{Fetcher, Target};

/// The gauges of one coordinator, broker or replica node. A gauge that the node lacks is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeGauges {
    pub(crate) service: &'static str,
    pub(crate) url: String,
    /// The size of the file system that holds the data directory.
    pub(crate) disk_bytes: u64,
    pub(crate) free_bytes: u64,
    /// The disk space of the node's WAL.
    pub(crate) log_bytes: u64,
    /// The writes that a replica node has saved after a failover discarded them.
    pub(crate) discarded_entries: u64,
}

impl NodeGauges {
    /// Returns the gauges of the nodes that respond.
    pub(crate) async fn fetch(fetcher: &Fetcher, targets: &[Target]) -> Vec<Self> {
        let mut requests = Vec::new();
        for target in targets {
            if target.service != "gateway" && target.is_in_rotation() {
                requests.push(async move {
                    let reply = fetcher.get(&target.url, "/metrics").await.ok()?;
                    Some(Self::parse(target, &String::from_utf8_lossy(&reply.body)))
                });
            }
        }
        join_all(requests).await.into_iter().flatten().collect()
    }

    fn parse(target: &Target, metrics: &str) -> Self {
        let mut gauges =
            Self { service: target.service, url: target.url.clone(), ..Self::default() };
        for (name, value) in metrics.lines().filter_map(|line| line.split_once(' ')) {
            let gauge = match name {
                "storage_filesystem_size_bytes" => &mut gauges.disk_bytes,
                "storage_filesystem_free_bytes" => &mut gauges.free_bytes,
                "storage_disk_bytes" | "replica_log_disk_bytes" => &mut gauges.log_bytes,
                "replica_discarded_entries" => &mut gauges.discarded_entries,
                _ => continue,
            };
            *gauge = value.parse::<f64>().unwrap_or_default() as u64;
        }
        gauges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_are_read_from_openmetrics_text() {
        let target = Target { service: "broker", url: "u".to_owned(), name: None, endpoint: None };
        let metrics = "# TYPE storage_disk_bytes gauge\nstorage_disk_bytes 64.0\n\
                       storage_filesystem_free_bytes 2.5e9\nstorage_filesystem_size_bytes 4000000000.0\n";
        let gauges = NodeGauges::parse(&target, metrics);
        assert_eq!(gauges.log_bytes, 64);
        assert_eq!(gauges.free_bytes, 2_500_000_000);
        assert_eq!(gauges.disk_bytes, 4_000_000_000);
    }
}
