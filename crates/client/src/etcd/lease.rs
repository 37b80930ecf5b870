//! Lease types of the etcd client.

use std::fmt;
use std::time::Duration;

use api::etcd::{Int, LeaseGrantResponse, LeaseKeepAliveResponse, StreamItem};
use serde::{Serialize, Serializer};

use crate::Error;

/// Lease ID. It is serialized as a decimal string, because it does not fit in a JavaScript number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

impl LeaseId {
    /// Returns true for the ID 0, which means "no lease".
    #[must_use]
    pub const fn is_none(&self) -> bool {
        self.0 == 0
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Serialize for LeaseId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A granted lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub id: LeaseId,
    /// The granted TTL, which may be longer than the requested one.
    pub ttl: Duration,
}

/// Validates the response to a grant.
pub(super) fn granted(response: LeaseGrantResponse) -> Result<Lease, Error> {
    let id = LeaseId(response.id.0);
    match positive_seconds(response.ttl) {
        Some(ttl) if !id.is_none() => Ok(Lease { id, ttl }),
        _ => Err(Error::invalid_response("the coordinator did not grant a lease")),
    }
}

/// Returns the TTL in a keepalive response, or `None` if the lease has ended.
pub(super) fn renewed_ttl(
    item: StreamItem<LeaseKeepAliveResponse>,
) -> Result<Option<Duration>, Error> {
    match item.error {
        Some(status) => Err(Error::from_etcd_status(&status)),
        None => Ok(item.result.and_then(|response| positive_seconds(response.ttl))),
    }
}

fn positive_seconds(Int(seconds): Int) -> Option<Duration> {
    (seconds > 0).then(|| Duration::from_secs(seconds.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepalive_without_ttl_means_lease_has_ended() {
        let ttl = |json| renewed_ttl(serde_json::from_str(json).unwrap());
        let renewed = r#"{"result":{"header":{"revision":"3"},"ID":"777","TTL":"20"}}"#;
        assert_eq!(ttl(renewed).unwrap(), Some(Duration::from_secs(20)));
        assert_eq!(ttl(r#"{"result":{"header":{},"ID":"778"}}"#).unwrap(), None);
        let error = ttl(r#"{"error":{"grpc_code":14,"message":"no leader"}}"#).unwrap_err();
        assert_eq!(error.etcd_code(), Some(14));
    }
}
