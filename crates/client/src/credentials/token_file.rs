//! The bearer token that a process presents, which follows its file.

use std::fmt;
use std::sync::Arc;

use http::HeaderValue;
use mutex::Mutex;

use super::{NodeCertificate, Reload};
use crate::BoxError;

/// Maximum number of remembered tokens, including the current one.
const MAX_HISTORY: usize = 16;

type ReadToken = dyn Fn() -> Result<HeaderValue, BoxError> + Send + Sync;

/// A reloadable `Authorization` header.
pub struct TokenFile {
    read: Box<ReadToken>,
    /// Newest first, and never empty.
    history: Mutex<Vec<HeaderValue>>,
}

impl fmt::Debug for TokenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenFile").finish_non_exhaustive()
    }
}

impl TokenFile {
    /// Starts with `initial`. A reload calls `read`, which must fail if the file has no token.
    pub fn new(
        initial: HeaderValue,
        read: impl Fn() -> Result<HeaderValue, BoxError> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { read: Box::new(read), history: Mutex::new(vec![initial]) })
    }

    /// Returns the header for the next request.
    #[must_use]
    pub fn current(&self) -> HeaderValue {
        self.history.lock()[0].clone()
    }

    /// Returns the current header and its predecessors, for data that was encrypted with them.
    #[must_use]
    pub fn history(&self) -> Vec<HeaderValue> {
        self.history.lock().clone()
    }
}

impl Reload for TokenFile {
    fn reload(&self, _: &[NodeCertificate]) -> Result<bool, BoxError> {
        let token = (self.read)()?;
        let mut history = self.history.lock();
        if history[0] == token {
            return Ok(false);
        }
        history.insert(0, token);
        history.truncate(MAX_HISTORY);
        Ok(true)
    }
}
