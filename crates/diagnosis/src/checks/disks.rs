//! Checks of the free space on the nodes' disks. A node reports a full disk itself.

use crate::Finding;
use crate::gauges::NodeGauges;
use crate::text::{percent, size};

/// Free share of a disk below which it is low, as in the alert `QuartetDiskLow`.
const LOW_PERCENT: u64 = 15;
/// Free space that is ample for a node with less data than this, whatever else the disk holds.
const AMPLE_BYTES: u64 = 1 << 30;

pub(crate) fn check_disks(nodes: &[NodeGauges]) -> Vec<Finding> {
    nodes.iter().filter_map(check_disk).collect()
}

fn check_disk(node: &NodeGauges) -> Option<Finding> {
    let is_low = node.disk_bytes > 0
        && percent(node.free_bytes, node.disk_bytes) < LOW_PERCENT
        && node.free_bytes < node.log_bytes.max(AMPLE_BYTES);
    let problem = format!(
        "the disk of the {} at {} has only {} of {} free",
        node.service,
        node.url,
        size(node.free_bytes),
        size(node.disk_bytes)
    );
    is_low
        .then(|| Finding::warning(problem, "Add space or delete data. A full disk rejects writes."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::warnings;

    #[test]
    fn disk_is_low_only_if_free_space_is_small_for_disk_and_for_node() {
        let problems = |disk_mib: u64, free_mib: u64, log_mib: u64| {
            warnings(check_disks(&[NodeGauges {
                service: "broker",
                url: "http://b".to_owned(),
                disk_bytes: disk_mib << 20,
                free_bytes: free_mib << 20,
                log_bytes: log_mib << 20,
                discarded_entries: 0,
            }]))
        };
        let expected = "the disk of the broker at http://b has only 10.0 GiB of 100.0 GiB free";
        assert_eq!(problems(102_400, 10_240, 80_000), [expected]);
        assert_eq!(problems(102_400, 500, 64).len(), 1);
        assert_eq!(problems(102_400, 10_240, 64), [""; 0], "other programs have filled the disk");
        assert_eq!(problems(1_000, 900, 64), [""; 0]);
        assert_eq!(problems(0, 0, 0), [""; 0], "the node has no such metric");
    }
}
