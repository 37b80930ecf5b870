//! The address and the clients of one member.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::etcd::GrpcClient;
use reqwest::{Client, Method, RequestBuilder};

/// Client timeout, about one election. With a longer one, clients would spend most of a partition
/// waiting.
pub(crate) const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The client endpoint of a member.
#[derive(Clone)]
pub(crate) struct Endpoint {
    /// The index of the member.
    pub(crate) number: usize,
    pub(crate) url: String,
    pub(crate) client: Client,
    pub(crate) grpc: GrpcClient,
    /// The timeout of a call.
    pub(crate) timeout: Duration,
    pub(crate) start_count: Arc<AtomicU64>,
}

impl Endpoint {
    /// Returns the number of the member's current process. If it is the same before and after a
    /// request, that process served the request.
    pub(crate) fn incarnation(&self) -> u64 {
        self.start_count.load(Ordering::SeqCst)
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("{}{path}", self.url)).timeout(self.timeout)
    }
}
