//! A bidirectional gRPC stream.

use api::etcd::protobuf::Message;
use client::etcd::{GrpcClient, GrpcStatus, GrpcStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Further requests are dropped, like those that a broken connection loses.
const MAX_UNSENT_REQUESTS: usize = 1024;

/// A call with requests of type `Q` and responses of type `R`. Dropping it cancels the call.
pub(super) struct BidiStream<Q, R> {
    requests: mpsc::Sender<Q>,
    responses: GrpcStream<R>,
}

impl<Q: Message + Send + Sync + 'static, R: Message + Send + Sync + 'static> BidiStream<Q, R> {
    /// Starts the call and sends its first request.
    pub(super) async fn open(
        client: &GrpcClient,
        method: &'static str,
        first: Q,
    ) -> Result<Self, GrpcStatus> {
        let (requests, pending) = mpsc::channel(MAX_UNSENT_REQUESTS);
        requests.try_send(first).expect("the receiver exists");
        let responses = client.stream(method, ReceiverStream::new(pending)).await?;
        Ok(Self { requests, responses })
    }

    pub(super) fn send(&self, request: Q) {
        // If the call has ended, `next` reports it.
        let _ = self.requests.try_send(request);
    }

    /// Returns the next response, or the status that has ended the call. It is cancel safe.
    pub(super) async fn next(&mut self) -> Result<R, GrpcStatus> {
        self.responses.message().await?.ok_or_else(|| GrpcStatus::ok("the stream has ended"))
    }
}
