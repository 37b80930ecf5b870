//! Sends the clients of a stalled broker, such as one without a quorum, to the other brokers.
//!
//! A client requests metadata on a connection that it already has, so it could keep asking a broker
//! that knows no leader. A stalled broker therefore closes the connection after each request that
//! another broker could have served. It responds first, because the client may not know the others yet.

use kafka::protocol::Request;

use crate::client::Client;

impl Client {
    pub(crate) fn is_broker_stalled(&self) -> bool {
        self.broker().node.progress.stall().is_some()
    }

    /// Returns true if the connection must close after the response to `request`.
    pub(crate) fn must_leave_after(&self, request: &Request) -> bool {
        !is_for_leader(request) && self.is_broker_stalled()
    }
}

/// A partition can keep its leader while the catalog has no quorum. If it does not, the error of such a
/// request makes the client look for the new leader.
const fn is_for_leader(request: &Request) -> bool {
    matches!(
        request,
        Request::Produce(_)
            | Request::Fetch(_)
            | Request::ListOffsets(_)
            | Request::OffsetForLeaderEpoch(_)
            | Request::JoinGroup(_)
            | Request::SyncGroup(_)
            | Request::Heartbeat(_)
            | Request::ConsumerGroupHeartbeat(_)
            | Request::OffsetCommit(_)
            | Request::OffsetFetch(_)
            | Request::AddPartitionsToTxn(_)
            | Request::AddOffsetsToTxn(_)
            | Request::TxnOffsetCommit(_)
            | Request::EndTxn(_)
    )
}
