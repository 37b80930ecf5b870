//! A strong read reflects every write that a quorum acknowledged before the read started.

use crate::cluster::Cluster;

pub(crate) fn check(cluster: &Cluster) -> Result<(), String> {
    cluster.stale_read.clone().map_or(Ok(()), Err)
}
