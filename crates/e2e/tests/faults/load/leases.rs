//! Lease workload: clients that keep a key alive with a lease for a while, over `/v3`.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use sim::Rng;
use sim::leases::{LeaseHistory, Observation};
use testkit::eventually;
use tokio::time::sleep;

use super::etcd::{call, encode, key_values};
use super::{Shared, http::CallResult};
use crate::cluster::Endpoint;

const TTL_SECONDS: u64 = 2;
const THINK_DELAY: Duration = Duration::from_millis(60);

pub(super) struct LeaseClient {
    process: u64,
    shared: Arc<Shared>,
    rng: Rng,
    sequence: u64,
}

impl LeaseClient {
    pub(super) fn new(process: u64, shared: Arc<Shared>, rng: Rng) -> Self {
        Self { process, shared, rng, sequence: 0 }
    }

    pub(super) async fn run(mut self) {
        while !self.shared.is_over() {
            self.sequence += 1;
            let key = format!("t/{}/{}", self.process, self.sequence);
            let mut tenancy =
                LeaseHistory { key, ttl: TTL_SECONDS * 1_000_000, ..LeaseHistory::default() };
            if let Some(lease) = self.grant(&mut tenancy).await {
                self.keep_alive(&lease, &mut tenancy).await;
                self.shared.recorder.record().tenancies.push(tenancy);
            }
            sleep(self.shared.intensity.pause(THINK_DELAY)).await;
        }
    }

    /// Grants a lease and attaches the key. Returns `None` if either step may have failed.
    async fn grant(&mut self, tenancy: &mut LeaseHistory) -> Option<Value> {
        let body = json!({ "TTL": TTL_SECONDS.to_string() });
        let (granted, called, returned) = self.timed_call("/v3/lease/grant", body).await;
        let lease = granted.success()?["ID"].clone();
        tenancy.renewed.push((called, returned));
        let key = encode(&tenancy.key);
        let body = json!({ "key": key, "value": encode("here"), "lease": lease });
        let (written, call, returned) = self.timed_call("/v3/kv/put", body).await;
        if matches!(written.complete(), Some((404, _))) {
            tenancy.looks.push(Observation { call, returned, is_there: false });
        } else {
            written.success()?;
        }
        Some(lease)
    }

    /// Renews the lease for a while, and then revokes or abandons it.
    async fn keep_alive(&mut self, lease: &Value, tenancy: &mut LeaseHistory) {
        for _ in 0..self.rng.range(1..8) {
            sleep(THINK_DELAY).await;
            self.renew(lease, tenancy).await;
            self.read_key(tenancy).await;
            if self.shared.is_over() {
                break;
            }
        }
        // At the end of the run every lease is revoked, so that the test need not wait for expiry.
        if self.rng.chance(1, 2) || self.shared.is_over() {
            let revoke = json!({ "ID": lease });
            let (revoked, call, returned) = self.timed_call("/v3/lease/revoke", revoke).await;
            match revoked.complete() {
                Some((200, _)) => tenancy.revoked = Some(returned),
                Some((404, _)) => {
                    tenancy.looks.push(Observation { call, returned, is_there: false })
                }
                // The revocation is indeterminate, so further reads would prove nothing.
                _ => return,
            }
            self.read_key(tenancy).await;
        }
    }

    async fn renew(&mut self, lease: &Value, tenancy: &mut LeaseHistory) {
        let body = json!({ "ID": lease });
        let (renewed, call, returned) = self.timed_call("/v3/lease/keepalive", body).await;
        let reply = renewed.success().unwrap_or_default();
        // An expired lease has a TTL of zero, which the response omits.
        match (reply["result"].is_object(), reply["result"]["TTL"].is_null()) {
            (true, false) => tenancy.renewed.push((call, returned)),
            (true, true) => tenancy.looks.push(Observation { call, returned, is_there: false }),
            (false, _) => {}
        }
    }

    async fn read_key(&mut self, tenancy: &mut LeaseHistory) {
        let call = self.shared.recorder.now();
        let endpoint = self.shared.any_endpoint(&mut self.rng);
        let present = is_there(endpoint, &tenancy.key).await;
        let returned = self.shared.recorder.now();
        tenancy.looks.extend(present.map(|is_there| Observation { call, returned, is_there }));
    }

    /// Makes a call, and returns its result with the invocation and completion times.
    async fn timed_call(&mut self, path: &str, body: Value) -> (CallResult, u64, u64) {
        let called = self.shared.recorder.now();
        let endpoint = self.shared.any_endpoint(&mut self.rng);
        let result = call(endpoint, path, body).await;
        (result, called, self.shared.recorder.now())
    }
}

async fn is_there(endpoint: &Endpoint, key: &str) -> Option<bool> {
    let reply = call(endpoint, "/v3/kv/range", json!({ "key": encode(key) })).await.success()?;
    Some(key_values(&reply).contains_key(key))
}

/// Waits until the keys of all these abandoned leases have expired.
pub(crate) async fn all_gone(endpoint: &Endpoint, tenancies: &[LeaseHistory]) {
    for LeaseHistory { key, .. } in tenancies {
        eventually(&format!("{key} is gone with its lease"), || async {
            is_there(endpoint, key).await == Some(false)
        })
        .await;
    }
}
