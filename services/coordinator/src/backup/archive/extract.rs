//! `restore --extract`: writes the keys of one prefix for a restore into a live cluster.

use std::io;
use std::path::Path;

use archive::extract::{ExtractWriter, Item, KeyRecord};

use super::replay::Replayed;
use crate::store::KeyRange;

pub(crate) fn extract(Replayed { store, time_ms }: &Replayed, path: &Path) -> io::Result<()> {
    let (mut writer, prefix) = ExtractWriter::open_prefix(path)?;
    let range = KeyRange::prefix(prefix);
    for stored in store.mvcc.scan(&range, None) {
        let mut record = KeyRecord::default();
        record.key = stored.key.to_bytes();
        record.value = stored.value.clone();
        if let Some(lease) = store.leases.get(stored.lease) {
            record.lease_id = Some(lease.id.0);
            record.lease_seconds = lease.deadline_ms.saturating_sub(store.now_ms()).div_ceil(1_000);
        }
        writer.write(&Item::Key(record))?;
    }
    writer.finish(*time_ms)
}
