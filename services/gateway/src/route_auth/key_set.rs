//! The public keys of an issuer, as its JWKS lists them.

use chassis::extract::strip_bom;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{DecodingKey, Header};
use serde::Deserialize;
use serde_json::{Value, json};

/// The signature keys of one JWKS.
#[derive(Debug)]
pub(super) struct KeySet {
    keys: Vec<Key>,
}

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The only algorithm that the issuer uses with this key, if it names one.
    algorithm: Option<Value>,
    key: DecodingKey,
}

impl KeySet {
    /// Parses a JWKS. Keys of unknown types are skipped (RFC 7517 §5).
    pub(super) fn parse(body: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Document {
            keys: Vec<Value>,
        }
        let document = serde_json::from_slice::<Document>(strip_bom(body))
            .map_err(|error| format!("the response is not a JWKS: {error}"))?;
        let keys = document.keys.into_iter().filter_map(Key::parse).collect();
        Ok(Self { keys })
    }

    pub(super) const fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the keys that may have signed a token with this header.
    pub(super) fn candidates(&self, header: &Header) -> impl Iterator<Item = &DecodingKey> {
        self.keys.iter().filter(move |key| key.fits(header)).map(|key| &key.key)
    }
}

impl Key {
    fn parse(json: Value) -> Option<Self> {
        let algorithm = json.get("alg").cloned();
        let jwk: Jwk = serde_json::from_value(json).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let is_for_signatures =
            jwk.common.public_key_use.is_none_or(|usage| usage == PublicKeyUse::Signature);
        is_for_signatures.then_some(Self { id: jwk.common.key_id, algorithm, key })
    }

    fn fits(&self, header: &Header) -> bool {
        // A key or a token without an ID may match any other.
        let has_other_id = self.id.is_some() && header.kid.is_some() && self.id != header.kid;
        self.key.family() == header.alg.family()
            && !has_other_id
            && self.algorithm.as_ref().is_none_or(|algorithm| *algorithm == json!(header.alg))
    }
}
