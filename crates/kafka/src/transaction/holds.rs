//! Holds, which delay commit decisions while a backup captures one partition after another.
//!
//! They exist only in memory. The backup learns at the release whether its hold was interrupted.

use std::collections::BTreeMap;

use super::MAX_WAIT_MS;
use crate::ErrorCode;
use crate::group::Ticket;

/// The time after which a hold ends unless it is renewed.
pub const HOLD_LEASE_MS: u64 = 10_000;

#[derive(Debug)]
struct Hold {
    expires_ms: u64,
    /// The request for the hold, while it waits for the markers of earlier commits.
    waiter: Option<Ticket>,
}

#[derive(Debug, Default)]
pub(super) struct Holds(BTreeMap<u64, Hold>);

impl Holds {
    pub(super) fn is_active(&self) -> bool {
        !self.0.is_empty()
    }

    /// Starts a hold that waits for [`Self::grant`].
    pub(super) fn start(&mut self, id: u64, ticket: Ticket, now_ms: u64) -> Result<(), ErrorCode> {
        if self.0.contains_key(&id) {
            return Err(ErrorCode::InvalidRequest);
        }
        self.0.insert(id, Hold { expires_ms: now_ms + MAX_WAIT_MS, waiter: Some(ticket) });
        Ok(())
    }

    /// Starts the leases of all waiting holds, and returns their requests.
    pub(super) fn grant(&mut self, now_ms: u64) -> Vec<Ticket> {
        let mut granted = Vec::new();
        for hold in self.0.values_mut() {
            if let Some(ticket) = hold.waiter.take() {
                hold.expires_ms = now_ms + HOLD_LEASE_MS;
                granted.push(ticket);
            }
        }
        granted
    }

    pub(super) fn renew(&mut self, id: u64, now_ms: u64) -> Result<(), ErrorCode> {
        self.granted(id)?.expires_ms = now_ms + HOLD_LEASE_MS;
        Ok(())
    }

    pub(super) fn release(&mut self, id: u64) -> Result<(), ErrorCode> {
        self.granted(id)?;
        self.0.remove(&id);
        Ok(())
    }

    /// Ends the holds that are due, and returns the requests of those that were still waiting.
    pub(super) fn expire(&mut self, now_ms: u64) -> Vec<Ticket> {
        let mut rejected = Vec::new();
        self.0.retain(|_, hold| {
            let is_due = now_ms >= hold.expires_ms;
            if is_due && let Some(ticket) = hold.waiter {
                rejected.push(ticket);
            }
            !is_due
        });
        rejected
    }

    fn granted(&mut self, id: u64) -> Result<&mut Hold, ErrorCode> {
        let hold = self.0.get_mut(&id).filter(|hold| hold.waiter.is_none());
        hold.ok_or(ErrorCode::InvalidTxnState)
    }
}
