//! `restore --extract`: writes the keys of one prefix for a restore into a live cluster.

use std::io;
use std::path::Path;

use archive::extract::{ExtractWriter, Item, KeyRecord};
use archive::partial::Detail;

use super::replay::Replayed;
use crate::store::KeyRange;
use crate::store::consul::{KvEntry, keys};

pub(crate) fn extract(Replayed { store, time_ms }: &Replayed, path: &Path) -> io::Result<()> {
    let (mut writer, prefix) = ExtractWriter::open_prefix(path)?;
    let in_consul = KeyRange::prefix(keys::join(keys::KV, &prefix));
    let range = KeyRange::prefix(prefix);
    let has_keys = |range: &KeyRange| store.mvcc.scan(range, None).next().is_some();
    if !has_keys(&range) && has_keys(&in_consul) {
        let stored = String::from_utf8_lossy(in_consul.start());
        writer.write(&Item::Warning(format!("for the keys of Consul, use --prefix {stored:?}")))?;
    }
    let mut locks = 0_u64;
    for stored in store.mvcc.scan(&range, None) {
        if stored.key.starts_with(keys::KV.as_bytes()) {
            let entry = KvEntry::of(&store.mvcc, stored);
            locks += u64::from(entry.session.is_some());
            writer.write(&Item::Detail(Detail::ConsulFlags(entry.flags)))?;
        }
        let mut record = KeyRecord::default();
        record.key = stored.key.to_bytes();
        record.value = stored.value.clone();
        if let Some(lease) = store.leases.get(stored.lease) {
            record.lease_id = Some(lease.id.0);
            record.lease_seconds = lease.deadline_ms.saturating_sub(store.now_ms()).div_ceil(1_000);
        }
        writer.write(&Item::Key(record))?;
    }
    if locks > 0 {
        writer.write(&Item::Warning(format!(
            "the locks of Consul sessions ({locks}) are not restored"
        )))?;
    }
    writer.finish(*time_ms)
}
