//! Converts etcd's database to a store. Equal etcd states give equal stores, so the members of a new
//! cluster can each convert their own snapshot of an idle etcd.
//!
//! etcd's `key` bucket is the whole history in revision order, and can be much larger than the
//! current state. The import therefore reads it twice: first to find the position of each key's
//! newest value and to check the limits, and then to load only those values.

use std::collections::HashMap;
use std::fs::File;

use api::etcd::protobuf::Message as _;
use api::etcd::{Alarm, AlarmMember, KeyValue};
use bytes::{Buf as _, Bytes};
use imbl::OrdSet;

use super::bolt::{Cursor, Database, Entry};
use super::error::{MigrationError, key_text};
use super::progress::Progress;
use super::schema::{self, ChangeId, StoredLease, StoredRole, StoredUser};
use crate::backup::restore::MAX_REVISION;
use crate::store::{
    Auth, BcryptError, Lease, LeaseId, MAX_TTL_SECONDS, PasswordHash, Record, Revision, Store,
    User, record_cost,
};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ImportOptions {
    /// Added to etcd's revision. At least 1.
    pub(crate) bump_revision: u64,
    pub(crate) quota_bytes: u64,
    pub(crate) max_request_bytes: usize,
}

pub(super) struct Imported {
    pub(super) store: Store,
    pub(super) source_revision: Revision,
    pub(super) warnings: Vec<String>,
    /// The reasons why the store may lack a part of etcd's state.
    pub(super) omissions: Vec<String>,
}

/// Reads the current state from a bbolt file. The limits are checked before any value is loaded.
pub(super) fn read(
    file: File,
    options: ImportOptions,
    progress: &mut Progress,
) -> Result<Imported, MigrationError> {
    let mut import = Import {
        database: Database::open(file)?,
        options,
        warnings: Vec::new(),
        omissions: Vec::new(),
    };
    import.check_alarms()?;
    let auth = import.auth()?;
    let current = import.find_current_values(progress)?;
    let source_revision = current.revision.max(import.compacted()?);
    if options.bump_revision > MAX_REVISION.saturating_sub(source_revision.0) {
        return Err(MigrationError::Bump);
    }
    let revision = Revision(source_revision.0 + options.bump_revision);
    let mut store = Store::for_import(revision, import.leases()?);
    store.auth = auth;
    import.load_keys(&mut store, &current.positions, progress)?;
    let used = store.charged_bytes();
    import.check_quota(used)?;
    if used > options.quota_bytes / 4 * 3 {
        import.warnings.push(format!(
            "the data takes {used} of {} bytes of the quota, which leaves little for history; \
             raise quota_bytes",
            options.quota_bytes
        ));
    }
    Ok(Imported { store, source_revision, warnings: import.warnings, omissions: import.omissions })
}

struct Import {
    database: Database,
    options: ImportOptions,
    warnings: Vec<String>,
    omissions: Vec<String>,
}

/// The result of the first pass over the history.
struct CurrentValues {
    /// The positions in the history of the current values, in ascending order.
    positions: Vec<u64>,
    /// The revision of the last change.
    revision: Revision,
}

/// The location and size of a key's newest value.
struct NewestValue {
    /// The number of changes that precede it in the history.
    position: u64,
    len: usize,
}

/// One entry of the history: a put or a deletion of a key.
struct Change {
    id: ChangeId,
    /// Has only the key if the change is a deletion.
    pair: KeyValue,
}

impl Import {
    fn bucket(&self, name: &'static str) -> Result<Cursor<'_>, MigrationError> {
        self.database.bucket(name)?.ok_or(MigrationError::Bucket(name))
    }

    /// Decodes all entries of a bucket.
    fn decode_all<T>(
        &self,
        name: &'static str,
        decode: impl Fn(Entry) -> Option<T>,
    ) -> Result<Vec<T>, MigrationError> {
        let mut cursor = self.bucket(name)?;
        let mut all = Vec::new();
        while let Some(entry) = cursor.next_entry()? {
            all.push(decode(entry).ok_or(MigrationError::Bucket(name))?);
        }
        Ok(all)
    }

    fn value(&self, bucket: &'static str, key: &[u8]) -> Result<Option<Bytes>, MigrationError> {
        let entries = self.decode_all(bucket, Some)?;
        Ok(entries.into_iter().find(|entry| entry.key == key).map(|entry| entry.value))
    }

    fn check_quota(&self, needed: u64) -> Result<(), MigrationError> {
        let quota = self.options.quota_bytes;
        if needed > quota { Err(MigrationError::Quota { needed, quota }) } else { Ok(()) }
    }

    fn check_alarms(&mut self) -> Result<(), MigrationError> {
        let alarms =
            self.decode_all(schema::ALARMS, |entry| AlarmMember::decode(&entry.key).ok())?;
        for corrupt in alarms.iter().filter(|member| member.alarm.0 == Alarm::Corrupt) {
            self.omissions.push(format!(
                "etcd has a CORRUPT alarm for member {:x}; do not use a copy of that member",
                corrupt.member_id.0
            ));
        }
        Ok(())
    }

    /// Returns the revision of the last compaction, which may have removed the last change.
    fn compacted(&self) -> Result<Revision, MigrationError> {
        let mut compacted = Revision(0);
        for key in schema::COMPACTIONS {
            if let Some(value) = self.value(schema::META, key)? {
                let id = ChangeId::parse(&value).ok_or(MigrationError::Bucket(schema::META))?;
                compacted = compacted.max(id.revision);
            }
        }
        Ok(compacted)
    }

    /// Finds the current value of each key, and checks the sizes.
    fn find_current_values(
        &self,
        progress: &mut Progress,
    ) -> Result<CurrentValues, MigrationError> {
        progress.start("scanning the history", None)?;
        let mut cursor = self.bucket(schema::KEYS)?;
        let mut position = 0;
        let mut revision = Revision::FIRST;
        let mut newest_by_key = HashMap::<Bytes, NewestValue>::new();
        // The keys are charged during the scan, so that the quota also bounds the size of the map.
        let mut keys_cost = 0;
        while let Some(entry) = cursor.next_entry()? {
            let Change { id, pair } = decode_change(&entry)?;
            let key = pair.key.0;
            let key_cost = record_cost(key.len(), 0);
            if id.is_delete {
                if newest_by_key.remove(&key).is_some() {
                    keys_cost -= key_cost;
                }
            } else {
                let newest = NewestValue { position, len: pair.value.0.len() };
                let is_new_key = newest_by_key.insert(key, newest).is_none();
                if is_new_key {
                    keys_cost += key_cost;
                    self.check_quota(keys_cost)?;
                }
            }
            revision = id.revision;
            position += 1;
            progress.advance(1)?;
        }
        self.check_sizes(&newest_by_key)?;
        let mut positions: Vec<_> =
            newest_by_key.into_values().map(|newest| newest.position).collect();
        positions.sort_unstable();
        Ok(CurrentValues { positions, revision })
    }

    /// Fails if a key with its value exceeds the request limit, or all of them exceed the quota.
    fn check_sizes(
        &self,
        newest_by_key: &HashMap<Bytes, NewestValue>,
    ) -> Result<(), MigrationError> {
        let sizes = || newest_by_key.iter().map(|(key, newest)| (key.len() + newest.len, key));
        let max = self.options.max_request_bytes;
        // The error names the largest key, whose size is the limit that the operator must set.
        if let Some((len, key)) = sizes().max()
            && len > max
        {
            return Err(MigrationError::KeyTooLarge { key: key_text(key), len, max });
        }
        self.check_quota(sizes().map(|(len, _)| record_cost(len, 0)).sum())
    }

    /// Loads the values at `positions` of the history into `store`, which already has the leases.
    fn load_keys(
        &mut self,
        store: &mut Store,
        positions: &[u64],
        progress: &mut Progress,
    ) -> Result<(), MigrationError> {
        progress.start("loading the keys", Some(positions.len() as u64))?;
        let mut cursor = self.bucket(schema::KEYS)?;
        let mut position = 0;
        let mut remaining = positions.iter().peekable();
        let mut orphans = 0;
        while let Some(entry) = cursor.next_entry()? {
            let is_current = remaining.next_if_eq(&&position).is_some();
            if is_current {
                let mut record = record(decode_change(&entry)?.pair);
                // A later lease with this ID would own the key only on members that restart.
                if record.lease != LeaseId::NONE && store.leases.get(record.lease).is_none() {
                    record.lease = LeaseId::NONE;
                    orphans += 1;
                }
                store.import_key(record);
            }
            position += 1;
            progress.advance(is_current.into())?;
        }
        if orphans > 0 {
            let warning =
                "keys refer to a lease that etcd does not have, and were copied without it";
            self.warnings.push(format!("{orphans} {warning}"));
        }
        Ok(())
    }

    /// Returns the leases with the time that they would have after a restart of etcd, which does
    /// not store renewals.
    fn leases(&self) -> Result<Vec<Lease>, MigrationError> {
        self.decode_all(schema::LEASES, |entry| {
            let StoredLease { id, ttl_seconds, remaining_seconds } = decode(entry)?;
            let remaining_seconds = match remaining_seconds {
                0 => ttl_seconds,
                checkpoint => checkpoint.min(ttl_seconds),
            };
            if id == 0 || ttl_seconds > MAX_TTL_SECONDS {
                return None;
            }
            Some(Lease {
                id: LeaseId(id),
                ttl_seconds,
                deadline_ms: remaining_seconds * 1000,
                renewals: 0,
                keys: OrdSet::new(),
            })
        })
    }

    fn auth(&mut self) -> Result<Auth, MigrationError> {
        let is_enabled =
            self.value(schema::AUTH, schema::AUTH_ENABLED)?.is_some_and(|value| value[..] == [1]);
        let revision = self.value(schema::AUTH, schema::AUTH_REVISION)?;
        let revision = revision.and_then(|mut value| value.try_get_u64().ok()).unwrap_or(0);
        let roles = self.decode_all(schema::ROLES, |entry| {
            let role: StoredRole = decode(entry)?;
            role.permissions().map(|permissions| (role.name, permissions))
        })?;
        let mut users = Vec::new();
        for user in self.decode_all(schema::USERS, decode::<StoredUser>)? {
            let password = self.password(&user)?;
            let roles = user.roles.into_iter().collect();
            users.push((user.name, User { password, password_revision: 0, roles }));
        }
        Ok(Auth::imported(is_enabled, revision, users, roles))
    }

    fn password(&mut self, user: &StoredUser) -> Result<Option<PasswordHash>, MigrationError> {
        if user.password.is_empty()
            || user.options.as_ref().is_some_and(|options| options.no_password)
        {
            return Ok(None);
        }
        match PasswordHash::parse_bcrypt(&user.password) {
            Ok(hash) => Ok(Some(hash)),
            Err(reason @ BcryptError::Malformed) => {
                let name = &user.name;
                self.omissions.push(format!("the password of {name:?} cannot be copied: {reason}"));
                Ok(None)
            }
            Err(reason @ BcryptError::Cost(_)) => {
                Err(MigrationError::Password { user: user.name.clone(), reason })
            }
        }
    }
}

fn decode<M: prost::Message + Default>(entry: Entry) -> Option<M> {
    M::decode(entry.value).ok()
}

fn decode_change(entry: &Entry) -> Result<Change, MigrationError> {
    let invalid = || MigrationError::Bucket(schema::KEYS);
    let id = ChangeId::parse(&entry.key).ok_or_else(invalid)?;
    let pair = KeyValue::decode(&entry.value).map_err(|_| invalid())?;
    if !id.is_delete && !is_valid_put(&pair, id.revision) {
        return Err(invalid());
    }
    Ok(Change { id, pair })
}

/// Returns true if the metadata of `pair` is possible for a put at `revision`.
fn is_valid_put(pair: &KeyValue, revision: Revision) -> bool {
    pair.version.0 > 0
        && pair.mod_revision.0.cast_unsigned() == revision.0
        && (1..=pair.mod_revision.0).contains(&pair.create_revision.0)
}

fn record(pair: KeyValue) -> Record {
    Record {
        key: pair.key.0[..].into(),
        value: pair.value.0,
        create_revision: Revision(pair.create_revision.0.cast_unsigned()),
        mod_revision: Revision(pair.mod_revision.0.cast_unsigned()),
        version: pair.version.0.cast_unsigned(),
        lease: LeaseId(pair.lease.0),
        order: 0,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use proptest::prelude::*;

    use super::super::bolt::BoltError;
    use super::*;
    use crate::authn;
    use crate::store::{Access, KeyRange};

    /// Written by `etcdctl snapshot save` after the same calls. Both have branch pages, overflow
    /// pages and inline buckets.
    const SNAPSHOTS: [&[u8]; 2] = [
        include_bytes!("../../tests/fixtures/etcd-3.4.23.snapshot"),
        include_bytes!("../../tests/fixtures/etcd-3.7.3.snapshot"),
    ];
    const PAGE_BYTES: usize = 4096;
    const OPTIONS: ImportOptions =
        ImportOptions { bump_revision: 1000, quota_bytes: 1 << 20, max_request_bytes: 1 << 20 };

    fn import(snapshot: &[u8], options: ImportOptions) -> Result<Imported, MigrationError> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(snapshot).unwrap();
        read(file, options, &mut Progress::hidden())
    }

    #[test]
    fn snapshots_of_etcd_3_4_and_3_7_give_same_current_state() {
        let [old, new] = SNAPSHOTS.map(|snapshot| import(snapshot, OPTIONS).unwrap());
        assert_eq!(old.store.mvcc.keys_hash(None), new.store.mvcc.keys_hash(None));
        for Imported { store, source_revision, warnings, omissions } in [old, new] {
            assert!(omissions.is_empty(), "{omissions:?}");
            let store = Store::decode(&store.encode()).unwrap();
            assert_eq!((source_revision.0, store.revision().0, warnings), (50, 1050, vec![]));
            assert_eq!((store.mvcc.compacted().0, store.mvcc.live_keys()), (1050, 44));
            let key = |key: &str| {
                let record = store.mvcc.get(key.as_bytes())?;
                Some((
                    record.value.len(),
                    record.create_revision.0,
                    record.mod_revision.0,
                    record.version,
                ))
            };
            assert_eq!(
                ["updated", "deleted", "recreated", "large"].map(key),
                [Some((1, 42, 43, 2)), None, Some((1, 48, 48, 1)), Some((9000, 49, 49, 1))]
            );
            let lease = store.leases.get(LeaseId(7)).unwrap();
            assert_eq!((lease.remaining_seconds(store.now_ms()), lease.keys.len()), (3600, 1));

            let auth = &store.auth;
            let password = |user| auth.user(user).unwrap().password.as_ref();
            assert!(auth.is_enabled() && password("cert").is_none());
            assert!(authn::is_password(password("alice").unwrap(), "alice-password"));
            let may_write = |key: &'static str| {
                auth.check_user("alice", Access::Write, &KeyRange::One(key.into())).is_ok()
            };
            assert_eq!(["key/10", "large"].map(may_write), [true, false]);
        }
    }

    #[test]
    fn data_beyond_limits_is_rejected() {
        let error = |options| import(SNAPSHOTS[0], options).err().unwrap();
        let needed = import(SNAPSHOTS[0], OPTIONS).unwrap().store.charged_bytes();
        let full = import(SNAPSHOTS[0], ImportOptions { quota_bytes: needed, ..OPTIONS }).unwrap();
        assert_eq!(full.warnings.len(), 1);
        for quota_bytes in [100, needed / 2, needed - 1] {
            let error = error(ImportOptions { quota_bytes, ..OPTIONS });
            assert!(matches!(error, MigrationError::Quota { .. }), "{error}");
        }
        let too_large = error(ImportOptions { max_request_bytes: 9004, ..OPTIONS });
        assert!(matches!(too_large, MigrationError::KeyTooLarge { len: 9005, .. }));
        let bump = error(ImportOptions { bump_revision: MAX_REVISION, ..OPTIONS });
        assert!(matches!(bump, MigrationError::Bump));
    }

    #[test]
    fn expensive_password_hash_is_rejected() {
        let mut snapshot = SNAPSHOTS[0].to_vec();
        while let Some(at) = snapshot.windows(7).position(|bytes| bytes == b"$2a$04$") {
            snapshot[at + 4] = b'2';
        }
        let error = import(&snapshot, OPTIONS).err().unwrap();
        assert!(matches!(error, MigrationError::Password { reason: BcryptError::Cost(24), .. }));
    }

    #[test]
    fn branch_page_that_is_its_own_child_is_rejected() {
        let mut snapshot = SNAPSHOTS[0].to_vec();
        let (pages, _) = snapshot.as_chunks_mut::<PAGE_BYTES>();
        for page in pages.iter_mut().filter(|page| page[8..10] == [1, 0]) {
            page.copy_within(..8, 24);
        }
        let error = import(&snapshot, OPTIONS).err().unwrap();
        assert!(matches!(
            error,
            MigrationError::Bolt(BoltError::Corrupt("the pages form a cycle"))
        ));
    }

    #[test]
    fn truncated_snapshot_is_rejected() {
        for len in (0..SNAPSHOTS[1].len() - 32).step_by(1021) {
            assert!(import(&SNAPSHOTS[1][..len], OPTIONS).is_err(), "{len} bytes");
        }
    }

    proptest! {
        /// Most offsets are near the start of a page, where its header and its elements are.
        #[test]
        fn corrupt_snapshot_gives_error_or_valid_store(
            snapshot in 0..SNAPSHOTS.len(),
            edits in prop::collection::vec(
                (any::<prop::sample::Index>(), prop_oneof![0..48usize, 0..512usize, 0..PAGE_BYTES], any::<u8>()),
                1..6,
            ),
        ) {
            let mut snapshot = SNAPSHOTS[snapshot].to_vec();
            let pages = snapshot.len() / PAGE_BYTES;
            for (page, offset, byte) in edits {
                snapshot[page.index(pages) * PAGE_BYTES + offset] = byte;
            }
            if let Ok(Imported { store, .. }) = import(&snapshot, OPTIONS) {
                let encoded = store.encode();
                prop_assert!(Store::decode(&encoded).unwrap().encode() == encoded);
            }
        }
    }
}
