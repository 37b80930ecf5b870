//! The buckets of etcd's database and the encoding of their entries, which are the same in etcd 3.4
//! to 3.7.

use api::etcd::protobuf::Message as _;
use api::etcd::{self, PermissionMessage};
use bytes::Buf as _;
use erased::SortErased as _;

use crate::store::{KeyRange, Permission, PermissionKind, Revision};

/// Maps each [`ChangeId`] to a `KeyValue` message. That of a deletion has only the key.
pub(super) const KEYS: &str = "key";
pub(super) const META: &str = "meta";
pub(super) const LEASES: &str = "lease";
/// Its keys are `AlarmMember` messages.
pub(super) const ALARMS: &str = "alarm";
pub(super) const AUTH: &str = "auth";
pub(super) const USERS: &str = "authUsers";
pub(super) const ROLES: &str = "authRoles";

/// The keys in [`META`] whose value is the [`ChangeId`] of a compaction.
pub(super) const COMPACTIONS: [&[u8]; 2] = [b"scheduledCompactRev", b"finishedCompactRev"];
/// The key in [`AUTH`] whose value is the byte 1 if authentication is enabled.
pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
/// The key in [`AUTH`] whose value is the big-endian auth revision.
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

/// Identifies one change of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChangeId {
    pub(super) revision: Revision,
    pub(super) is_delete: bool,
}

impl ChangeId {
    /// Parses the revision (8 bytes, big-endian), `_`, the index within the revision (8 bytes), and
    /// `t` for a deletion.
    pub(super) fn parse(mut bytes: &[u8]) -> Option<Self> {
        let revision = Revision(u64::try_from(bytes.try_get_i64().ok()?).ok()?);
        match bytes.strip_prefix(b"_")?.get(size_of::<u64>()..)? {
            [] => Some(Self { revision, is_delete: false }),
            b"t" => Some(Self { revision, is_delete: true }),
            _ => None,
        }
    }
}

#[derive(prost::Message)]
pub(super) struct StoredLease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(uint64, tag = "2")]
    pub(super) ttl_seconds: u64,
    /// The remaining time at the last lease checkpoint, or 0 if there is none.
    #[prost(uint64, tag = "3")]
    pub(super) remaining_seconds: u64,
}

#[derive(prost::Message)]
pub(super) struct StoredUser {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    /// A bcrypt hash. Empty if the user has no password.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) password: Vec<u8>,
    #[prost(string, repeated, tag = "3")]
    pub(super) roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub(super) options: Option<StoredUserOptions>,
}

#[derive(prost::Message)]
pub(super) struct StoredUserOptions {
    #[prost(bool, tag = "1")]
    pub(super) no_password: bool,
}

#[derive(prost::Message)]
pub(super) struct StoredRole {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    /// Encoded [`PermissionMessage`]s.
    #[prost(bytes = "vec", repeated, tag = "2")]
    permissions: Vec<Vec<u8>>,
}

impl StoredRole {
    pub(super) fn permissions(&self) -> Option<Vec<Permission>> {
        let messages = self.permissions.iter().map(|bytes| PermissionMessage::decode(bytes).ok());
        messages.collect::<Option<_>>().map(permissions)
    }
}

/// Converts the permissions of a role. etcd can list a range twice, whereas the store needs one
/// permission per range, so they are merged.
pub(super) fn permissions(mut messages: Vec<PermissionMessage>) -> Vec<Permission> {
    messages.sort_erased_by(|a, b| (&a.key.0, &a.range_end.0).cmp(&(&b.key.0, &b.range_end.0)));
    let mut permissions: Vec<Permission> = Vec::new();
    for message in messages {
        let range = KeyRange::with_etcd_end(message.key.0, message.range_end.0);
        let kind = match message.kind.0 {
            etcd::PermissionKind::Read => PermissionKind::Read,
            etcd::PermissionKind::Write => PermissionKind::Write,
            etcd::PermissionKind::ReadWrite => PermissionKind::ReadWrite,
        };
        match permissions.last_mut().filter(|last| last.range == range) {
            Some(last) if last.kind != kind => last.kind = PermissionKind::ReadWrite,
            Some(_) => {}
            None => permissions.push(Permission { kind, range }),
        }
    }
    permissions
}

#[cfg(test)]
mod tests {
    use api::etcd::{Blob, Enum};

    use super::*;

    #[test]
    fn permissions_on_same_range_are_merged() {
        use etcd::PermissionKind::{Read, Write};
        let messages = [(Read, "b"), (Read, ""), (Write, "b"), (Read, "")].map(|(kind, end)| {
            let key = Blob("a".into());
            let range_end = Blob(end.into());
            PermissionMessage { kind: Enum(kind), key, range_end }
        });
        let between = KeyRange::Between { start: "a".into(), end: "b".into() };
        let expected = [
            Permission { kind: PermissionKind::Read, range: KeyRange::One("a".into()) },
            Permission { kind: PermissionKind::ReadWrite, range: between },
        ];
        assert_eq!(permissions(messages.into()), expected);
    }
}
