//! The sealing keys of a gateway without `acme.sealing_key_file`.
//!
//! A key is a hash of a service token, so all gateways derive the same one without exchanging a secret.
//! Each gateway keeps the keys of its tokens in its data directory, and can therefore open a call after a
//! rotation and a restart. A key cannot be used as a token.

use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::HeaderValue;
use mutex::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::seal::Cipher;
use crate::state_file::replace_private;

const FILE_NAME: &str = "sealing-keys.json";
const VERSION: u32 = 1;
/// Maximum number of stored keys, including the current one.
const MAX_KEYS: usize = 16;
/// Separates a key from the hash of its token in a tokens file. Stored calls depend on it.
const DERIVATION_LABEL: &[u8] = b"quartet sealing key v1\0";
const CIPHER: Cipher = Cipher { context: b"quartet asynchronous call copy v1" };

/// The stored form.
#[derive(Serialize, Deserialize)]
struct KeyFile {
    version: u32,
    /// Newest first, in base64.
    keys: Vec<String>,
}

/// The keys of the service tokens that this gateway has had.
#[derive(Default)]
pub(crate) struct KeyRing {
    /// `None` if the gateway has no data directory.
    file: Option<PathBuf>,
    /// The keys in the file.
    keys: Mutex<Vec<String>>,
}

impl KeyRing {
    /// Reads the stored keys. A gateway starts without them, and leaves their calls to the others.
    pub(crate) fn load(data_dir: &Path) -> Self {
        if data_dir.as_os_str().is_empty() {
            return Self::default();
        }
        let file = data_dir.join(FILE_NAME);
        let keys = read(&file).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(?file, %error, "cannot read the sealing keys");
            }
            Vec::new()
        });
        Self { file: Some(file), keys: Mutex::new(keys) }
    }

    /// Stores the key of `token` durably, unless it is the newest one already. It blocks.
    pub(crate) fn remember(&self, token: &HeaderValue) -> Result<(), String> {
        let Some(file) = &self.file else { return Ok(()) };
        let key = derive(token);
        let mut keys = self.keys.lock().clone();
        if keys.first() == Some(&key) {
            return Ok(());
        }
        keys.retain(|known| *known != key);
        keys.insert(0, key);
        keys.truncate(MAX_KEYS);
        let stored = KeyFile { version: VERSION, keys };
        let json = serde_json::to_vec(&stored).expect("a list of strings is valid JSON");
        replace_private(file, &json)
            .map_err(|error| format!("cannot write {}: {error}", file.display()))?;
        *self.keys.lock() = stored.keys;
        Ok(())
    }

    /// Seals `plaintext` with the key of `token`.
    pub(super) fn seal(token: &HeaderValue, binding: &str, plaintext: &[u8]) -> Option<String> {
        CIPHER.seal(derive(token).as_bytes(), binding.as_bytes(), plaintext)
    }

    pub(super) fn open(&self, binding: &str, sealed: &str) -> Option<Vec<u8>> {
        let keys = self.keys.lock();
        keys.iter().find_map(|key| CIPHER.open(key.as_bytes(), binding.as_bytes(), sealed))
    }
}

fn derive(token: &HeaderValue) -> String {
    BASE64.encode(Sha256::new().chain_update(DERIVATION_LABEL).chain_update(token).finalize())
}

fn read(file: &Path) -> io::Result<Vec<String>> {
    // The parser's message could quote a key.
    match serde_json::from_slice(&fs::read(file)?) {
        Ok(KeyFile { version: VERSION, keys }) => Ok(keys),
        _ => Err(io::Error::other("the file is corrupt or has a newer version")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn token(name: &str) -> HeaderValue {
        HeaderValue::from_bytes(format!("Bearer {name}").as_bytes()).unwrap()
    }

    #[test]
    fn key_of_previous_token_opens_after_restart() {
        let directory = tempfile::tempdir().unwrap();
        let sealed = KeyRing::seal(&token("old"), "call", b"user").unwrap();
        for name in ["old", "new"] {
            KeyRing::load(directory.path()).remember(&token(name)).unwrap();
        }
        let ring = KeyRing::load(directory.path());
        assert_eq!(ring.open("call", &sealed).unwrap(), b"user");
        assert_eq!(ring.open("other call", &sealed), None);
        assert_eq!(KeyRing::default().open("call", &sealed), None);
        let metadata = fs::metadata(directory.path().join(FILE_NAME)).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn file_and_sealed_value_of_version_1_open() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/sealing-keys-v1");
        let ring = KeyRing::load(&fixture);
        assert_eq!(*ring.keys.lock(), [derive(&token("new")), derive(&token("old"))]);
        let sealed = fs::read_to_string(fixture.join("sealed.txt")).unwrap();
        assert_eq!(ring.open("call", sealed.trim()).unwrap(), b"Bearer user");
    }
}
