//! The secrets of `acme.sealing_key_file`. The first one encrypts, and all decrypt.

use crate::seal::Cipher;

const CIPHER: Cipher = Cipher { context: b"quartet acme v1" };
/// The length of 128 bits in base64.
const MIN_SECRET_CHARS: usize = 22;

/// A list of at least one secret.
#[derive(PartialEq, Eq)]
pub(crate) struct Secrets(Vec<String>);

impl Secrets {
    /// Returns the empty secret, for records in the data directory. Only their file permissions
    /// protect them.
    pub(super) fn unprotected() -> Self {
        Self(vec![String::new()])
    }

    pub(crate) fn read(file: &str) -> Result<Self, String> {
        let text = chassis::config::read_text(file)
            .map_err(|error| format!("acme.sealing_key_file: cannot read {file}: {error}"))?;
        Self::parse(&text).ok_or_else(|| {
            format!(
                "acme.sealing_key_file: {file} must have one base64 secret of at least \
                 {MIN_SECRET_CHARS} characters per line; create one with `openssl rand -base64 32`"
            )
        })
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut secrets = Vec::new();
        for line in text.lines().map(str::trim) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let secret = line.trim_end_matches('=').replace('+', "-").replace('/', "_");
            if secret.len() < MIN_SECRET_CHARS || !is_base64url(&secret) {
                return None;
            }
            secrets.push(secret);
        }
        (!secrets.is_empty()).then_some(Self(secrets))
    }

    pub(super) fn is_rotating(&self) -> bool {
        self.0.len() > 1
    }

    /// Encrypts `plaintext` and binds it to `name`.
    pub(crate) fn seal(&self, name: &str, plaintext: &[u8]) -> Option<String> {
        CIPHER.seal(self.0[0].as_bytes(), name.as_bytes(), plaintext)
    }

    pub(crate) fn open(&self, name: &str, sealed: &str) -> Option<Vec<u8>> {
        open_with(&self.0, name, sealed)
    }

    /// Encrypts a value with the first secret, if one of the others decrypts it.
    pub(super) fn reseal(&self, name: &str, sealed: &str) -> Option<String> {
        self.seal(name, &open_with(&self.0[1..], name, sealed)?)
    }
}

fn open_with(secrets: &[String], name: &str, sealed: &str) -> Option<Vec<u8>> {
    secrets.iter().find_map(|secret| CIPHER.open(secret.as_bytes(), name.as_bytes(), sealed))
}

pub(super) fn is_base64url(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bom_crlf_and_padding_do_not_change_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}aaaaaaaaaaaaaaaaaaaaaa+/= \r\n\r\n").unwrap();
        let secrets = Secrets::read(file.path().to_str().unwrap()).unwrap();
        assert_eq!(secrets.0, ["aaaaaaaaaaaaaaaaaaaaaa-_"]);
    }

    #[test]
    fn file_without_strong_secret_is_rejected() {
        for text in ["", "# comment", "short", "-----BEGIN CERTIFICATE-----"] {
            assert!(Secrets::parse(text).is_none(), "{text}");
        }
    }
}
