//! `SaslHandshake` selects a SASL mechanism.

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct SaslHandshakeRequest {
        mechanism: String,
    }

    pub struct SaslHandshakeResponse {
        error_code: ResponseCode,
        mechanisms: Vec<String>,
    }
}
