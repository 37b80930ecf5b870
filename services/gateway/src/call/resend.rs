//! Keeps a retry from executing a write to a Quartet service twice.
//!
//! [`client::resend`] classifies the operations. A write that its operation deduplicates gets an
//! `Idempotency-Key` if it has none. Any other write is resent only after a rejection.
//!
//! **Invariant:** no request fails because of a key that the gateway has added. After a rejection, the
//! request is sent without it, unless an earlier attempt may have been executed.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use api::headers::NODE;
use client::resend::{Resend, is_rejection};
use http::HeaderValue;
use resilience::retry::Repeat;

use crate::call::{AttemptResult, Call};

/// The state that the attempts of one write share.
#[derive(Default)]
pub(crate) struct ResendState {
    /// The request is retried after a rejection, even if it is not safe to execute twice.
    retries_rejections: bool,
    added_key: Option<HeaderValue>,
    is_key_withdrawn: AtomicBool,
    may_be_executed: AtomicBool,
}

impl ResendState {
    /// Returns the key that the gateway adds to the next attempt.
    pub(super) fn key(&self) -> Option<&HeaderValue> {
        self.added_key.as_ref().filter(|_| !self.is_key_withdrawn.load(Relaxed))
    }

    /// Records that an attempt was sent and has no definite outcome.
    pub(super) fn record_unknown_outcome(&self) {
        self.may_be_executed.store(true, Relaxed);
    }

    pub(super) fn may_be_executed(&self) -> bool {
        self.may_be_executed.load(Relaxed)
    }
}

impl Call {
    /// Restricts the retries of a write that is idempotent by the rules of HTTP, if it goes to Quartet.
    pub(crate) fn restrict_resends(&mut self) {
        let head = &self.head;
        if head.method.is_safe() || self.plan.repeat == Repeat::Unsafe {
            return;
        }
        if !self.plan.is_service {
            // The paths of Consul's API overlap with those of the native one, which honor a key.
            if self.upstream.leads_to_quartet(head.uri.path()) {
                self.plan.repeat = Repeat::Unsafe;
            }
            return;
        }
        // The losing attempt of a hedged write would have an unknown outcome.
        self.plan.hedge = false;
        // In etcd's API, 503 also reports a proposal that has timed out.
        self.resend.retries_rejections = !head.uri.path().starts_with("/v3");
        match Resend::of(&head.method, head.uri.path(), head.uri.query(), &head.headers) {
            Resend::Always => return,
            Resend::WithNewKey if self.can_retry() => {
                self.resend.added_key = self.upstream.keys.generate();
            }
            Resend::WithNewKey | Resend::Never => (),
        }
        if self.resend.added_key.is_none() {
            self.plan.repeat = Repeat::Unsafe;
        }
    }

    fn can_retry(&self) -> bool {
        self.plan.retry.retries_max > 0 && !self.plan.downstream_retries && self.body.fits_buffer()
    }

    /// Returns whether the next attempt may be resent if its outcome is unknown.
    pub(super) fn repeat(&self) -> Repeat {
        if self.resend.is_key_withdrawn.load(Relaxed) { Repeat::Unsafe } else { self.plan.repeat }
    }

    /// Like [`Call::repeat`], for an attempt that has ended with `result`.
    pub(super) fn repeat_after(&self, result: &AttemptResult) -> Repeat {
        if self.resend.retries_rejections && self.is_rejected(result) {
            Repeat::Safe
        } else {
            self.repeat()
        }
    }

    /// Returns true if a Quartet node has declined the attempt without executing it. The same status from
    /// a proxy gives no such guarantee.
    pub(super) fn is_rejected(&self, result: &AttemptResult) -> bool {
        let Ok(response) = result else { return false };
        self.plan.is_service
            && is_rejection(response.status())
            && response.headers().contains_key(NODE)
    }

    /// Withdraws the added key if it may have caused `result`. Returns true if it has done so.
    pub(super) fn withdraw_key_after(&self, result: &AttemptResult) -> bool {
        let withdraws = self.resend.key().is_some()
            && self.is_rejected(result)
            && !self.resend.may_be_executed();
        if withdraws {
            self.resend.is_key_withdrawn.store(true, Relaxed);
        }
        withdraws
    }
}
