//! Applies a client's rate limit to its connection, as in KIP-219.
//!
//! No request is rejected. The broker sends the response without delay, reports the client's debt in
//! `throttle_time_ms`, and then mutes the connection for that time. As in Kafka, only `Produce` and `Fetch`
//! wait for the byte rate, so that a throttled consumer can still send heartbeats and commit offsets.

use std::sync::Arc;

use bytes::Bytes;
use chassis::rate_limit::{Pause, RateLimiter, Resource};
use kafka::protocol::{ApiKey, Request, RequestHeader, Response};
use mutex::Mutex;

/// The rate limit of one connection. Clones share the mute.
#[derive(Clone)]
pub(crate) struct Throttle {
    limiter: RateLimiter,
    mute: Arc<Mutex<Option<Pause>>>,
    /// The number of [`limited_resources`] whose earlier debt this connection has waited for.
    settled_resources: usize,
}

/// Returns the resources whose debt throttles a request.
fn limited_resources(api: ApiKey) -> &'static [Resource] {
    match api {
        ApiKey::Produce | ApiKey::Fetch => Resource::ALL,
        _ => &[Resource::Requests],
    }
}

impl Throttle {
    pub(crate) fn new(limiter: RateLimiter) -> Self {
        Self { limiter, mute: Arc::default(), settled_resources: 0 }
    }

    /// Mutes the connection while the client is in debt for one of `resources`.
    fn mute_for_debt(&self, resources: &[Resource]) {
        let Some(pause) = self.limiter.pause(resources) else { return };
        let mut mute = self.mute.lock();
        if mute.as_ref().is_none_or(|current| current.remaining() < pause.remaining()) {
            *mute = Some(pause);
        }
    }

    /// Returns the pause during which the connection must handle no request.
    pub(crate) fn active_mute(&self) -> Option<Pause> {
        self.mute.lock().clone().filter(|pause| !pause.remaining().is_zero())
    }

    async fn unmuted(&self) {
        while let Some(pause) = self.active_mute() {
            pause.wait().await;
        }
    }

    /// Waits until a request may start, and charges it.
    pub(crate) async fn admit(&mut self, request: &mut Request, bytes: usize) {
        let resources = limited_resources(request.api());
        // A client must not escape a mute by opening another connection.
        if resources.len() > self.settled_resources {
            self.settled_resources = resources.len();
            self.mute_for_debt(resources);
        }
        // The response to a fetch may have muted the connection while this request was read.
        self.unmuted().await;
        self.limiter.charge(Resource::Requests, 1);
        self.limiter.charge(Resource::Bytes, bytes as u64);
        match request {
            // The response determines the debt. A smaller one keeps the mute short.
            Request::Fetch(fetch) => {
                if let Some(burst) = self.limiter.burst(Resource::Bytes) {
                    fetch.max_bytes = fetch.max_bytes.min(burst.try_into().unwrap_or(i32::MAX));
                }
            }
            // The mute starts before the response, because a producer may pipeline or expect none.
            _ => self.mute_for_debt(resources),
        }
    }

    /// Charges a response, and encodes it with the time for which the connection is muted.
    pub(crate) fn encode(&self, header: &RequestHeader, mut response: Response) -> Vec<Bytes> {
        let parts = header.encode_response(&response);
        self.limiter.charge(Resource::Bytes, parts.iter().map(|part| part.len() as u64).sum());
        if response.api() == ApiKey::Fetch {
            self.mute_for_debt(Resource::ALL);
        }
        let Some(pause) = self.active_mute() else { return parts };
        // The pause depends on the size of the response, so it needs a second encoding.
        response.set_throttle_time(pause.remaining());
        header.encode_response(&response)
    }
}
