//! A held lock or leadership, which renews its lease and signals its loss.
//!
//! A lease is valid for its TTL from the moment a successful keepalive was sent. The guard counts
//! it as lost [`LockGuard::grace`] before that time, so the holder can stop before a successor
//! starts, also if the coordinator is unreachable.

use std::time::Duration;

use api::coordinator::LeaseId;
use api::problem::Code;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::CoordinatorRequests;
use super::renewal::{RenewalTask, release};
use crate::http::InBackground as _;
use crate::outage::is_outage;
use crate::request::Request;
use crate::{Error, Outcome};

const RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_GRACE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Lock,
    Election,
}

/// The fields that identify the holder of a lock or the leader of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Holder {
    lease: LeaseId,
    fencing_token: u64,
}

/// The head of the wait queue of a lock or an election.
#[derive(Deserialize)]
struct Head {
    #[serde(alias = "leader")]
    holder: Option<Holder>,
}

/// A lock or leadership that the coordinator has granted.
pub(super) struct Claim {
    pub(super) requests: CoordinatorRequests,
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) holder: Holder,
    pub(super) ttl: Duration,
}

/// The time until which the holder may act, and the error to report afterwards.
#[derive(Debug)]
struct Validity {
    until: Instant,
    code: Code,
    detail: String,
}

/// A held lock or leadership. Dropping the guard releases it in the background; before the process
/// exits, call [`LockGuard::release`] instead.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    holder: Holder,
    grace: Duration,
    validity: watch::Receiver<Validity>,
    task: RenewalTask,
}

impl LockGuard {
    pub(super) async fn start(claim: Claim) -> Result<Self, Error> {
        // The time of the grant is unknown after a wait, so only a keepalive gives a safe deadline.
        let (state, validity) = watch::channel(claim.valid_from(Instant::now()));
        let first = claim.renew(&state).in_background().await;
        let holder = claim.holder;
        let grace = claim.grace();
        let renewed = first.as_ref().ok().copied();
        let task = RenewalTask::spawn(|stop| async move {
            if let Some(renewed) = renewed {
                stop.run_until_cancelled(claim.keep(renewed, &state)).await;
            }
            // After a loss, the holder may still be stopping, so the release waits for the guard.
            stop.cancelled().await;
            claim.release().await
        });
        first.map(|_| Self { holder, grace, validity, task })
    }

    /// Returns a number that exceeds the token of every earlier holder. Pass it to the protected
    /// resource, which must reject lower ones: a paused process cannot notice a loss.
    #[must_use]
    pub const fn fencing_token(&self) -> u64 {
        self.holder.fencing_token
    }

    /// Returns the lease, which ends with the lock.
    #[must_use]
    pub const fn lease(&self) -> LeaseId {
        self.holder.lease
    }

    /// Returns the time between a loss by failed renewals and the earliest expiry of the lease: a
    /// quarter of the TTL, at most 5 seconds.
    #[must_use]
    pub const fn grace(&self) -> Duration {
        self.grace
    }

    /// Returns true if the holder must stop. A loss is final.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        let validity = self.validity.borrow();
        Instant::now() >= validity.until
    }

    /// Waits until the lock is lost, and returns the cause. A release by another client is noticed
    /// at the next renewal, within a quarter of the TTL.
    pub async fn lost(&self) -> Error {
        let mut validity = self.validity.clone();
        while !self.is_lost() {
            let until = validity.borrow_and_update().until;
            tokio::select! {
                () = sleep_until(until) => (),
                Ok(()) = validity.changed() => (),
            }
        }
        let validity = validity.borrow();
        Error::local(validity.code, Outcome::NotDone, validity.detail.clone())
    }

    /// Releases the lock or resigns. It succeeds if the lock has already ended.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator does not confirm it within 5 seconds. The lease then expires.
    pub async fn release(self) -> Result<(), Error> {
        self.task.finish().await
    }
}

impl Claim {
    fn grace(&self) -> Duration {
        (self.ttl / 4).min(MAX_GRACE)
    }

    fn valid_from(&self, sent: Instant) -> Validity {
        let detail = "cannot renew the lease: the coordinator did not respond".to_owned();
        Validity { until: sent + self.ttl - self.grace(), code: Code::Unavailable, detail }
    }

    /// Renews the lease 4 times per TTL until the lock is lost.
    async fn keep(&self, mut renewed: Instant, state: &watch::Sender<Validity>) {
        loop {
            sleep_until(renewed + self.ttl / 4).await;
            let Ok(sent) = self.renew(state).await else { return };
            renewed = sent;
            // The lease outlives the lock if its key is deleted or a backup is restored.
            if let Ok(Ok(head)) = timeout_at(sent + self.ttl / 4, self.head().fetch()).await
                && head.holder != Some(self.holder)
            {
                let detail = "the coordinator no longer lists this client as the holder".to_owned();
                let until = Instant::now();
                state.send_replace(Validity { until, code: Code::LockNotFound, detail });
                return;
            }
        }
    }

    /// Retries a keepalive until the lock is lost, and returns when the successful one was sent.
    async fn renew(&self, state: &watch::Sender<Validity>) -> Result<Instant, Error> {
        let until = state.borrow().until;
        while Instant::now() < until {
            let sent = Instant::now();
            let keepalive = self.requests.keepalive(self.holder.lease).timeout(self.ttl / 4);
            let Ok(result) = timeout_at(until, keepalive.send()).await else { break };
            // Under the channel's lock, so that a loss that a reader has seen is never undone.
            let is_in_time = state.send_if_modified(|validity| {
                let now = Instant::now();
                if now >= until {
                    return false;
                }
                *validity = match &result {
                    Ok(_) => self.valid_from(sent),
                    Err(error) => Validity {
                        until: if is_outage(error) { until } else { now },
                        code: error.known_code().unwrap_or(Code::Unavailable),
                        detail: format!("cannot renew the lease: {error}"),
                    },
                };
                true
            });
            match result {
                Ok(_) if is_in_time => return Ok(sent),
                Err(error) if !is_outage(&error) => return Err(error),
                _ => sleep(RETRY_DELAY).await,
            }
        }
        Err(Error::local(Code::Unavailable, Outcome::Unknown, state.borrow().detail.clone()))
    }

    fn head(&self) -> Request<Head> {
        match self.kind {
            Kind::Lock => self.requests.lock_state(&self.name).parse_as(),
            Kind::Election => self.requests.election(&self.name).parse_as(),
        }
    }

    async fn release(&self) -> Result<(), Error> {
        let request = match self.kind {
            Kind::Lock => self.requests.unlock(&self.name, self.holder.lease),
            Kind::Election => self.requests.resign(&self.name, self.holder.lease),
        };
        release(request, Code::LockNotFound).await
    }
}
