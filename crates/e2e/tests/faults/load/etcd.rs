//! A client of the etcd API over JSON or gRPC, and the classification of its errors.

use std::error::Error;
use std::io;

use api::etcd::protobuf::Message;
use api::etcd::{
    Blob, DeleteRangeRequest, DeleteRangeResponse, Empty, ErrorStatus, Int, LeaseGrantRequest,
    LeaseGrantResponse, LeaseRequest, PutRequest, PutResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse, method,
};
use client::etcd::{GrpcCode, GrpcStatus};
use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sim::Rng;
use sim::history::Outcome;
use tokio::time::timeout;

use super::endpoint::Endpoint;
use super::http::{CallResult, send};

pub(super) const NO_LEADER: &str = "etcdserver: no leader";
const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
const SESSION_EXPIRED: &str = "mutex: session is expired";

/// The encoding of the etcd API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    /// `/v3`.
    Json,
    Grpc,
}

impl Transport {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        if rng.chance(1, 2) { Self::Json } else { Self::Grpc }
    }
}

/// The request of a unary call that the workload makes over both transports.
pub(super) trait UnaryRequest: Message + Serialize + Send + Sync + 'static {
    type Response: Message + DeserializeOwned + Send + Sync + 'static;
    const PATH: &str;
    const METHOD: &str;
}

macro_rules! unary_requests {
    ($($request:ty => $response:ty, $path:literal, $method:ident;)*) => {$(
        impl UnaryRequest for $request {
            type Response = $response;
            const PATH: &str = $path;
            const METHOD: &str = method::$method;
        }
    )*};
}

unary_requests! {
    RangeRequest => RangeResponse, "/v3/kv/range", RANGE;
    PutRequest => PutResponse, "/v3/kv/put", PUT;
    DeleteRangeRequest => DeleteRangeResponse, "/v3/kv/deleterange", DELETE_RANGE;
    TxnRequest => TxnResponse, "/v3/kv/txn", TXN;
    LeaseGrantRequest => LeaseGrantResponse, "/v3/lease/grant", LEASE_GRANT;
    LeaseRequest => Empty, "/v3/lease/revoke", LEASE_REVOKE;
}

/// The etcd API of one member.
#[derive(Clone, Copy)]
pub(super) struct EtcdClient<'a> {
    pub(super) endpoint: &'a Endpoint,
    pub(super) transport: Transport,
}

impl EtcdClient<'_> {
    pub(super) async fn call<Q: UnaryRequest>(self, request: Q) -> Result<Q::Response, CallError> {
        match self.transport {
            Transport::Json => {
                parse(send(self.endpoint.request(Method::POST, Q::PATH).json(&request)).await)
            }
            Transport::Grpc => {
                Ok(timeout(self.endpoint.timeout, self.endpoint.grpc.call(Q::METHOD, request))
                    .await??)
            }
        }
    }

    pub(super) async fn grant(self, ttl_seconds: u64) -> Result<Int, CallError> {
        Ok(self.call(LeaseGrantRequest { ttl: int(ttl_seconds), id: Int(0) }).await?.id)
    }
}

/// Parses the response of a call to `/v3`.
pub(super) fn parse<R: DeserializeOwned>(result: CallResult) -> Result<R, CallError> {
    match result.complete() {
        Some((200, text)) => Ok(serde_json::from_str(text).expect("an etcd response")),
        Some((_, text)) => {
            let error: ErrorStatus = serde_json::from_str(text).unwrap_or_default();
            Err(CallError::of_status(error.code().cast_signed().into(), error.message()))
        }
        None if matches!(result, CallResult::NeverSent) => Err(CallError::NotApplied),
        None => Err(CallError::Indeterminate),
    }
}

/// The effect of an unsuccessful call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallError {
    /// The request was not applied, because its lease does not exist.
    LeaseNotFound,
    NotApplied,
    /// The request may have been applied, or may still be.
    Indeterminate,
}

impl CallError {
    /// Classifies a status that the server has sent.
    fn of_status(code: GrpcCode, message: &str) -> Self {
        match code {
            // Locks and elections report their rejections with the code `Unknown`.
            GrpcCode::NotFound | GrpcCode::Unknown if message == LEASE_NOT_FOUND => {
                Self::LeaseNotFound
            }
            GrpcCode::Unknown if message == SESSION_EXPIRED => Self::NotApplied,
            // etcd uses this code both for a rejection and for a timeout.
            GrpcCode::Unavailable if !message.contains("timed out") => Self::NotApplied,
            GrpcCode::InvalidArgument
            | GrpcCode::NotFound
            | GrpcCode::PermissionDenied
            | GrpcCode::ResourceExhausted
            | GrpcCode::FailedPrecondition
            | GrpcCode::OutOfRange
            | GrpcCode::Unimplemented
            | GrpcCode::Unauthenticated => Self::NotApplied,
            _ => Self::Indeterminate,
        }
    }

    pub(super) const fn outcome<R>(self) -> Outcome<R> {
        match self {
            Self::LeaseNotFound | Self::NotApplied => Outcome::Failed,
            Self::Indeterminate => Outcome::Unknown,
        }
    }
}

impl From<GrpcStatus> for CallError {
    /// A status with a source is the client's own report of a transport error. Its code proves
    /// nothing: a connection that breaks after the request was sent also yields `Unavailable`.
    fn from(status: GrpcStatus) -> Self {
        let Some(source) = status.source() else {
            return Self::of_status(status.code(), status.message());
        };
        let was_never_sent = std::iter::successors(Some(source), |cause| (*cause).source())
            .filter_map(|cause| cause.downcast_ref::<io::Error>())
            .any(|error| error.kind() == io::ErrorKind::ConnectionRefused);
        if was_never_sent { Self::NotApplied } else { Self::Indeterminate }
    }
}

impl From<tokio::time::error::Elapsed> for CallError {
    fn from(_: tokio::time::error::Elapsed) -> Self {
        Self::Indeterminate
    }
}

pub(super) fn blob(text: &str) -> Blob {
    Blob(text.to_owned().into())
}

pub(super) fn text(blob: &Blob) -> String {
    String::from_utf8(blob.0.to_vec()).expect("the workload writes only text")
}

pub(super) const fn int(number: u64) -> Int {
    Int(number.cast_signed())
}

pub(super) fn number(int: Int) -> u64 {
    int.0.try_into().expect("the number is not negative")
}

/// Returns the start and the end of the keys with a prefix.
pub(super) fn prefix_range(prefix: &str) -> (Blob, Blob) {
    let mut end = prefix.as_bytes().to_vec();
    let Some(last) = end.last_mut() else { return (blob("\0"), blob("\0")) };
    *last += 1;
    (blob(prefix), Blob(end.into()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use client::etcd::GrpcClient;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpSocket;

    use super::*;

    #[test]
    fn only_rejections_count_as_not_applied() {
        for (status, expected) in [
            (GrpcStatus::unavailable(NO_LEADER), CallError::NotApplied),
            (
                GrpcStatus::resource_exhausted("etcdserver: too many requests"),
                CallError::NotApplied,
            ),
            (GrpcStatus::not_found(LEASE_NOT_FOUND), CallError::LeaseNotFound),
            (GrpcStatus::unavailable("etcdserver: request timed out"), CallError::Indeterminate),
            (GrpcStatus::deadline_exceeded("context deadline exceeded"), CallError::Indeterminate),
            (GrpcStatus::cancelled("etcdserver: request canceled"), CallError::Indeterminate),
            (GrpcStatus::internal("etcdserver: internal error"), CallError::Indeterminate),
            (GrpcStatus::unknown("missing grpc-status trailer"), CallError::Indeterminate),
        ] {
            assert_eq!(CallError::from(status.clone()), expected, "{status}");
        }
    }

    #[tokio::test]
    async fn refused_connection_is_not_applied_and_broken_one_is_indeterminate() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("http://{}", socket.local_addr().unwrap());
        let put = async || {
            let client = GrpcClient::new(&url, Arc::default()).unwrap();
            let request = PutRequest { key: blob("marker"), ..PutRequest::default() };
            CallError::from(client.call::<PutResponse>(method::PUT, request).await.unwrap_err())
        };
        assert_eq!(put().await, CallError::NotApplied);

        let listener = socket.listen(1).unwrap();
        let close_after_request = async {
            let (mut connection, _) = listener.accept().await.unwrap();
            let mut received = Vec::new();
            while !received.windows(6).any(|bytes| bytes == b"marker") {
                assert_ne!(connection.read_buf(&mut received).await.unwrap(), 0);
            }
        };
        assert_eq!(tokio::join!(put(), close_after_request).0, CallError::Indeterminate);
    }
}
