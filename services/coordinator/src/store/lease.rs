//! Leases: TTLs that delete their attached keys unless a client renews them.
//!
//! Time comes from command timestamps. Every grant and keepalive is a command, so the remaining
//! time survives a crash. Time without a leader is not counted (see `Leases::shift`).
//!
//! **Invariant:** a lease never expires before its TTL has passed since the last acknowledged grant
//! or keepalive.

use std::ops::Bound;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::footprint;
use super::ids::LeaseId;

/// Longest TTL, in seconds.
pub const MAX_TTL_SECONDS: u64 = 9_000_000_000;

/// The quota charge for one lease.
const LEASE_COST_BYTES: u64 = 256;

/// A lease and its attached keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub id: LeaseId,
    pub ttl_seconds: u64,
    /// Expiry time on the store's clock.
    pub deadline_ms: u64,
    /// Number of keepalives. An expiry command includes it, so that it cannot undo a later renewal.
    pub renewals: u64,
    /// The attached keys. A snapshot omits them, because they follow from its records.
    #[serde(skip)]
    pub keys: OrdSet<Bytes>,
}

impl Lease {
    /// Returns the remaining time at `now_ms`, in whole seconds.
    #[must_use]
    pub const fn remaining_seconds(&self, now_ms: u64) -> u64 {
        self.deadline_ms.saturating_sub(now_ms) / 1000
    }

    fn renew(&mut self, now_ms: u64) {
        self.deadline_ms = now_ms.saturating_add(self.ttl_seconds.saturating_mul(1000));
    }
}

/// The reason why a lease was not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    #[error("lease {0} already exists; choose another ID, or omit it to let the server choose")]
    Exists(LeaseId),
    #[error("the lease TTL must be at most {MAX_TTL_SECONDS} seconds")]
    TtlTooLarge,
    #[error(transparent)]
    NoSpace(#[from] super::quota::NoSpace),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lease {0} does not exist or has expired; grant a new one")]
pub struct LeaseNotFound(pub LeaseId);

/// An expired lease with the renewal count that the leader observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseSeen {
    pub id: LeaseId,
    pub renewals: u64,
}

/// All leases, indexed by ID and by deadline.
#[derive(Clone, Debug, Default)]
pub struct Leases {
    by_id: OrdMap<LeaseId, Lease>,
    by_deadline: OrdSet<(u64, LeaseId)>,
    /// The counter that server-chosen IDs are derived from. See [`Leases::renew_ids`].
    id_counter: u64,
    /// Leases that were granted for one key and are revoked when their last key is deleted.
    scoped: OrdSet<LeaseId>,
    /// The estimated memory of the keys of all leases.
    keys_bytes: u64,
}

impl Leases {
    #[must_use]
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns all leases, earliest deadline first.
    pub fn by_deadline(&self) -> impl Iterator<Item = &Lease> {
        self.by_deadline.iter().filter_map(|(_, id)| self.by_id.get(id))
    }

    /// As [`by_deadline`](Self::by_deadline), for a response that outlives the borrow.
    pub(crate) fn to_iter_by_deadline(&self) -> impl Iterator<Item = Lease> + Send + use<> {
        let by_id = self.by_id.clone();
        self.by_deadline.clone().into_iter().filter_map(move |(_, id)| by_id.get(&id).cloned())
    }

    /// Returns the leases from `start` on, in ID order.
    pub(crate) fn to_iter_from(
        &self,
        start: LeaseId,
    ) -> impl Iterator<Item = Lease> + Send + use<> {
        let by_id = self.by_id.clone();
        let mut from = Bound::Included(start);
        std::iter::from_fn(move || {
            let (id, lease) = by_id.range((from, Bound::Unbounded)).next()?;
            from = Bound::Excluded(*id);
            Some(lease.clone())
        })
    }

    /// The estimated memory of the leases.
    pub(super) fn heap_bytes(&self) -> u64 {
        self.by_id.len() as u64 * footprint::LEASE_BYTES + self.keys_bytes
    }

    /// Returns the earliest deadline, on the store's clock.
    #[must_use]
    pub fn first_deadline_ms(&self) -> Option<u64> {
        self.by_deadline.get_min().map(|(deadline_ms, _)| *deadline_ms)
    }

    /// Returns up to `max` leases that have expired at `now_ms`.
    #[must_use]
    pub fn expired(&self, now_ms: u64, max: usize) -> Vec<LeaseSeen> {
        self.by_deadline()
            .take_while(|lease| now_ms >= lease.deadline_ms)
            .take(max)
            .map(|lease| LeaseSeen { id: lease.id, renewals: lease.renewals })
            .collect()
    }

    #[must_use]
    pub(super) fn cost(&self) -> u64 {
        self.by_id.len() as u64 * LEASE_COST_BYTES
    }

    /// Moves the ID counter to a pseudo-random position that depends on `salt`. Histories that
    /// continue from the same state with different salts then choose different lease IDs.
    pub(crate) const fn renew_ids(&mut self, salt: u64) {
        // The top bit stays clear, so the counter cannot overflow.
        self.id_counter = mix(self.id_counter ^ mix(salt)) >> 1;
    }

    /// Adds a lease; [`LeaseId::NONE`] lets the store choose the id.
    pub(super) fn grant(
        &mut self,
        id: LeaseId,
        ttl_seconds: u64,
        now_ms: u64,
    ) -> Result<Lease, GrantError> {
        if ttl_seconds > MAX_TTL_SECONDS {
            return Err(GrantError::TtlTooLarge);
        }
        if self.by_id.contains_key(&id) {
            return Err(GrantError::Exists(id));
        }
        let id = if id == LeaseId::NONE { self.generate_id() } else { id };
        let mut lease = Lease { id, ttl_seconds, deadline_ms: 0, renewals: 0, keys: OrdSet::new() };
        lease.renew(now_ms);
        self.insert(lease.clone());
        Ok(lease)
    }

    /// Grants a lease that is revoked when its last key is deleted.
    pub(super) fn grant_scoped(
        &mut self,
        ttl_seconds: u64,
        now_ms: u64,
    ) -> Result<Lease, GrantError> {
        let lease = self.grant(LeaseId::NONE, ttl_seconds, now_ms)?;
        self.scoped.insert(lease.id);
        Ok(lease)
    }

    /// Sets the TTL that later keepalives apply. The deadline stays.
    pub(super) fn set_ttl(&mut self, id: LeaseId, ttl_seconds: u64) {
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.ttl_seconds = ttl_seconds.min(MAX_TTL_SECONDS);
        }
    }

    pub(super) fn keep_alive(&mut self, id: LeaseId, now_ms: u64) -> Option<Lease> {
        let lease = self.by_id.get_mut(&id)?;
        let before = lease.deadline_ms;
        lease.renew(now_ms);
        lease.renewals += 1;
        let lease = lease.clone();
        self.by_deadline.remove(&(before, id));
        self.by_deadline.insert((lease.deadline_ms, id));
        Some(lease)
    }

    pub(super) fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = self.by_id.remove(&id)?;
        self.by_deadline.remove(&(lease.deadline_ms, id));
        self.scoped.remove(&id);
        let keys: u64 = lease.keys.iter().map(|key| footprint::attached_key(key.len())).sum();
        self.keys_bytes -= keys + footprint::key_set(lease.keys.len());
        Some(lease)
    }

    pub(super) fn attach(&mut self, id: LeaseId, key: &[u8]) {
        if let Some(lease) = self.by_id.get_mut(&id)
            && lease.keys.insert(Bytes::copy_from_slice(key)).is_none()
        {
            let len = lease.keys.len();
            let grown = footprint::key_set(len) - footprint::key_set(len - 1);
            self.keys_bytes += footprint::attached_key(key.len()) + grown;
        }
    }

    pub(super) fn detach(&mut self, id: LeaseId, key: &[u8]) {
        if id != LeaseId::NONE
            && let Some(lease) = self.by_id.get_mut(&id)
        {
            if lease.keys.remove(key).is_some() {
                let len = lease.keys.len();
                let shrunk = footprint::key_set(len + 1) - footprint::key_set(len);
                self.keys_bytes -= footprint::attached_key(key.len()) + shrunk;
            }
            if lease.keys.is_empty() && self.scoped.contains(&id) {
                self.remove(id);
            }
        }
    }

    /// Extends every deadline by a pause during which clients could not renew.
    pub(super) fn shift(&mut self, pause_ms: u64) {
        let leases: Vec<Lease> = self.by_id.values().cloned().collect();
        self.by_deadline = OrdSet::new();
        for mut lease in leases {
            lease.deadline_ms = lease.deadline_ms.saturating_add(pause_ms);
            self.insert(lease);
        }
    }

    pub(super) fn image(&self) -> (u64, Vec<Lease>) {
        (self.id_counter, self.by_id.values().cloned().collect())
    }

    pub(super) fn from_image(id_counter: u64, leases: Vec<Lease>) -> Self {
        let mut loaded = Self { id_counter, ..Self::default() };
        for lease in leases {
            loaded.insert(lease);
        }
        loaded
    }

    pub(super) fn scoped(&self) -> Vec<LeaseId> {
        self.scoped.iter().copied().collect()
    }

    pub(super) fn set_scoped(&mut self, scoped: Vec<LeaseId>) {
        self.scoped = scoped.into_iter().collect();
    }

    fn insert(&mut self, lease: Lease) {
        self.by_deadline.insert((lease.deadline_ms, lease.id));
        self.by_id.insert(lease.id, lease);
    }

    /// Generates an unused ID, the same on every member. IDs are spread over 52 bits, so they are
    /// exact as JSON numbers and unlikely to collide with client-chosen ones.
    fn generate_id(&mut self) -> LeaseId {
        loop {
            self.id_counter += 1;
            let id = LeaseId((mix(self.id_counter) >> 12).cast_signed());
            if id != LeaseId::NONE && !self.by_id.contains_key(&id) {
                return id;
            }
        }
    }
}

/// The splitmix64 finalizer: a bijection that scatters consecutive inputs.
const fn mix(counter: u64) -> u64 {
    let mut x = counter.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_are_ordered_by_deadline() {
        let mut leases = Leases::default();
        for (id, ttl) in [(1, 30), (2, 10), (3, 20)] {
            leases.grant(LeaseId(id), ttl, 0).unwrap();
        }
        let order = |leases: &Leases| leases.by_deadline().map(|l| l.id.0).collect::<Vec<_>>();
        assert_eq!(order(&leases), [2, 3, 1]);
        leases.keep_alive(LeaseId(2), 25_000).unwrap();
        assert_eq!(order(&leases), [3, 1, 2]);
    }

    #[test]
    fn grant_rejects_used_id_and_excessive_ttl() {
        let mut leases = Leases::default();
        leases.grant(LeaseId(7), 10, 0).unwrap();
        assert_eq!(leases.grant(LeaseId(7), 10, 0), Err(GrantError::Exists(LeaseId(7))));
        let too_long = MAX_TTL_SECONDS + 1;
        assert_eq!(leases.grant(LeaseId(8), too_long, 0), Err(GrantError::TtlTooLarge));
    }

    #[test]
    fn chosen_ids_are_new_positive_and_exact_in_json() {
        let mut leases = Leases::default();
        for _ in 0..1000 {
            let lease = leases.grant(LeaseId::NONE, 10, 0).unwrap();
            assert!(lease.id.0 > 0 && lease.id.0 < 1 << 53);
        }
        assert_eq!(leases.len(), 1000);
    }

    #[test]
    fn pause_does_not_count_against_ttl() {
        let mut leases = Leases::default();
        leases.grant(LeaseId(1), 10, 0).unwrap();
        leases.shift(60_000);
        assert_eq!(leases.expired(69_999, 10), []);
        assert_eq!(leases.expired(70_000, 10).len(), 1);
    }
}
