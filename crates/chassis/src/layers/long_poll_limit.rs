//! The bound on long polls and event streams.
//!
//! They take memory and next to no work. Among the requests in progress they would keep out those that have
//! something to do, so they have places of their own, of which no address takes more than its share.

use std::net::IpAddr;
use std::sync::Arc;

use api::problem::Code;

use super::in_flight::{InFlight, Permit};
use crate::config::Limits;
use crate::listen::{Addresses, Held};
use crate::problem::Problem;

/// The places.
#[derive(Debug)]
pub(super) struct Waiting {
    all: Arc<InFlight>,
    addresses: Arc<Addresses>,
}

/// A place in [`Waiting`], free again when dropped.
#[derive(Debug)]
pub(super) struct Place {
    _permit: Permit,
    _held: Held,
}

impl Waiting {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            all: Arc::new(InFlight::new(limits.max_waiting)),
            addresses: Addresses::new(limits.share_of(limits.max_waiting)),
        }
    }

    pub(super) fn try_enter(&self, address: IpAddr) -> Result<Place, Problem> {
        let held = self.addresses.admit(address).ok_or_else(|| {
            let detail = "too many long polls and SSE streams from this IP address \
                 (`limits.address_share` of `limits.max_waiting`); close some and retry";
            Problem::new(Code::RateLimited, detail)
        })?;
        let permit = self.all.try_enter().ok_or_else(|| {
            let detail = "too many long polls and SSE streams on this node \
                 (`limits.max_waiting`); retry later, or send the request without \
                 waiting";
            Problem::new(Code::Overloaded, detail)
        })?;
        Ok(Place { _permit: permit, _held: held })
    }
}
