//! Lease workload: clients that keep a key alive with a lease for a while, over the etcd API.

use std::sync::Arc;
use std::time::Duration;

use api::etcd::{Int, LeaseRequest, PutRequest};
use sim::Rng;
use sim::leases::{LeaseHistory, Observation};
use testkit::eventually;
use tokio::time::sleep;

use super::coverage::GrpcCall;
use super::endpoint::Endpoint;
use super::etcd::{CallError, EtcdClient, Transport};
use super::keepalive::KeepAlive;
use super::{Shared, etcd_kv};

const TTL_SECONDS: u64 = 2;
const THINK_DELAY: Duration = Duration::from_millis(60);

pub(super) struct LeaseClient {
    process: u64,
    transport: Transport,
    keep_alive: KeepAlive,
    shared: Arc<Shared>,
    rng: Rng,
    sequence: u64,
}

impl LeaseClient {
    pub(super) fn new(process: u64, transport: Transport, shared: Arc<Shared>, rng: Rng) -> Self {
        Self { process, transport, keep_alive: KeepAlive::default(), shared, rng, sequence: 0 }
    }

    pub(super) async fn run(mut self) {
        while !self.shared.is_over() {
            self.sequence += 1;
            let key = format!("t/{}/{}", self.process, self.sequence);
            let mut tenancy =
                LeaseHistory { key, ttl: TTL_SECONDS * 1_000_000, ..LeaseHistory::default() };
            if let Some(lease) = self.grant(&mut tenancy).await {
                self.hold(lease, &mut tenancy).await;
                self.shared.recorder.record().tenancies.push(tenancy);
            }
            self.shared.think(THINK_DELAY).await;
        }
    }

    /// Grants a lease and attaches the key. Returns `None` if either step may have failed.
    async fn grant(&mut self, tenancy: &mut LeaseHistory) -> Option<Int> {
        let called = self.now();
        let lease = self.client().grant(TTL_SECONDS).await.ok()?;
        tenancy.renewed.push((called, self.now()));
        let call = self.now();
        match self.client().call(PutRequest { lease, ..etcd_kv::put(&tenancy.key, "here") }).await {
            Ok(_) => {}
            Err(CallError::LeaseNotFound) => tenancy.looks.push(self.observation(call, false)),
            Err(_) => return None,
        }
        Some(lease)
    }

    /// Renews the lease for a while, and then revokes or abandons it.
    async fn hold(&mut self, lease: Int, tenancy: &mut LeaseHistory) {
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
            let call = self.now();
            match self.client().call(LeaseRequest { id: lease }).await {
                Ok(_) => tenancy.revoked = Some(self.now()),
                Err(CallError::LeaseNotFound) => tenancy.looks.push(self.observation(call, false)),
                // The revocation may be indeterminate, so further reads would prove nothing.
                Err(_) => return,
            }
            self.read_key(tenancy).await;
        }
    }

    async fn renew(&mut self, lease: Int, tenancy: &mut LeaseHistory) {
        let call = self.now();
        let transport = self.transport;
        let endpoint = self.shared.any_endpoint(&mut self.rng);
        match self.keep_alive.renew(EtcdClient { endpoint, transport }, lease).await {
            Some(true) => {
                tenancy.renewed.push((call, self.now()));
                if transport == Transport::Grpc {
                    self.shared.coverage.succeeded(GrpcCall::KeepAlive);
                }
            }
            Some(false) => tenancy.looks.push(self.observation(call, false)),
            None => {}
        }
    }

    async fn read_key(&mut self, tenancy: &mut LeaseHistory) {
        let call = self.now();
        if let Some(is_present) = is_there(self.client(), &tenancy.key).await {
            tenancy.looks.push(self.observation(call, is_present));
        }
    }

    /// Returns a client of a random member.
    fn client(&mut self) -> EtcdClient<'_> {
        EtcdClient { endpoint: self.shared.any_endpoint(&mut self.rng), transport: self.transport }
    }

    fn now(&self) -> u64 {
        self.shared.recorder.now()
    }

    /// Returns the observation of a call that has just completed.
    fn observation(&self, call: u64, is_there: bool) -> Observation {
        Observation { call, returned: self.now(), is_there }
    }
}

async fn is_there(client: EtcdClient<'_>, key: &str) -> Option<bool> {
    let response = client.call(etcd_kv::get(key)).await.ok()?;
    Some(etcd_kv::key_values(&response).contains_key(key))
}

/// Waits until the keys of all these abandoned leases have expired.
pub(crate) async fn all_gone(endpoint: &Endpoint, tenancies: &[LeaseHistory]) {
    let client = EtcdClient { endpoint, transport: Transport::Json };
    for LeaseHistory { key, .. } in tenancies {
        eventually(&format!("{key} is gone with its lease"), || async {
            is_there(client, key).await == Some(false)
        })
        .await;
    }
}
