//! Deprecated names. Those of items in a public module are at the end of that module.

use bytes::Bytes;
use http::HeaderMap;

use crate::etcd::{Credentials, Etcd};
use crate::http::Call;
use crate::{ClientIdentity, Error, TlsConfig};

#[deprecated(note = "use `TlsConfig`")]
pub type Trust = TlsConfig;
#[deprecated(note = "use `ClientIdentity`")]
pub type Mutual<'a> = ClientIdentity<'a>;

impl Error {
    #[deprecated(note = "use `invalid_response`")]
    #[must_use]
    pub fn bad_answer(detail: impl Into<String>) -> Self {
        Self::invalid_response(detail)
    }

    #[deprecated(note = "use `body`")]
    #[must_use]
    pub fn answer(&self) -> Option<&Bytes> {
        self.body()
    }
}

impl Call {
    #[deprecated(note = "use `copy_from`")]
    pub fn like(self, headers: &HeaderMap, names: &[&str], body: Bytes) -> Self {
        self.copy_from(headers, names, body)
    }

    #[deprecated(note = "use `long_poll`")]
    pub const fn waits(self) -> Self {
        self.long_poll()
    }
}

impl Etcd {
    #[deprecated(note = "use `with_credentials`")]
    #[must_use]
    pub fn acting_for(self, user: Credentials) -> Self {
        self.with_credentials(user)
    }
}
