//! HTTP-01 responses. They are public, so gateways share them even without a sealing key.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use client::etcd::{Etcd, Mirror, PutRequest};
use mutex::Mutex;
use tokio::sync::Semaphore;

use super::error::AcmeError;
use super::secrets::is_base64url;
use crate::upstream::pool::Tasks;

const PREFIX: &str = "quartet/acme/challenges/";
/// A response outlives the lock of its order, because the CA may validate after the holder's death.
const TTL: Duration = Duration::from_secs(600);
const MAX_TOKEN_BYTES: usize = 256;
/// Anonymous requests cause reads. With [`READ_DELAY`], this limits them to 80 per second.
const MAX_READS: usize = 4;
const READ_DELAY: Duration = Duration::from_millis(50);
/// Longer than the coordinator client's breaker stays open after an outage, and shorter than a CA waits.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Challenges {
    /// The latest challenge of each host that this gateway ordered.
    own: Mutex<BTreeMap<String, Challenge>>,
    etcd: Option<Etcd>,
    /// Started by the first request, so that a gateway without ACME has no watch.
    mirror: OnceLock<Mirror>,
    reads: Semaphore,
    tasks: Tasks,
}

struct Challenge {
    token: String,
    response: String,
}

impl Challenges {
    pub(super) fn new(etcd: Option<Etcd>, tasks: Tasks) -> Self {
        let reads = Semaphore::new(MAX_READS);
        Self { own: Mutex::default(), etcd, mirror: OnceLock::new(), reads, tasks }
    }

    /// Makes all gateways serve `response`. After an error, only this gateway is certain to.
    pub(super) async fn publish(
        &self,
        host: &str,
        token: &str,
        response: &str,
    ) -> Result<(), AcmeError> {
        let challenge = Challenge { token: token.to_owned(), response: response.to_owned() };
        self.own.lock().insert(host.to_owned(), challenge);
        if let Some(etcd) = &self.etcd {
            let lease = etcd.grant(TTL).await?;
            let put = PutRequest::new(format!("{PREFIX}{token}"), response.to_owned());
            etcd.put(&put.lease(lease.id)).await?;
        }
        Ok(())
    }

    pub(super) fn remove(&self, host: &str) {
        self.own.lock().remove(host);
    }

    pub(super) async fn response(&self, token: &str) -> Option<String> {
        if let Some(response) = self.own_response(token) {
            return Some(response);
        }
        let response = self.shared_response(&format!("{PREFIX}{token}")).await?;
        String::from_utf8(response.to_vec()).ok()
    }

    fn own_response(&self, token: &str) -> Option<String> {
        let own = self.own.lock();
        let challenge = own.values().find(|challenge| challenge.token == token)?;
        Some(challenge.response.clone())
    }

    async fn shared_response(&self, key: &str) -> Option<Bytes> {
        let etcd = self.etcd.as_ref()?;
        let mirror = self.mirror.get_or_init(|| {
            Mirror::start(etcd.clone(), PREFIX, &self.tasks.tracker, self.tasks.stop.clone())
        });
        let cached =
            || mirror.snapshot().entries.get(key.as_bytes()).map(|stored| stored.value.clone());
        if let Some(response) = cached() {
            return Some(response);
        }
        let read = async {
            loop {
                let _permit = self.reads.acquire().await;
                tokio::time::sleep(READ_DELAY).await;
                match etcd.get(key.as_bytes()).await {
                    // One wrong response invalidates the order.
                    Err(error) if error.is_transient() => (),
                    result => return result,
                }
            }
        };
        match tokio::time::timeout(READ_TIMEOUT, read).await {
            Ok(Ok(stored)) => stored.map(|stored| stored.value),
            // The mirror may have caught up in the meantime.
            Ok(Err(_)) | Err(_) => cached(),
        }
    }
}

pub(super) fn is_token(text: &str) -> bool {
    (1..=MAX_TOKEN_BYTES).contains(&text.len()) && is_base64url(text)
}
