//! Client of the etcd gRPC API on one connection, without failover or retries.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use api::etcd::protobuf::Message;
use api::etcd::{AuthenticateResponse, PasswordRequest, method};
use bytes::{Buf as _, BufMut as _};
use futures_util::Stream;
use http::Uri;
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use tokio_util::either::Either;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};
pub use tonic::{Code as GrpcCode, Status as GrpcStatus, Streaming as GrpcStream};

use crate::descriptors::Priority;
use crate::tls::TlsConfig;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// etcd closes a connection that pings more often than every 5 seconds.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Calls the methods in [`api::etcd::method`]. Clones share the connection.
#[derive(Clone, Debug)]
pub struct GrpcClient {
    grpc: Grpc<Channel>,
    metadata: MetadataMap,
}

impl GrpcClient {
    /// Creates a client for an `http` or `https` URL. It connects on the first call, and again
    /// after the connection has failed.
    ///
    /// # Errors
    /// Fails if `url` has another scheme or no host.
    pub fn new(url: &str, tls: Arc<TlsConfig>) -> Result<Self, GrpcStatus> {
        Self::with_server_name(url, tls, None)
    }

    /// Like [`new`](Self::new). A `server_name` replaces the URL's host in the TLS handshake.
    ///
    /// # Errors
    /// Fails like [`new`](Self::new).
    pub fn with_server_name(
        url: &str,
        tls: Arc<TlsConfig>,
        server_name: Option<&str>,
    ) -> Result<Self, GrpcStatus> {
        let invalid =
            || GrpcStatus::invalid_argument(format!("{url:?} is not an http or https URL"));
        let uri: Uri = url.parse().map_err(|_invalid| invalid())?;
        let is_secure = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(invalid()),
        };
        let host = uri.host().ok_or_else(invalid)?.to_owned();
        let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
        let address = format!("{host}:{port}");
        let host = server_name.map_or(host, str::to_owned);
        // tonic gets an `http` URL, because the connector performs the TLS handshake.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_invalid| invalid())?
            .origin(uri)
            .executor(runtime::Executor::CLIENT)
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL);
        let connector = tower::service_fn(move |_: Uri| {
            let host = host.clone();
            let address = address.clone();
            let tls = Arc::clone(&tls);
            async move {
                let stream = Priority::External.connect_socket(&address).await?;
                stream.set_nodelay(true)?;
                let stream = if is_secure {
                    Either::Left(tls.secure_socket(&host, Some(b"h2"), stream).await?)
                } else {
                    Either::Right(stream)
                };
                Ok::<_, std::io::Error>(TokioIo::new(stream))
            }
        });
        let channel = endpoint.connect_with_connector_lazy(connector);
        let grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
        Ok(Self { grpc, metadata: MetadataMap::new() })
    }

    /// Returns a client that sends this metadata with every call, such as `token` or `hasleader`.
    ///
    /// # Errors
    /// Fails if `value` is not a valid header value.
    pub fn with_metadata(&self, key: &'static str, value: &str) -> Result<Self, GrpcStatus> {
        let invalid = |_| GrpcStatus::invalid_argument(format!("the {key} metadata is invalid"));
        let mut client = self.clone();
        client.metadata.insert(key, value.parse().map_err(invalid)?);
        Ok(client)
    }

    /// Authenticates, and returns a client that sends the token.
    ///
    /// # Errors
    /// Returns the status of the failed call.
    pub async fn login(&self, user: &str, password: &str) -> Result<Self, GrpcStatus> {
        let name = user.to_owned();
        let password = password.to_owned();
        let request = PasswordRequest { name, password, ..PasswordRequest::default() };
        let response: AuthenticateResponse = self.call(method::AUTHENTICATE, request).await?;
        self.with_metadata("token", &response.token)
    }

    /// Makes a unary call.
    ///
    /// # Errors
    /// Returns the status of the failed call.
    pub async fn call<R: Message + Send + Sync + 'static>(
        &self,
        method: &'static str,
        request: impl Message + Send + Sync + 'static,
    ) -> Result<R, GrpcStatus> {
        let path = PathAndQuery::from_static(method);
        let mut grpc = self.ready().await?;
        let response = grpc.unary(self.request(request), path, Protobuf(PhantomData)).await?;
        Ok(response.into_inner())
    }

    /// Starts a streaming call. For a method that takes one request, `requests` has one item.
    ///
    /// # Errors
    /// Returns the status of a call that failed before its response stream started.
    pub async fn stream<R: Message + Send + Sync + 'static>(
        &self,
        method: &'static str,
        requests: impl Stream<Item: Message + Send + Sync + 'static> + Send + 'static,
    ) -> Result<GrpcStream<R>, GrpcStatus> {
        let path = PathAndQuery::from_static(method);
        let mut grpc = self.ready().await?;
        let response = grpc.streaming(self.request(requests), path, Protobuf(PhantomData)).await?;
        Ok(response.into_inner())
    }

    async fn ready(&self) -> Result<Grpc<Channel>, GrpcStatus> {
        let mut grpc = self.grpc.clone();
        grpc.ready().await.map_err(|error| GrpcStatus::from_error(error.into()))?;
        Ok(grpc)
    }

    fn request<T>(&self, message: T) -> tonic::Request<T> {
        tonic::Request::from_parts(self.metadata.clone(), tonic::Extensions::new(), message)
    }
}

/// The codec for requests of type `Q` and responses of type `R`.
struct Protobuf<Q, R>(PhantomData<fn(Q) -> R>);

impl<Q: Message + Send + 'static, R: Message + Send + 'static> Codec for Protobuf<Q, R> {
    type Encode = Q;
    type Decode = R;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self(PhantomData)
    }

    fn decoder(&mut self) -> Self {
        Self(PhantomData)
    }
}

impl<Q: Message, R> Encoder for Protobuf<Q, R> {
    type Item = Q;
    type Error = GrpcStatus;

    fn encode(&mut self, request: Q, output: &mut EncodeBuf<'_>) -> Result<(), GrpcStatus> {
        output.put_slice(&request.to_vec());
        Ok(())
    }
}

impl<Q, R: Message> Decoder for Protobuf<Q, R> {
    type Item = R;
    type Error = GrpcStatus;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<R>, GrpcStatus> {
        let decoded = R::decode(&input.copy_to_bytes(input.remaining()));
        decoded.map(Some).map_err(|error| GrpcStatus::internal(error.to_string()))
    }
}
