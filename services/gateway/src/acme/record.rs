//! The stored form of an account key or of a host's state.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::error::AcmeError;
use super::secrets::Secrets;

const VERSION: u32 = 1;

/// An encrypted JSON document.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    version: u32,
    /// The record's key in the store.
    pub key: String,
    /// Unix time after which any gateway deletes the record.
    pub keep_until_ms: Option<u64>,
    pub sealed: String,
}

impl Record {
    pub(super) fn seal(
        key: &str,
        content: &impl Serialize,
        secrets: &Secrets,
    ) -> Result<Self, AcmeError> {
        let json = serde_json::to_vec(content).expect("records serialize to JSON");
        let failed = || AcmeError::Local(format!("cannot encrypt {key}: no system randomness"));
        let sealed = secrets.seal(key, &json).ok_or_else(failed)?;
        Ok(Self { version: VERSION, key: key.to_owned(), keep_until_ms: None, sealed })
    }

    /// Decrypts the record that is stored under `key`.
    pub(super) fn open<T: DeserializeOwned>(
        key: &str,
        stored: &[u8],
        secrets: &Secrets,
    ) -> Result<T, AcmeError> {
        let unknown = || {
            AcmeError::Local(format!(
                "{key} has an unknown format; upgrade this gateway, or delete the key"
            ))
        };
        let record = Self::decode(stored).ok_or_else(unknown)?;
        let json = secrets.open(key, &record.sealed).ok_or_else(|| {
            AcmeError::Local(format!(
                "cannot decrypt {key}; give all gateways the same acme.sealing_key_file, or delete \
                 the key if its secret is lost"
            ))
        })?;
        erased::from_json(&json).map_err(|_| unknown())
    }

    pub(super) fn decode(stored: &[u8]) -> Option<Self> {
        let record: Self = erased::from_json(stored).ok()?;
        (record.version == VERSION).then_some(record)
    }

    pub(super) fn encode(&self) -> Bytes {
        Bytes::from(serde_json::to_vec(self).expect("records serialize to JSON"))
    }
}
