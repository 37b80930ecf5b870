//! Lease renewal over the etcd API.

use api::etcd::{Int, LeaseKeepAliveResponse, LeaseRequest, StreamItem, method};
use reqwest::Method;
use tokio::time::timeout;

use super::etcd::{EtcdClient, Transport};
use super::grpc_stream::BidiStream;
use super::http::send;

/// Renews leases. As in etcd's Go client, renewals over gRPC share one stream until it fails.
#[derive(Default)]
pub(super) struct KeepAlive {
    stream: Option<BidiStream<LeaseRequest, LeaseKeepAliveResponse>>,
}

impl KeepAlive {
    /// Returns `Some(false)` if the lease has expired, and `None` if the call failed. An open
    /// stream takes precedence over the member of `client`.
    pub(super) async fn renew(&mut self, client: EtcdClient<'_>, id: Int) -> Option<bool> {
        let request = LeaseRequest { id };
        let response = match client.transport {
            Transport::Json => {
                let post = client.endpoint.request(Method::POST, "/v3/lease/keepalive");
                let body = send(post.json(&request)).await.success()?;
                serde_json::from_value::<StreamItem<_>>(body).expect("a stream message").result?
            }
            Transport::Grpc => {
                timeout(client.endpoint.timeout, self.exchange(client, request)).await.ok()??
            }
        };
        assert_eq!(response.id, id, "the response belongs to the request");
        Some(response.ttl.0 > 0)
    }

    /// Keeps the stream only after a response, so that a late one is not taken for the next.
    async fn exchange(
        &mut self,
        client: EtcdClient<'_>,
        request: LeaseRequest,
    ) -> Option<LeaseKeepAliveResponse> {
        let mut stream = match self.stream.take() {
            Some(stream) => {
                stream.send(request);
                stream
            }
            None => {
                let grpc = &client.endpoint.grpc;
                BidiStream::open(grpc, method::LEASE_KEEP_ALIVE, request).await.ok()?
            }
        };
        let response = stream.next().await.ok()?;
        self.stream = Some(stream);
        Some(response)
    }
}
