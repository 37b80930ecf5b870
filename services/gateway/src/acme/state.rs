//! The stored state of a host, with its renewal schedule and backoff. Times are Unix milliseconds.

use serde::{Deserialize, Serialize};

const FIRST_BACKOFF_MS: u64 = 5000;
const MAX_BACKOFF_MS: u64 = 3_600_000;
const MAX_RETRY_AFTER_MS: u64 = 24 * 3_600_000;
/// Time for which an unused record outlives its certificate.
const RETENTION_MS: u64 = 7 * 24 * 3_600_000;
/// An order can be stuck at the CA, so it is abandoned after this number of failures.
const MAX_ORDER_FAILURES: u32 = 3;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct HostState {
    pub certificate: Option<StoredCertificate>,
    pub order: Option<PendingOrder>,
    /// Number of consecutive failed attempts.
    pub failures: u32,
    pub last_error: Option<String>,
    pub next_attempt_ms: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredCertificate {
    /// The private key and the chain.
    pub pem: String,
    pub received_ms: u64,
    pub not_after_ms: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PendingOrder {
    pub url: String,
    pub key_pem: String,
    pub failures: u32,
}

impl StoredCertificate {
    /// Counts from the receipt, because a short, backdated certificate would be due immediately.
    const fn lifetime_ms(&self) -> u64 {
        self.not_after_ms.saturating_sub(self.received_ms)
    }
}

impl HostState {
    /// Schedules the renewal at 60% to 65% of the lifetime. The jitter spreads the hosts.
    pub(super) fn issued(certificate: StoredCertificate, random: u64) -> Self {
        let permille = 600 + random % 50;
        let next_attempt_ms = certificate.received_ms + certificate.lifetime_ms() * permille / 1000;
        Self { certificate: Some(certificate), next_attempt_ms, ..Self::default() }
    }

    /// Backs off exponentially, but leaves time for several attempts before the certificate expires.
    pub(super) fn record_failure(&mut self, error: String, now_ms: u64, retry_at_ms: u64) {
        let limit = match &self.certificate {
            Some(certificate) if certificate.not_after_ms > now_ms => {
                certificate.lifetime_ms() / 20
            }
            _ => MAX_BACKOFF_MS,
        };
        let backoff = FIRST_BACKOFF_MS.saturating_mul(2_u64.saturating_pow(self.failures));
        let backoff = backoff.min(limit.clamp(FIRST_BACKOFF_MS, MAX_BACKOFF_MS));
        self.next_attempt_ms = retry_at_ms.clamp(now_ms + backoff, now_ms + MAX_RETRY_AFTER_MS);
        self.failures = self.failures.saturating_add(1);
        self.last_error = Some(error);
        if let Some(order) = &mut self.order {
            order.failures += 1;
            if order.failures >= MAX_ORDER_FAILURES {
                self.order = None;
            }
        }
    }

    pub(super) fn keep_until_ms(&self, now_ms: u64) -> u64 {
        let not_after_ms = self.certificate.as_ref().map_or(0, |stored| stored.not_after_ms);
        not_after_ms.max(now_ms) + RETENTION_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issued(not_after_ms: u64, random: u64) -> HostState {
        HostState::issued(
            StoredCertificate { pem: String::new(), received_ms: 0, not_after_ms },
            random,
        )
    }

    fn fail(state: &mut HostState, retry_at_ms: u64) -> u64 {
        state.record_failure(String::new(), 0, retry_at_ms);
        state.next_attempt_ms
    }

    #[test]
    fn renewal_is_due_at_share_of_lifetime() {
        assert_eq!(issued(10_000, 0).next_attempt_ms, 6000);
        assert_eq!(issued(10_000_000_000, 49).next_attempt_ms, 6_490_000_000);
    }

    #[test]
    fn backoff_doubles_up_to_limit_of_certificate() {
        for (mut state, limit) in
            [(HostState::default(), MAX_BACKOFF_MS), (issued(600_000, 0), 30_000)]
        {
            let delays: Vec<_> = (0..100).map(|_| fail(&mut state, 0)).collect();
            assert_eq!(delays[..3], [5000, 10_000, 20_000]);
            assert_eq!(delays[99], limit);
        }
    }

    #[test]
    fn retry_after_extends_backoff_up_to_one_day() {
        let mut state = issued(600_000, 0);
        assert_eq!(fail(&mut state, 90_000), 90_000);
        assert_eq!(fail(&mut state, u64::MAX), MAX_RETRY_AFTER_MS);
        assert!(state.certificate.is_some());
    }

    #[test]
    fn stuck_order_is_abandoned() {
        let order = PendingOrder { url: String::new(), key_pem: String::new(), failures: 0 };
        let mut state = HostState { order: Some(order), ..HostState::default() };
        for _ in 0..MAX_ORDER_FAILURES {
            assert!(state.order.is_some());
            fail(&mut state, 0);
        }
        assert!(state.order.is_none());
    }
}
