//! `SaslAuthenticate` carries one round of a SASL exchange.

use bytes::Bytes;

use crate::codec::{ResponseCode, structs};

structs! {
    pub struct SaslAuthenticateRequest {
        auth_bytes: Bytes,
    }

    pub struct SaslAuthenticateResponse {
        error_code: ResponseCode,
        error_message: Option<String>,
        auth_bytes: Bytes,
        /// 0 if the client need not authenticate again.
        session_lifetime_ms: i64 { versions: 1.. },
    }
}
