//! Commands and their encoding in the Raft log, one command per entry.
//!
//! Layout: a version byte, then the postcard encoding of the stamp, the caller (since version 2)
//! and the command. Fields and variants may only be appended. Any other change needs a new version,
//! and old versions must stay readable, because a log outlives the release that wrote it.
//!
//! Each command is written with the oldest version that applies it correctly, and is proposed only
//! if every member supports that version. Version 5 has the layout of version 2. No command has
//! version 3 or 4: see `bootstrap::SALT_VERSION` and `config::OWNER`. Versions 6 and 8 are those
//! of [`ConsulCommand`](super::consul::ConsulCommand), which has a layout of its own, as have
//! version 7, a put with a TTL (see `key_ttl`), and versions 9 and 10, a [`NodeCommand`](super::NodeCommand).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::auth::{AuthCommand, Caller};
use super::idempotency::Request;
use super::ids::{LeaseId, Revision};
use super::lease::LeaseSeen;
use super::registration::Registration;
use super::txn::Txn;
use super::validate::Overlaps;
use super::wait_queue::Enqueue;

/// The newest version of a [`Command`].
const VERSION: u8 = 5;
/// The newest version that every release can apply.
pub(super) const BASELINE_VERSION: u8 = 2;

/// A change to the store, replicated through the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Txn(Txn),
    Compact {
        revision: Revision,
    },
    /// Grants a lease. With [`LeaseId::NONE`], the store chooses the ID.
    Grant {
        id: LeaseId,
        ttl_seconds: u64,
    },
    Revoke {
        id: LeaseId,
    },
    KeepAlive {
        id: LeaseId,
    },
    /// Revokes each of these leases that has not been renewed since the leader observed it.
    Expire {
        leases: Vec<LeaseSeen>,
    },
    /// Marks the start of a leader's term. The time since the previous command does not count
    /// against any lease.
    Resume,
    /// Records only the timestamp, so that the elapsed time survives a leader change.
    Tick,
    Alarm {
        member: u64,
        kind: AlarmKind,
        on: bool,
    },
    /// Sets the cluster ID, unless it is set already.
    Found {
        cluster_id: u64,
    },
    /// Executes a command at most once per idempotency key. A retry gets the cached reply.
    Once {
        request: Request,
        command: Box<Self>,
    },
    /// Writes a service instance together with its lease.
    Register(Registration),
    /// Removes a service instance and the lease that was granted for it.
    Deregister {
        key: Bytes,
        own: LeaseId,
    },
    Auth(AuthCommand),
    /// Joins the wait queue of a lock or an election.
    Enqueue(Enqueue),
    /// Removes a waiter whose client has stopped waiting. `request` is the idempotency key that
    /// created the waiter; a retry with that key then creates a new one.
    Leave {
        key: Bytes,
        token: Revision,
        request: Option<Bytes>,
    },
}

/// The kind of an etcd alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    NoSpace,
    Corrupt,
}

/// The nondeterministic inputs of a command, which the proposer supplies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// Milliseconds on the store's clock, which the leader advances.
    pub now_ms: u64,
    pub quota_bytes: u64,
}

/// The reason why a log entry is not a valid command.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error(
        "the command has version {0}, but this release supports only up to {newest}; run the \
         release that wrote it",
        newest = Command::VERSION
    )]
    Version(u8),
    #[error("the command is empty")]
    Empty,
    #[error("cannot decode the command")]
    Malformed(#[source] postcard::Error),
}

impl Command {
    /// The newest version that this code writes and applies.
    pub const VERSION: u8 = super::node_command::VERSION;

    /// Returns the operation name for spans and metrics.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Txn(_) => "txn",
            Self::Compact { .. } => "compact",
            Self::Grant { .. } => "lease grant",
            Self::Revoke { .. } => "lease revoke",
            Self::KeepAlive { .. } => "lease keepalive",
            Self::Expire { .. } => "lease expire",
            Self::Resume => "resume",
            Self::Tick => "tick",
            Self::Alarm { .. } => "alarm",
            Self::Found { .. } => "found",
            Self::Once { command, .. } => command.name(),
            Self::Register(_) => "service register",
            Self::Deregister { .. } => "service deregister",
            Self::Auth(_) => "auth",
            Self::Enqueue(_) => "line enqueue",
            Self::Leave { .. } => "line leave",
        }
    }

    /// Returns true for a transaction, with or without an idempotency key.
    pub(crate) fn is_txn(&self) -> bool {
        match self {
            Self::Once { command, .. } => command.is_txn(),
            command => matches!(command, Self::Txn(_)),
        }
    }

    /// Returns true for a compaction, with or without an idempotency key.
    pub(crate) fn is_compaction(&self) -> bool {
        self.compaction_revision().is_some()
    }

    pub(crate) fn compaction_revision(&self) -> Option<Revision> {
        match self {
            Self::Once { command, .. } => command.compaction_revision(),
            Self::Compact { revision } => Some(*revision),
            _ => None,
        }
    }

    /// Returns true if the command is allowed on a full disk, because it reclaims space or startup
    /// depends on it.
    #[must_use]
    pub fn is_freeing(&self) -> bool {
        match self {
            Self::Txn(txn) => txn.is_freeing(),
            Self::Once { command, .. } => command.is_freeing(),
            Self::Compact { .. }
            | Self::Revoke { .. }
            | Self::Expire { .. }
            | Self::Resume
            | Self::Alarm { .. }
            | Self::Deregister { .. }
            | Self::Leave { .. } => true,
            Self::Grant { .. }
            | Self::KeepAlive { .. }
            | Self::Tick
            | Self::Found { .. }
            | Self::Register(_)
            | Self::Auth(_)
            | Self::Enqueue(_) => false,
        }
    }

    /// Returns the oldest version whose members apply this command as this release does.
    fn version(&self) -> u8 {
        match self {
            Self::Once { command, .. } => command.version(),
            Self::Txn(txn) if txn.check_overlaps(Overlaps::Rejected).is_err() => VERSION,
            Self::Compact { revision: Revision(0) } => VERSION,
            Self::Auth(command) if command.sets_bcrypt_hash() => VERSION,
            _ => BASELINE_VERSION,
        }
    }

    /// Converts a command of version 1 or 2 to one that has the same effect in this release.
    fn upgraded(self) -> Self {
        match self {
            Self::Once { request, command } => {
                Self::Once { request, command: Box::new(command.upgraded()) }
            }
            // These versions reject revision 0, as every version rejects a future revision.
            Self::Compact { revision: Revision(0) } => {
                Self::Compact { revision: Revision(u64::MAX) }
            }
            command => command,
        }
    }

    #[must_use]
    pub fn encode(&self, stamp: Stamp, caller: Caller) -> Bytes {
        let entry = (stamp, caller, self);
        // Measuring costs less than growing the buffer, and the log's cache keeps no spare capacity.
        let len = postcard::serialize_with_flavor(&entry, postcard::ser_flavors::Size::default());
        let mut buffer = Vec::with_capacity(1 + len.unwrap_or(0));
        buffer.push(self.version());
        postcard::to_extend(&entry, buffer).expect("serializing a command cannot fail").into()
    }

    /// Returns the command version that a member must support to apply `bytes`, or 0 if every
    /// release can.
    #[must_use]
    pub fn needed(bytes: &[u8]) -> u32 {
        bytes.first().copied().filter(|version| *version > BASELINE_VERSION).map_or(0, u32::from)
    }

    /// Replaces the timestamp of an encoded command. Returns other input unchanged.
    #[must_use]
    pub fn restamp(bytes: Bytes, now_ms: u64) -> Bytes {
        let Some((version, body)) = bytes.split_first() else { return bytes };
        let Ok((stamp, rest)) = postcard::take_from_bytes::<Stamp>(body) else { return bytes };
        let mut buffer = Vec::with_capacity(bytes.len() + 8);
        buffer.push(*version);
        let stamp = Stamp { now_ms, ..stamp };
        let mut buffer =
            postcard::to_extend(&stamp, buffer).expect("serializing a stamp cannot fail");
        buffer.extend_from_slice(rest);
        buffer.into()
    }

    pub fn decode(bytes: &[u8]) -> Result<(Stamp, Caller, Self), DecodeError> {
        match bytes.split_first() {
            // Version 1 predates authentication.
            Some((1, body)) => postcard::from_bytes(body)
                .map(|(stamp, command)| (stamp, Caller::Node, Self::upgraded(command)))
                .map_err(DecodeError::Malformed),
            Some((&BASELINE_VERSION, body)) => postcard::from_bytes(body)
                .map(|(stamp, caller, command)| (stamp, caller, Self::upgraded(command)))
                .map_err(DecodeError::Malformed),
            Some((&VERSION, body)) => postcard::from_bytes(body).map_err(DecodeError::Malformed),
            Some((
                &(super::consul::FIRST_VERSION
                | super::key_ttl::VERSION
                | super::consul::VERSION
                | super::node_command::FIRST_VERSION
                | Self::VERSION),
                _,
            )) => Err(DecodeError::Malformed(postcard::Error::DeserializeBadEnum)),
            Some((version, _)) => Err(DecodeError::Version(*version)),
            None => Err(DecodeError::Empty),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ids::KeyRange;
    use super::super::range::RangeQuery;
    use super::super::txn::{Compare, Delete, Op, Operand, Put, Relation};
    use super::super::{Reply, Store};
    use super::*;

    const STAMP: Stamp = Stamp { now_ms: 1_700_000_000_000, quota_bytes: 1 << 30 };

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn restamp_changes_only_timestamp() {
        let command = Command::Grant { id: LeaseId(7), ttl_seconds: 60 };
        for now_ms in [0, 5, u64::MAX] {
            let encoded = Command::restamp(command.encode(STAMP, Caller::Node), now_ms);
            let (stamp, caller, decoded) = Command::decode(&encoded).unwrap();
            assert_eq!(stamp, Stamp { now_ms, ..STAMP });
            assert_eq!((caller, decoded), (Caller::Node, command.clone()));
        }
        let malformed = Bytes::from_static(&[VERSION, 0xff]);
        assert_eq!(Command::restamp(malformed.clone(), 5), malformed);
    }

    /// Existing logs contain these bytes: change them only together with `VERSION`.
    #[test]
    fn encoding_is_stable() {
        let put = Op::Put(Put {
            key: "k".into(),
            value: Some("v".into()),
            lease: Some(LeaseId(7)),
            previous: false,
        });
        let txn = Txn {
            compares: vec![Compare {
                range: KeyRange::One("k".into()),
                relation: Relation::NotEqual,
                operand: Operand::Mod(5),
            }],
            success: vec![put, Op::Range(RangeQuery::of(KeyRange::prefix("p".into())))],
            failure: vec![Op::Delete(Delete { range: KeyRange::all(), previous: true })],
        };
        let observed = LeaseSeen { id: LeaseId(7), renewals: 2 };
        let request = Request { key: "r".into(), fingerprint: 300 };
        let registration = Registration {
            key: "k".into(),
            value: "v".into(),
            ttl_seconds: Some(10),
            own: LeaseId(7),
        };
        let enqueue = Enqueue {
            name: "l".into(),
            value: "v".into(),
            lease: LeaseId::NONE,
            ttl_seconds: 60,
            replace: true,
        };
        let stamp = "80d095ffbc318080808004";
        for (command, expected) in [
            (
                Command::Txn(txn),
                "000100016b03020a0201016b010176010e00000101700171000000000000000000000102020001",
            ),
            (Command::Compact { revision: Revision(300) }, "01ac02"),
            (Command::Grant { id: LeaseId(-1), ttl_seconds: 10 }, "02010a"),
            (Command::Revoke { id: LeaseId(1) }, "0302"),
            (Command::KeepAlive { id: LeaseId(1) }, "0402"),
            (Command::Expire { leases: vec![observed] }, "05010e02"),
            (Command::Resume, "06"),
            (Command::Tick, "07"),
            (Command::Alarm { member: 9, kind: AlarmKind::Corrupt, on: true }, "08090101"),
            (Command::Found { cluster_id: 200 }, "09c801"),
            (Command::Once { request, command: Box::new(Command::Tick) }, "0a0172ac0207"),
            (Command::Register(registration), "0b016b0176010a0e"),
            (Command::Deregister { key: "k".into(), own: LeaseId(7) }, "0c016b0e"),
            (Command::Enqueue(enqueue), "0e016c0176003c01"),
            (
                Command::Leave { key: "l/1".into(), token: Revision(4), request: None },
                "0f036c2f310400",
            ),
        ] {
            let bytes = command.encode(STAMP, Caller::Node);
            assert_eq!(hex(&bytes), format!("02{stamp}02{expected}"), "{command:?}");
            assert_eq!(Command::decode(&bytes).unwrap(), (STAMP, Caller::Node, command.clone()));
            let old: Vec<u8> =
                [1].into_iter().chain(bytes[1..12].to_vec()).chain(bytes[13..].to_vec()).collect();
            assert_eq!(hex(&old), format!("01{stamp}{expected}"));
            assert_eq!(Command::decode(&old).unwrap(), (STAMP, Caller::Node, command));
        }
    }

    #[test]
    fn commands_that_older_members_apply_differently_need_version_5() {
        let put = Put { key: "k".into(), value: None, lease: None, previous: false };
        let txn = |from: &'static str| {
            let delete = Delete { range: KeyRange::From(from.into()), previous: false };
            let success = vec![Op::Put(put.clone()), Op::Delete(delete)];
            Command::Txn(Txn { success, ..Txn::default() })
        };
        let compact = |revision| Command::Compact { revision: Revision(revision) };
        for (command, needed) in [(txn("a"), 5), (txn("l"), 0), (compact(0), 5), (compact(1), 0)] {
            let encoded = command.encode(STAMP, Caller::Node);
            assert_eq!(Command::needed(&encoded), needed, "{command:?}");
            let (_, _, decoded) = Command::decode(&encoded).unwrap();
            assert_eq!(decoded, command);
        }
    }

    #[test]
    fn compaction_at_zero_in_older_log_stays_rejected() {
        let encoded = Command::Compact { revision: Revision(0) }.encode(STAMP, Caller::Node);
        let older = [&[BASELINE_VERSION], &encoded[1..]].concat();
        let mut store = Store::default();
        let outcomes = [&older[..], &encoded, &encoded].map(|entry| {
            let (_, _, command) = Command::decode(entry).unwrap();
            let reply = store.apply(STAMP, command);
            matches!(reply, Reply::Compact(Ok(_)))
        });
        assert_eq!(outcomes, [false, true, false]);
    }

    #[test]
    fn decode_rejects_invalid_input() {
        assert!(matches!(Command::decode(b""), Err(DecodeError::Empty)));
        assert!(matches!(Command::decode(b"\x03\x00"), Err(DecodeError::Version(3))));
        let bytes = Command::Resume.encode(STAMP, Caller::Anonymous);
        for len in 1..bytes.len() {
            assert!(matches!(Command::decode(&bytes[..len]), Err(DecodeError::Malformed(_))));
        }
    }
}
