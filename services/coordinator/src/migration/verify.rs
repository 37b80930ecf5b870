//! Compares the copy with the running etcd, read through its API.
//!
//! Keys are read at the revision of the snapshot, so they must be equal. The rest of the state has
//! no revision, and is read before the snapshot and at the end. An item that is equal in both reads
//! must be equal in the copy. Any other item has changed in etcd, which is reported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::etcd::{
    Blob, Int, KeyValue, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
    RangeResponse, method,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::error::{MigrationError, key_text};
use super::etcd::{Credentials, Etcd};
use super::inventory::Inventory;
use super::progress::Progress;
use crate::authn;
use crate::store::{KeyRange, LeaseId, Record, Revision, Store, record_cost};

/// The size of one page of keys, as the quota counts it.
const PAGE_BYTES: u64 = 2 << 20;
const CONCURRENT_LEASE_READS: usize = 32;
/// The lowest key. As the end of a range, it means that there is no end.
const NUL: Bytes = Bytes::from_static(b"\0");

/// Fails if `copy` is not etcd's state at `revision`. Returns descriptions of what has changed in
/// etcd since `before` was read.
pub(super) async fn compare(
    copy: &Store,
    revision: Revision,
    etcd: &Etcd<'_>,
    before: &Inventory,
    progress: &mut Progress,
) -> Result<Vec<String>, MigrationError> {
    let total = copy.mvcc.live_keys() + copy.leases.len() as u64;
    progress.start("comparing the copy with etcd", Some(total))?;
    compare_keys(copy, revision, etcd, progress).await?;
    compare_lease_ttls(copy, etcd, progress).await?;
    let after = Inventory::read(etcd).await?;
    let mut changes = compare_inventories(&Inventory::of(copy), before, &after)?;
    if after.is_auth_enabled && changes.is_empty() {
        compare_password(copy, etcd.credentials)?;
    }
    let now = etcd.revision().await?;
    if now >= copy.revision() {
        return Err(MigrationError::Overtaken(now));
    }
    if now != revision {
        changes.insert(0, format!("keys were written, from revision {revision} to {now}"));
    }
    Ok(changes)
}

/// Reads adjacent ranges that cover all keys. They end where the pages of the copy end, which
/// bounds each response, and etcd's work to count the range.
async fn compare_keys(
    copy: &Store,
    revision: Revision,
    etcd: &Etcd<'_>,
    progress: &mut Progress,
) -> Result<(), MigrationError> {
    let all = KeyRange::all();
    let mut records = copy.mvcc.scan(&all, None).peekable();
    let mut start = NUL;
    loop {
        let mut page = Vec::new();
        let mut bytes = 0;
        while let Some(record) = records.next_if(|_| bytes < PAGE_BYTES) {
            bytes += record_cost(record.key.len(), record.value.len());
            page.push(record);
        }
        let end = records.peek().map(|next| next.key.to_bytes());
        let request = RangeRequest {
            key: Blob(start),
            range_end: Blob(end.clone().unwrap_or(NUL)),
            // One more than the copy has, so that the response shows a key that the copy lacks.
            limit: Int(page.len() as i64 + 1),
            revision: Int(revision.0.cast_signed()),
            ..RangeRequest::default()
        };
        let RangeResponse { kvs, .. } =
            etcd.call("read the keys of", method::RANGE, request).await?;
        if let Some(key) = first_difference(copy, &page, &kvs) {
            return Err(MigrationError::Mismatch(format!("the key {}", key_text(key))));
        }
        progress.advance(page.len() as u64)?;
        let Some(end) = end else { return Ok(()) };
        start = end;
    }
}

/// Returns the first key that only one side has, or whose value or metadata differs.
fn first_difference<'a>(
    copy: &Store,
    records: &[&'a Arc<Record>],
    pairs: &'a [KeyValue],
) -> Option<&'a [u8]> {
    let is_equal = |record: &Record, pair: &KeyValue| {
        // The import detaches a key from a lease that does not exist.
        let lease = copy.leases.get(LeaseId(pair.lease.0)).map_or(LeaseId::NONE, |lease| lease.id);
        record.key == pair.key.0
            && record.value == pair.value.0
            && record.lease == lease
            && record.create_revision.0 == pair.create_revision.0.cast_unsigned()
            && record.mod_revision.0 == pair.mod_revision.0.cast_unsigned()
            && record.version == pair.version.0.cast_unsigned()
    };
    let equal =
        records.iter().zip(pairs).take_while(|(record, pair)| is_equal(record, pair)).count();
    let key_in_copy = records.get(equal).map(|record| &record.key[..]);
    let key_in_etcd = pairs.get(equal).map(|pair| &pair.key.0[..]);
    // Both sides are sorted, so the lower key is the one that the other side lacks.
    [key_in_copy, key_in_etcd].into_iter().flatten().min()
}

async fn compare_lease_ttls(
    copy: &Store,
    etcd: &Etcd<'_>,
    progress: &mut Progress,
) -> Result<(), MigrationError> {
    let reads = stream::iter(copy.leases.by_deadline()).map(|lease| async move {
        let request = LeaseTimeToLiveRequest { id: Int(lease.id.0), keys: false };
        let LeaseTimeToLiveResponse { granted_ttl, .. } =
            etcd.call("read a lease of", method::LEASE_TIME_TO_LIVE, request).await?;
        // A lease that has ended has no granted TTL.
        if granted_ttl.0 != 0 && granted_ttl.0.cast_unsigned() != lease.ttl_seconds {
            return Err(MigrationError::Mismatch(format!("the TTL of lease {:x}", lease.id.0)));
        }
        Ok(())
    });
    let mut reads = reads.buffer_unordered(CONCURRENT_LEASE_READS);
    while reads.try_next().await?.is_some() {
        progress.advance(1)?;
    }
    Ok(())
}

/// Checks the only password hash that can be checked: that of the user whose password is known.
fn compare_password(copy: &Store, credentials: Option<&Credentials>) -> Result<(), MigrationError> {
    let Some(Credentials { user, password }) = credentials else { return Ok(()) };
    let hash = copy.auth.user(user).and_then(|user| user.password.as_ref());
    if hash.is_some_and(|hash| authn::is_password(hash, password)) {
        return Ok(());
    }
    Err(MigrationError::Mismatch(format!("the password of the user {user:?}")))
}

fn compare_inventories(
    copy: &Inventory,
    before: &Inventory,
    after: &Inventory,
) -> Result<Vec<String>, MigrationError> {
    // A lease that only the copy has was granted and has ended between the two reads.
    if let Some(id) = before.leases.intersection(&after.leases).find(|id| !copy.leases.contains(id))
    {
        return Err(MigrationError::Mismatch(format!("the lease {:x}", id.0)));
    }
    if before.is_auth_enabled == after.is_auth_enabled
        && copy.is_auth_enabled != after.is_auth_enabled
    {
        return Err(MigrationError::Mismatch("the authentication status".to_owned()));
    }
    compare_stable("user", &copy.users, &before.users, &after.users)?;
    compare_stable("role", &copy.roles, &before.roles, &after.roles)?;

    let mut changes = Vec::new();
    let granted = after.leases.difference(&copy.leases).count();
    let ended = copy.leases.difference(&after.leases).count();
    if granted + ended > 0 {
        changes.push(format!("{granted} leases were granted and {ended} ended"));
    }
    if before.users != after.users
        || before.roles != after.roles
        || before.is_auth_enabled != after.is_auth_enabled
        || before.auth_revision != after.auth_revision
    {
        changes.push("users, roles or the authentication status changed".to_owned());
    }
    Ok(changes)
}

/// Fails if an item is the same in `before` and `after`, but different in `copy`.
fn compare_stable<T: PartialEq>(
    kind: &str,
    copy: &BTreeMap<String, T>,
    before: &BTreeMap<String, T>,
    after: &BTreeMap<String, T>,
) -> Result<(), MigrationError> {
    let names: BTreeSet<_> = copy.keys().chain(after.keys()).collect();
    let differs = |name: &&String| {
        before.get(*name) == after.get(*name) && copy.get(*name) != after.get(*name)
    };
    match names.into_iter().find(differs) {
        Some(name) => Err(MigrationError::Mismatch(format!("the {kind} {name:?}"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use imbl::OrdSet;

    use super::*;
    use crate::store::{Lease, Permission, PermissionKind};

    fn pair(key: &'static str) -> KeyValue {
        KeyValue {
            key: Blob(key.into()),
            value: Blob("v".into()),
            create_revision: Int(2),
            mod_revision: Int(3),
            version: Int(2),
            lease: Int(0),
        }
    }

    #[test]
    fn any_difference_in_keys_is_found() {
        let lease = Lease {
            id: LeaseId(7),
            ttl_seconds: 1,
            deadline_ms: 1,
            renewals: 0,
            keys: OrdSet::new(),
        };
        let copy = Store::for_import(Revision(9), vec![lease]);
        let [a, c] = ["a", "c"].map(|key| {
            Arc::new(Record {
                key: key.into(),
                value: "v".into(),
                create_revision: Revision(2),
                mod_revision: Revision(3),
                version: 2,
                lease: LeaseId::NONE,
                order: 0,
            })
        });
        let difference =
            |pairs: &[KeyValue]| first_difference(&copy, &[&a, &c], pairs).map(<[u8]>::to_vec);
        assert_eq!(difference(&[pair("a"), pair("c")]), None);
        assert_eq!(difference(&[pair("a")]).unwrap(), b"c");
        assert_eq!(difference(&[pair("a"), pair("b"), pair("c")]).unwrap(), b"b");
        assert_eq!(difference(&[pair("a"), pair("c"), pair("d")]).unwrap(), b"d");
        for changed in [
            KeyValue { value: Blob("w".into()), ..pair("c") },
            KeyValue { create_revision: Int(1), ..pair("c") },
            KeyValue { mod_revision: Int(4), ..pair("c") },
            KeyValue { version: Int(1), ..pair("c") },
            KeyValue { lease: Int(7), ..pair("c") },
        ] {
            assert_eq!(difference(&[pair("a"), changed]).unwrap(), b"c");
        }
    }

    #[test]
    fn difference_is_error_unless_etcd_changed() {
        let permission = Permission { kind: PermissionKind::Read, range: KeyRange::all() };
        let base = Inventory {
            leases: [LeaseId(1)].into(),
            users: [("alice".to_owned(), ["app".to_owned()].into())].into(),
            roles: [("app".to_owned(), vec![permission])].into(),
            ..Inventory::default()
        };
        assert!(compare_inventories(&base, &base, &base).unwrap().is_empty());
        let edits: [fn(&mut Inventory); 6] = [
            |inventory| inventory.leases.clear(),
            |inventory| inventory.users.clear(),
            |inventory| inventory.users.values_mut().for_each(BTreeSet::clear),
            |inventory| inventory.roles.values_mut().for_each(Vec::clear),
            |inventory| drop(inventory.roles.insert("other".to_owned(), Vec::new())),
            |inventory| inventory.is_auth_enabled = true,
        ];
        for edit in edits {
            let mut edited = base.clone();
            edit(&mut edited);
            let wrong_copy = compare_inventories(&edited, &base, &base);
            assert!(matches!(wrong_copy, Err(MigrationError::Mismatch(_))), "{edited:?}");
            assert_eq!(compare_inventories(&base, &base, &edited).unwrap().len(), 1, "{edited:?}");
        }
    }
}
