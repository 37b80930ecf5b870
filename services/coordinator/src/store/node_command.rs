//! Commands that the proposing node has authorized, and that [`Command`](super::Command) cannot
//! express because it is released.
//!
//! Layout: the version byte 9, then the postcard encoding of the stamp and the command. Snapshots
//! need no new format for their effects.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::command::{DecodeError, Stamp};
use super::idempotency::Request;
use super::ids::LeaseId;
use super::{Reply, Store};

/// The command version of a [`NodeCommand`].
pub(super) const VERSION: u8 = 9;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NodeCommand {
    /// Changes the TTL of a lease and renews it.
    RenewWithTtl { id: LeaseId, ttl_seconds: u64 },
    /// Compare-and-swap on the progress of a request that is executed outside the store, such as a
    /// membership change. The idempotency cache keeps it. `None` stands for no progress.
    SwapProgress { request: Request, expected: Option<Bytes>, new: Option<Bytes> },
}

impl NodeCommand {
    /// The command version that every member must support.
    pub(crate) const VERSION: u8 = VERSION;

    /// Returns the operation name for spans.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::RenewWithTtl { .. } => "lease keepalive",
            Self::SwapProgress { .. } => "idempotency record",
        }
    }

    pub(crate) fn encode(&self, stamp: Stamp) -> Bytes {
        let encoded = postcard::to_extend(&(stamp, self), vec![VERSION]);
        encoded.expect("serializing a command cannot fail").into()
    }

    /// Returns `None` if the entry has another version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Result<(Stamp, Self), DecodeError>> {
        let body = bytes.strip_prefix(&[VERSION])?;
        Some(postcard::from_bytes(body).map_err(DecodeError::Malformed))
    }
}

impl Store {
    pub(crate) fn apply_node_command(&mut self, stamp: Stamp, command: NodeCommand) -> Reply {
        self.now_ms = self.now_ms.max(stamp.now_ms);
        match command {
            NodeCommand::RenewWithTtl { id, ttl_seconds } => {
                self.leases.set_ttl(id, ttl_seconds);
                Reply::KeepAlive(self.keep_alive(id))
            }
            NodeCommand::SwapProgress { request, expected, new } => {
                self.requests.swap_progress(request, expected.as_ref(), new, self.now_ms);
                Reply::Done
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Command, LeaseNotFound, REQUEST_WINDOW_MS, RepeatError};
    use super::*;

    fn at(now_ms: u64) -> Stamp {
        Stamp { now_ms, quota_bytes: 1000 }
    }

    fn request(fingerprint: u128) -> Request {
        Request { key: "k".into(), fingerprint }
    }

    fn swap(expected: Option<&'static str>, new: Option<&'static str>) -> NodeCommand {
        let expected = expected.map(Bytes::from);
        NodeCommand::SwapProgress { request: request(1), expected, new: new.map(Bytes::from) }
    }

    /// Existing logs contain the bytes of this fixture.
    #[test]
    fn command_version_9_is_stable_and_needs_upgraded_members() {
        let fixture = include_bytes!("../../tests/fixtures/commands-v9.bin");
        let renewal = NodeCommand::RenewWithTtl { id: LeaseId(7), ttl_seconds: 60 };
        let mut entries = Vec::new();
        for command in [renewal, swap(Some("a"), Some("b"))] {
            let encoded = command.encode(at(5));
            entries.extend_from_slice(&encoded);
            assert_eq!(Command::needed(&encoded), 9);
            let restamped = Command::restamp(encoded, 300);
            assert_eq!(NodeCommand::decode(&restamped).unwrap().unwrap(), (at(300), command));
        }
        assert_eq!(entries, fixture);
    }

    #[test]
    fn renewal_with_longer_ttl_does_not_revive_expired_lease() {
        let mut store = Store::default();
        let id = LeaseId(7);
        store.apply(at(0), Command::Grant { id, ttl_seconds: 1 });
        let renewal = NodeCommand::RenewWithTtl { id, ttl_seconds: 60 };
        let reply = store.apply_node_command(at(1000), renewal);
        assert_eq!(reply, Reply::KeepAlive(Err(LeaseNotFound(id))));
    }

    #[test]
    fn progress_is_swapped_conditionally_and_survives_oldest_snapshot_format() {
        let mut store = Store::default();
        store.apply_node_command(at(0), swap(None, Some("first")));
        store.apply_node_command(at(0), swap(None, Some("second")));
        store.apply_node_command(at(0), swap(Some("second"), None));
        let snapshot = store.encode();
        assert_eq!(snapshot[0], 2);

        let mut store = Store::decode(&snapshot).unwrap();
        assert_eq!(store.requests.progress(&request(1), 0), Ok(Some("first".into())));
        assert_eq!(store.requests.progress(&request(2), 0), Err(RepeatError::OtherRequest));
        assert_eq!(store.requests.progress(&request(2), REQUEST_WINDOW_MS), Ok(None));
        store.apply_node_command(at(0), swap(Some("first"), None));
        assert_eq!((store.requests.len(), store.requests.bytes()), (0, 0));
    }
}
