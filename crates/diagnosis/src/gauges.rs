//! The facts about a node that only its metrics have.

use erased::join_all;

use crate::{Access, Fetcher, Target};

/// One node's response to `GET /metrics`.
pub(crate) struct Scrape {
    pub(crate) target: Target,
    /// The text, or the status of the error if there was a response.
    pub(crate) metrics: Result<String, Option<u16>>,
}

impl Scrape {
    /// Queries the nodes in rotation, and the gateway in use if no gateway is among them.
    pub(crate) async fn fetch(
        fetcher: &Fetcher,
        targets: &[Target],
        access: Access<'_>,
    ) -> Vec<Self> {
        let mut targets = targets.to_vec();
        targets.retain(Target::is_in_rotation);
        if let Access::Gateway(url) = access
            && targets.iter().all(|target| target.service != "gateway")
        {
            targets.push(Target {
                service: "gateway",
                url: url.to_owned(),
                name: None,
                endpoint: None,
            });
        }
        let mut requests = Vec::new();
        for target in targets {
            requests.push(async move {
                let metrics = match fetcher.get(&target.url, "/metrics").await {
                    Ok(reply) => Ok(String::from_utf8_lossy(&reply.body).into_owned()),
                    Err(error) => Err(error.status.map(|status| status.as_u16())),
                };
                Self { target, metrics }
            });
        }
        join_all(requests).await
    }
}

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
    pub(crate) fn of(scrapes: &[Scrape]) -> Vec<Self> {
        let mut nodes = Vec::new();
        for Scrape { target, metrics } in scrapes {
            if let Ok(metrics) = metrics
                && target.service != "gateway"
            {
                nodes.push(Self::parse(target, metrics));
            }
        }
        nodes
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
