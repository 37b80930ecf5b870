//! The etcd-compatible API over gRPC. `differential_grpc` compares its results with etcd's.

mod bad_input;
mod calls;
mod fan_out;
mod minority;
mod streams;

use std::fmt::Debug;

use api::etcd::protobuf::Message;
use api::etcd::{
    Blob, PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchEvents,
    WatchRequest, method,
};
use client::etcd::{GrpcClient, GrpcCode, GrpcStatus, GrpcStream};
use futures_util::stream;
use tokio::sync::mpsc;

fn connect(url: &str) -> GrpcClient {
    GrpcClient::new(url, std::sync::Arc::default()).unwrap()
}

fn blob(bytes: impl AsRef<[u8]>) -> Blob {
    Blob(bytes.as_ref().to_vec().into())
}

fn put_request(key: &str, value: impl AsRef<[u8]>) -> PutRequest {
    PutRequest { key: blob(key), value: blob(value), ..PutRequest::default() }
}

/// Writes a key and returns the revision.
async fn put(client: &GrpcClient, key: &str, value: impl AsRef<[u8]>) -> i64 {
    let response: PutResponse = client.call(method::PUT, put_request(key, value)).await.unwrap();
    response.header.revision.0
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: blob("\0"), range_end: blob("\0"), ..RangeRequest::default() }
}

async fn read_all(client: &GrpcClient) -> Result<RangeResponse, GrpcStatus> {
    client.call(method::RANGE, all_keys()).await
}

#[track_caller]
fn assert_status<T: Debug>(result: Result<T, GrpcStatus>, code: GrpcCode, message: &str) {
    let status = result.unwrap_err();
    assert_eq!((status.code(), status.message()), (code, message));
}

/// A bidirectional stream.
struct Duplex<Q, R> {
    requests: mpsc::Sender<Q>,
    responses: GrpcStream<R>,
}

impl<Q: Message + Send + Sync + 'static, R: Message + Send + Sync + 'static> Duplex<Q, R> {
    /// Returns once the response headers have arrived, before any request is sent.
    async fn open(client: &GrpcClient, method: &'static str) -> Result<Self, GrpcStatus> {
        let (requests, mut queued) = mpsc::channel(1024);
        let queued = stream::poll_fn(move |context| queued.poll_recv(context));
        Ok(Self { requests, responses: client.stream(method, queued).await? })
    }

    fn send(&self, request: Q) {
        self.requests.try_send(request).unwrap();
    }

    async fn try_next(&mut self) -> Result<Option<R>, GrpcStatus> {
        let next = tokio::time::timeout(testkit::TIMEOUT, self.responses.message());
        next.await.expect("the stream has a message or ends")
    }

    async fn next(&mut self) -> R {
        self.try_next().await.unwrap().unwrap()
    }
}

type WatchStream = Duplex<WatchRequest, WatchEvents>;

impl WatchStream {
    /// Opens a stream with one watch.
    async fn watching(client: &GrpcClient, request: WatchCreateRequest) -> Self {
        let mut stream = Self::open(client, method::WATCH).await.unwrap();
        let response = stream.create(request).await.response;
        assert!(response.created && !response.canceled, "{response:?}");
        stream
    }

    async fn create(&mut self, request: WatchCreateRequest) -> WatchEvents {
        self.send(WatchRequest { create_request: Some(request), ..WatchRequest::default() });
        self.next().await
    }
}

fn watch_all() -> WatchCreateRequest {
    WatchCreateRequest { key: blob("\0"), range_end: blob("\0"), ..WatchCreateRequest::default() }
}
