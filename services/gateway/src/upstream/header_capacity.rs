//! The sizes of request headers that an endpoint has accepted and rejected.
//!
//! **Invariant:** a rejection applies only to the same claims. A client can provoke one, and must not
//! remove the claims header from the requests of other users.

use std::time::{Duration, Instant};

use http::HeaderValue;
use mutex::{Mutex, MutexGuard};

use crate::recent::RecentMap;

/// Time after which a rejected size is tried again, because the endpoint's limit may have been raised.
const REJECTION_LIFETIME: Duration = Duration::from_secs(10);
/// Time for which an accepted size shows that an ambiguous error has another cause.
const ACCEPTANCE_LIFETIME: Duration = Duration::from_secs(60);

/// The results of one endpoint's requests with a large claims header.
#[derive(Default)]
pub(crate) struct HeaderCapacity {
    largest_accepted: Mutex<Option<ObservedSize>>,
    rejections: RecentMap<ObservedSize>,
}

#[derive(Clone, Copy)]
struct ObservedSize {
    bytes: usize,
    expires_at: Instant,
}

impl HeaderCapacity {
    pub(crate) fn has_accepted(&self, bytes: usize) -> bool {
        self.accepted().is_some_and(|accepted| bytes <= accepted.bytes)
    }

    pub(crate) fn has_rejected(&self, claims: &HeaderValue, bytes: usize, now: Instant) -> bool {
        let rejected = self.rejections.with(claims, |rejected| *rejected);
        rejected.is_some_and(|rejected| bytes >= rejected.bytes && now < rejected.expires_at)
    }

    pub(crate) fn record_acceptance(&self, bytes: usize, now: Instant) {
        let mut accepted = self.accepted();
        if accepted.is_none_or(|accepted| bytes >= accepted.bytes) {
            *accepted = Some(ObservedSize { bytes, expires_at: now + ACCEPTANCE_LIFETIME });
        }
    }

    /// Forgets an old accepted size, which may be that of an earlier process at the endpoint's address.
    pub(crate) fn expire_acceptance(&self, now: Instant) {
        self.accepted().take_if(|accepted| now >= accepted.expires_at);
    }

    pub(crate) fn record_rejection(&self, claims: &HeaderValue, bytes: usize, now: Instant) {
        self.accepted().take_if(|accepted| accepted.bytes >= bytes);
        let size = ObservedSize { bytes, expires_at: now + REJECTION_LIFETIME };
        self.rejections.with(claims, |rejected| *rejected = Some(size));
    }

    fn accepted(&self) -> MutexGuard<'_, Option<ObservedSize>> {
        self.largest_accepted.lock()
    }
}
