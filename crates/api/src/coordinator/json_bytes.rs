//! Bytes in JSON: a string if they are UTF-8, otherwise base64.

use base64::engine::general_purpose::{GeneralPurpose, PAD};
use base64::{Engine as _, alphabet};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Bytes in JSON: a plain string for UTF-8, or `{"base64": "AAE="}` for any bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(untagged, expecting = "a string, or {\"base64\": \"…\"} for bytes that are not UTF-8")]
pub enum Text {
    /// UTF-8 text.
    Plain(String),
    /// Arbitrary bytes.
    Encoded(Base64),
}

/// Bytes encoded as base64. Responses use this form for data that is not UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Base64 {
    /// Standard base64 with padding.
    pub base64: String,
}

/// Error for a `base64` field that cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("`{text}` is not standard base64 with padding")]
pub struct InvalidBase64 {
    text: String,
}

impl Text {
    /// Returns the plain form if `bytes` is UTF-8, and otherwise the base64 form.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Plain(text.to_owned()),
            Err(_) => Self::Encoded(Base64 { base64: BASE64.encode(bytes) }),
        }
    }

    /// Returns the bytes that this value represents.
    pub fn decode(&self) -> Result<Bytes, InvalidBase64> {
        match self {
            Self::Plain(text) => Ok(Bytes::copy_from_slice(text.as_bytes())),
            Self::Encoded(Base64 { base64 }) => BASE64
                .decode(base64)
                .map(Bytes::from)
                .map_err(|_| InvalidBase64 { text: base64.clone() }),
        }
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        Self::Plain(text.to_owned())
    }
}

/// Standard base64. Padding is required, and unused trailing bits are ignored.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_bytes_uses_base64_only_for_invalid_utf8() {
        assert_eq!(
            serde_json::to_string(&Text::from_bytes("grün".as_bytes())).unwrap(),
            "\"grün\""
        );
        let binary = Text::from_bytes(&[0xff, 0xfe, 0x00]);
        assert_eq!(serde_json::to_string(&binary).unwrap(), r#"{"base64":"//4A"}"#);
    }

    #[test]
    fn base64_round_trips_at_every_length() {
        for len in 0..40u8 {
            let bytes: Vec<u8> = (0..len).map(|at| 255 - at * 3).collect();
            let text = Text::Encoded(Base64 { base64: BASE64.encode(&bytes) });
            assert_eq!(text.decode().unwrap(), bytes);
        }
    }

    #[test]
    fn invalid_base64_is_rejected() {
        for bad in ["A", "AAA", "AA=A", "A===", "!!!!", "AAAA="] {
            let text: Text = serde_json::from_str(&format!(r#"{{"base64":"{bad}"}}"#)).unwrap();
            assert!(text.decode().is_err(), "{bad}");
        }
    }
}
