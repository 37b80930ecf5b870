//! Storage of records: the coordinator for gateways that share them, or the data directory.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use client::etcd::{Compare, DeleteRequest, Etcd, Mirror, PutRequest, TxnOp, TxnRequest};
use mutex::Mutex;

use super::error::AcmeError;
use super::files::PrivateFiles;
use super::record::Record;
use crate::upstream::pool::Tasks;

pub(super) const PREFIX: &str = "quartet/acme/";
/// Limit on the wait for the coordinator at startup.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) enum Store {
    Shared { etcd: Etcd, mirror: Mirror },
    Local { records: Mutex<BTreeMap<String, Bytes>>, files: PrivateFiles },
}

pub(super) struct Entry {
    pub key: String,
    pub value: Bytes,
    pub revision: i64,
}

impl Store {
    pub(super) fn shared(etcd: Etcd, tasks: &Tasks) -> Self {
        let mirror = Mirror::start(etcd.clone(), PREFIX, &tasks.tracker, tasks.stop.clone());
        Self::Shared { etcd, mirror }
    }

    pub(super) fn local(data_dir: &Path) -> Self {
        let files = PrivateFiles::new(data_dir, "json");
        let mut records = BTreeMap::new();
        for content in files.read_all() {
            if let Some(record) = Record::decode(&content) {
                records.insert(record.key, Bytes::from(content));
            } else {
                tracing::warn!(?data_dir, "ignoring a corrupt ACME record");
            }
        }
        Self::Local { records: Mutex::new(records), files }
    }

    /// Lets a gateway with an empty data directory serve the shared certificates from its start.
    pub(super) async fn wait_until_loaded(&self) {
        if let Self::Shared { mirror, .. } = self {
            // After a timeout, the hosts start with their copies on disk.
            let _ = tokio::time::timeout(LOAD_TIMEOUT, mirror.ready()).await;
        }
    }

    pub(super) fn is_available(&self) -> bool {
        match self {
            Self::Shared { mirror, .. } => mirror.snapshot().connected,
            Self::Local { .. } => true,
        }
    }

    /// Returns the last known value.
    pub(super) fn cached(&self, key: &str) -> Option<Bytes> {
        match self {
            Self::Shared { mirror, .. } => {
                mirror.snapshot().entries.get(key.as_bytes()).map(|stored| stored.value.clone())
            }
            Self::Local { records, .. } => records.lock().get(key).cloned(),
        }
    }

    /// Returns the last known entries under `prefix`.
    pub(super) fn list(&self, prefix: &str) -> Vec<Entry> {
        match self {
            Self::Shared { mirror, .. } => mirror
                .snapshot()
                .entries
                .range(Bytes::from(prefix.to_owned())..)
                .take_while(|(key, _)| key.starts_with(prefix.as_bytes()))
                .map(|(key, stored)| Entry {
                    key: String::from_utf8_lossy(key).into_owned(),
                    value: stored.value.clone(),
                    revision: stored.mod_revision,
                })
                .collect(),
            Self::Local { records, .. } => records
                .lock()
                .range(prefix.to_owned()..)
                .take_while(|(key, _)| key.starts_with(prefix))
                .map(|(key, value)| Entry { key: key.clone(), value: value.clone(), revision: 0 })
                .collect(),
        }
    }

    /// Makes a linearizable read.
    pub(super) async fn read(&self, key: &str) -> Result<Option<Bytes>, AcmeError> {
        match self {
            Self::Shared { etcd, .. } => {
                Ok(etcd.get(key.as_bytes()).await?.map(|stored| stored.value))
            }
            Self::Local { .. } => Ok(self.cached(key)),
        }
    }

    /// Returns false if `condition` fails. It guards against other gateways, so a local store
    /// ignores it.
    pub(super) async fn write(
        &self,
        record: &Record,
        condition: Option<Compare>,
    ) -> Result<bool, AcmeError> {
        let value = record.encode();
        match self {
            Self::Shared { etcd, .. } => {
                let put = PutRequest::new(record.key.as_str(), value);
                commit(etcd, condition, TxnOp::Put(put)).await
            }
            Self::Local { records, files } => {
                files.write(&record.key, value.clone()).await;
                records.lock().insert(record.key.clone(), value);
                Ok(true)
            }
        }
    }

    /// Returns false if the entry has changed.
    pub(super) async fn delete(&self, entry: &Entry) -> Result<bool, AcmeError> {
        let key = entry.key.as_str();
        match self {
            Self::Shared { etcd, .. } => {
                let unchanged = Compare::unchanged(key, entry.revision);
                commit(etcd, Some(unchanged), TxnOp::Delete(DeleteRequest::key(key))).await
            }
            Self::Local { records, files } => {
                let mut records = records.lock();
                let is_unchanged = records.get(key) == Some(&entry.value);
                if is_unchanged {
                    records.remove(key);
                    files.remove(key);
                }
                Ok(is_unchanged)
            }
        }
    }
}

async fn commit(
    etcd: &Etcd,
    condition: Option<Compare>,
    operation: TxnOp,
) -> Result<bool, AcmeError> {
    let compare = condition.into_iter().collect();
    let request = TxnRequest { compare, success: vec![operation], failure: Vec::new() };
    Ok(etcd.txn(&request).await?.succeeded)
}
