//! Commands that the proposing node has authorized, and that [`Command`](super::Command) cannot
//! express because it is released.
//!
//! Layout: the version byte 9 or 10, then the postcard encoding of the stamp and the command.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::command::{DecodeError, Stamp};
use super::idempotency::Request;
use super::ids::LeaseId;
use super::{Reply, Store};

/// The oldest and the newest command version of a [`NodeCommand`].
pub(super) const FIRST_VERSION: u8 = 9;
pub(super) const VERSION: u8 = 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NodeCommand {
    /// Changes the TTL of a lease and renews it.
    RenewWithTtl { id: LeaseId, ttl_seconds: u64 },
    /// Compare-and-swap on the progress of a request that is executed outside the store, such as a
    /// membership change. The idempotency cache keeps it. `None` stands for no progress.
    SwapProgress { request: Request, expected: Option<Bytes>, new: Option<Bytes> },
    /// From this entry on, every idempotency key lasts for its whole window. It has version 10.
    KeepKeys,
}

impl NodeCommand {
    /// The command version that every member must support for any of these commands.
    pub(crate) const FIRST_VERSION: u8 = FIRST_VERSION;

    /// Returns the command version that every member must support.
    pub(crate) const fn version(&self) -> u8 {
        match self {
            Self::RenewWithTtl { .. } | Self::SwapProgress { .. } => FIRST_VERSION,
            Self::KeepKeys => VERSION,
        }
    }

    /// Returns the operation name for spans.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::RenewWithTtl { .. } => "lease keepalive",
            Self::SwapProgress { .. } | Self::KeepKeys => "idempotency record",
        }
    }

    pub(crate) fn encode(&self, stamp: Stamp) -> Bytes {
        let encoded = postcard::to_extend(&(stamp, self), vec![self.version()]);
        encoded.expect("serializing a command cannot fail").into()
    }

    /// Returns `None` if the entry has another version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Result<(Stamp, Self), DecodeError>> {
        let [FIRST_VERSION | VERSION, body @ ..] = bytes else { return None };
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
            NodeCommand::KeepKeys => {
                self.requests.keeps_keys = true;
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

    /// Existing logs and snapshots contain the bytes of these fixtures.
    #[test]
    fn command_version_10_and_its_snapshot_are_stable() {
        let encoded = NodeCommand::KeepKeys.encode(at(5));
        assert_eq!(&encoded[..], include_bytes!("../../tests/fixtures/command-v10.bin"));
        assert_eq!(Command::needed(&encoded), 10);
        let (stamp, command) = NodeCommand::decode(&encoded).unwrap().unwrap();
        let mut store = Store::default();
        store.apply_node_command(stamp, command);
        let fixture = include_bytes!("../../tests/fixtures/snapshot-v7.bin");
        assert_eq!(store.encode(), fixture);
        assert!(Store::decode(fixture).unwrap().requests.keeps_keys());
    }

    #[test]
    fn full_cache_rejects_new_keys_and_forgets_none() {
        let grant = |number: usize| Command::Once {
            request: Request { key: format!("{number:0255}").into(), fingerprint: 1 },
            command: Box::new(Command::Grant { id: LeaseId::NONE, ttl_seconds: 1000 }),
        };
        let at = |now_ms| Stamp { now_ms, quota_bytes: 64 << 20 };
        let mut store = Store::default();
        store.apply_node_command(at(0), NodeCommand::KeepKeys);
        let first = store.apply(at(0), grant(0));
        let mut count = 1;
        while matches!(store.apply(at(1000), grant(count)), Reply::Grant(Ok(_))) {
            count += 1;
            assert!(store.requests.bytes() < 33 << 20);
        }
        let mut store = Store::decode(&store.encode()).unwrap();
        let full = RepeatError::Full { retry_after_ms: REQUEST_WINDOW_MS - 1000 };
        assert_eq!(store.apply(at(1000), grant(count)), Reply::NotRepeated(full));
        assert_eq!(store.apply(at(1000), grant(0)), first);
        assert_eq!(store.leases.len(), count);
        assert!(matches!(store.apply(at(REQUEST_WINDOW_MS), grant(count)), Reply::Grant(Ok(_))));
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
