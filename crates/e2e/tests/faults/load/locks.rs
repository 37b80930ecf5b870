//! Lock and election workload: clients acquire ownership and write with their fencing tokens.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use reqwest::header::IF_NONE_MATCH;
use serde_json::{Value, json};
use sim::Rng;
use sim::fencing::Grant;
use sim::history::Outcome;
use sim::linearizability::lock::{Op, Ret};
use sim::watch::Event;
use testkit::{TIMEOUT, eventually};
use tokio::time::sleep;

use super::Shared;
use super::coverage::GrpcCall;
use super::endpoint::Endpoint;
use super::http::send;
use super::wait_queues::{Kind, Ownership, TTL_SECONDS, WAIT_QUEUES, WaitQueue};

/// Key prefix of the resource that a lock guards. The key holds the last token that wrote to it.
pub(crate) const FENCE: &str = "fence/";
const OWNER: &str = "owner-";
const THINK_DELAY: Duration = Duration::from_millis(40);

/// Returns the owner if the event adds an entry to a wait queue. An entry without a value is
/// identified by its key.
pub(crate) fn owner_of(event: &Event) -> Option<&str> {
    match event.value.as_deref()? {
        "" => Some(&event.key),
        value => value.starts_with(OWNER).then_some(value),
    }
}

/// Acquires a lock as soon as it is free, and never renews its lease.
pub(crate) async fn take_and_forget(endpoint: &Endpoint, lock: &str) {
    let path = format!("/v1/locks/{lock}");
    let wait = TIMEOUT.as_secs() / 2;
    let body = json!({ "ttl_seconds": TTL_SECONDS, "wait_seconds": wait });
    // If a response is lost, that waiter entry expires with its lease.
    eventually("a lock is free", || async {
        let request = endpoint.request(Method::POST, &path).timeout(TIMEOUT);
        send(request.json(&body)).await.success().is_some()
    })
    .await;
}

pub(super) struct Locker {
    process: u64,
    shared: Arc<Shared>,
    rng: Rng,
    sequence: u64,
}

/// A lock that this client holds, or an election that it has won.
struct Holding {
    queue: WaitQueue,
    ownership: Ownership,
    /// The lease cannot expire before this time, in microseconds of the run.
    certain_until: u64,
}

impl Locker {
    pub(super) fn new(process: u64, shared: Arc<Shared>, rng: Rng) -> Self {
        Self { process, shared, rng, sequence: 0 }
    }

    pub(super) async fn run(mut self) {
        while !self.shared.is_over() {
            if let Some(holding) = self.acquire().await {
                self.hold(holding).await;
            }
            self.shared.think(THINK_DELAY).await;
        }
    }

    async fn acquire(&mut self) -> Option<Holding> {
        self.sequence += 1;
        let queue = *self.rng.pick(&WAIT_QUEUES).expect("the list is not empty");
        let since = self.shared.recorder.now();
        let endpoint = self.shared.any_endpoint(&mut self.rng);
        let lease = queue.lease(endpoint).await?;
        let owner = queue.owner(format!("{OWNER}{}-{}", self.process, self.sequence), lease);
        let called = self.shared.recorder.now();
        let recorder = &self.shared.recorder;
        let op = Op::Acquire { lock: queue.name.to_owned(), owner: owner.clone() };
        let call = recorder.call_lock(self.process, op);
        let ownership = match queue.acquire(endpoint, &owner, lease).await {
            Ok(ownership) => ownership,
            Err(failure) => {
                let is_unknown = matches!(failure, Outcome::Unknown);
                recorder.end_lock(call, failure);
                if is_unknown {
                    // A client that disconnects loses its entry, immediately or when its lease
                    // expires.
                    self.may_expire(queue, None, called);
                }
                return None;
            }
        };
        let token = ownership.token;
        recorder.end_lock(call, Outcome::Done(Ret::Granted(token)));
        let grant = Grant { owner, call: called, returned: recorder.now(), token };
        recorder.record().grants.entry(queue.name.to_owned()).or_default().push(grant);
        if queue.kind == Kind::GrpcLock {
            self.shared.coverage.succeeded(GrpcCall::Lock);
        }
        Some(Holding { queue, ownership, certain_until: since + TTL_SECONDS * 1_000_000 })
    }

    /// Uses the lock for a while, and then releases or abandons it.
    async fn hold(&mut self, mut holding: Holding) {
        for _ in 0..self.rng.range(1..6) {
            if !self.renew(&mut holding).await || !self.write(&holding).await {
                break;
            }
            sleep(THINK_DELAY).await;
        }
        if self.rng.chance(7, 8) {
            self.release(&holding).await;
        }
        self.may_expire(holding.queue, Some(holding.ownership.token), holding.certain_until);
    }

    /// Renews the lease. Returns `false` if the lock is lost.
    async fn renew(&mut self, holding: &mut Holding) -> bool {
        let called = self.shared.recorder.now();
        let call = self.begin_release(holding);
        let endpoint = self.shared.any_endpoint(&mut self.rng);
        let renewed = holding.ownership.renew(endpoint).await;
        if renewed == Some(true) {
            holding.certain_until = called + TTL_SECONDS * 1_000_000;
        }
        let is_lost = renewed == Some(false);
        // A renewal does not change the lock, but a missing lease proves that it is no longer held.
        let outcome = if is_lost { Outcome::Done(Ret::NotHeld) } else { Outcome::Failed };
        self.shared.recorder.end_lock(call, outcome);
        !is_lost
    }

    /// Writes the fencing token to the resource. Returns `false` if a higher token has written.
    async fn write(&mut self, holding: &Holding) -> bool {
        self.sequence += 1;
        let key = format!("{FENCE}{}", holding.queue.name);
        let token = holding.ownership.token;
        // Zero-padded, because the store compares values as text.
        let value = format!("{token:020}-{}-{}", self.process, self.sequence);
        let below_next = format!("{:020}", token + 1);
        let body = json!({
            "if": [{ "key": key, "op": "less", "value": below_next }],
            "then": [{ "put": { "key": key, "value": value } }],
            "else": [{ "get": { "key": key } }],
        });
        let endpoint = self.shared.any_endpoint(&mut self.rng);
        let result = send(endpoint.request(Method::POST, "/v1/txn").json(&body)).await;
        let Some(reply) = result.success() else { return true };
        let now = self.shared.recorder.now();
        let recorder = &self.shared.recorder;
        if reply["succeeded"] == true {
            let revision = reply["revision"].as_u64().expect("a revision");
            let written = Event { revision, key, value: Some(value) };
            recorder.record().acknowledged.push(written);
            return true;
        }
        let Value::Array(found) = &reply["results"][0]["get"]["kvs"] else { return false };
        // The comparison also fails if the key does not exist yet.
        if found.is_empty() {
            self.write_first(key, value).await;
            return true;
        }
        if now < holding.certain_until {
            let Holding { queue, certain_until, .. } = holding;
            recorder.record().contradictions.push(format!(
                "{queue:?} is held with token {token} until {certain_until} at least, \
                 and at {now} another token had written: {found:?}"
            ));
        }
        false
    }

    async fn write_first(&mut self, key: String, value: String) {
        let endpoint = self.shared.any_endpoint(&mut self.rng);
        let request = endpoint.request(Method::PUT, &super::native::path(&key));
        let create = request.header(IF_NONE_MATCH, "*").body(value.clone());
        if let Some(reply) = send(create).await.success() {
            let revision = reply["revision"].as_u64().expect("a revision");
            let written = Event { revision, key, value: Some(value) };
            self.shared.recorder.record().acknowledged.push(written);
        }
    }

    async fn release(&mut self, holding: &Holding) {
        let call = self.begin_release(holding);
        let endpoint = self.shared.any_endpoint(&mut self.rng);
        let outcome = holding.queue.release(endpoint, &holding.ownership).await;
        if holding.queue.kind == Kind::GrpcLock && matches!(outcome, Outcome::Done(_)) {
            self.shared.coverage.succeeded(GrpcCall::Unlock);
        }
        self.shared.recorder.end_lock(call, outcome);
    }

    fn begin_release(&self, holding: &Holding) -> sim::history::Call {
        let op =
            Op::Release { lock: holding.queue.name.to_owned(), token: holding.ownership.token };
        self.shared.recorder.call_lock(self.process, op)
    }

    fn may_expire(&self, queue: WaitQueue, token: Option<u64>, from: u64) {
        let op = Op::Expire { lock: queue.name.to_owned(), token };
        self.shared.recorder.record().locks.call(self.process, from, op);
    }
}
