//! Deprecated names of public methods. Those of types and functions are at the foot of `store`.

use std::sync::Arc;

use crate::coordinator::Coordinator;
use crate::store::{Auth, Mvcc, Record, TokenDigest};

impl Coordinator {
    #[deprecated(note = "use `requires_auth`")]
    #[must_use]
    pub fn asks(&self) -> bool {
        self.requires_auth()
    }
}

impl Auth {
    #[deprecated(note = "use `needs_refresh`")]
    #[must_use]
    pub fn is_worn(&self, token: TokenDigest, now_ms: u64) -> bool {
        self.needs_refresh(token, now_ms)
    }
}

impl Mvcc {
    #[deprecated(note = "use `wait_queue`")]
    #[must_use]
    pub fn line(&self, name: &[u8]) -> Vec<Arc<Record>> {
        self.wait_queue(name)
    }
}
