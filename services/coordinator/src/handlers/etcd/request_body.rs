//! Reads the message of a unary request. A client without valid credentials may send only a small
//! one.
//!
//! A small message is read in any case: `Authenticate` needs no token, and etcd reports an invalid
//! request before a missing token.

use std::borrow::Cow;

use api::etcd::{Empty, protobuf};
use api::problem::Code;
use axum::body::HttpBody as _;
use axum::extract::{FromRequest, Request};
use bytes::Bytes;
use chassis::budget::SMALL_BYTES;
use chassis::extract::{Body, unreadable};
use erased::boxed;
use http::request::Parts;
use http_body_util::BodyExt as _;
use serde::de::DeserializeOwned;

use super::super::App;
use super::super::caller::actor;
use super::super::object_limit::has_too_many_objects;
use super::error::{self, EtcdError};
use super::grpc::frame;
use super::protocol::Protocol;
use crate::error::Failure;
use crate::limits::encoded_bytes;

/// Extracts the request message.
pub(super) struct Message<T>(pub(super) T);

impl<T: DeserializeOwned + protobuf::Message> FromRequest<App> for Message<T> {
    type Rejection = EtcdError;

    async fn from_request(request: Request, app: &App) -> Result<Self, EtcdError> {
        match Protocol::of_path(request.uri().path()) {
            Protocol::Json => decode_json(&read_json(request, app).await?, app).map(Self),
            Protocol::Grpc => read_grpc(request, app).await.map(Self),
        }
    }
}

/// Extractor for a call whose request has no fields. A JSON body is ignored, but a gRPC message must
/// be complete and valid.
pub(super) struct NoMessage;

impl FromRequest<App> for NoMessage {
    type Rejection = EtcdError;

    async fn from_request(request: Request, app: &App) -> Result<Self, EtcdError> {
        if Protocol::of_path(request.uri().path()) == Protocol::Grpc {
            read_grpc::<Empty>(request, app).await?;
        }
        Ok(Self)
    }
}

/// Reads the body to its end, which must be that of the first message.
pub(super) async fn read_grpc<T: protobuf::Message>(
    request: Request,
    app: &App,
) -> Result<T, EtcdError> {
    frame::decode(&read_frame(request, app).await?)
}

/// Returns the only frame of a body, without compression.
#[boxed]
async fn read_frame(request: Request, app: &App) -> Result<Vec<u8>, EtcdError> {
    let (parts, mut body) = request.into_parts();
    let mut received = Vec::new();
    let mut expected = None;
    while let Some(chunk) = body.frame().await {
        let chunk = chunk.map_err(|error| unreadable(&error))?;
        received.extend_from_slice(chunk.data_ref().map_or(&[], |data| data));
        if expected.is_none() {
            expected = frame::frame_len(&received, app.max_request_bytes())?;
            if expected.is_some_and(|len| len as u64 > SMALL_BYTES) {
                authenticate(&parts, app).await?;
            }
        }
        if expected.is_some_and(|len| received.len() > len) {
            return Err(frame::EXTRA_MESSAGE);
        }
    }
    if expected != Some(received.len()) {
        return Err(frame::TRUNCATED);
    }
    app.inner.grpc_metrics.received_bytes.add(received.len() as u64);
    let Cow::Owned(plain) = frame::decompress(&received, app.max_request_bytes())? else {
        return Ok(received);
    };
    if plain.len() > received.len() && plain.len() as u64 > SMALL_BYTES {
        chassis::budget::reserve(plain.len() as u64)?;
        authenticate(&parts, app).await?;
    }
    Ok(plain)
}

/// An empty body is the default message, and anything after the first document is ignored.
fn decode_json<T: DeserializeOwned + Default>(body: &[u8], app: &App) -> Result<T, EtcdError> {
    if body.len() > encoded_bytes(app.max_request_bytes()) {
        return Err(error::TOO_LARGE);
    }
    if has_too_many_objects(body) {
        return Err(error::TOO_MANY_OPS);
    }
    let body = chassis::extract::strip_bom(body);
    let mut documents = serde_json::Deserializer::from_slice(body).into_iter::<T>();
    let first = documents.next().unwrap_or_else(|| Ok(T::default()));
    first.map_err(|error| EtcdError::invalid_json::<T>(body, &error))
}

async fn read_json(request: Request, app: &App) -> Result<Bytes, EtcdError> {
    if request.body().size_hint().exact().is_some_and(|len| len <= SMALL_BYTES) {
        return Ok(Body::from_request(request, app).await?.0);
    }
    read_large_json(request, app).await
}

#[boxed]
async fn read_large_json(request: Request, app: &App) -> Result<Bytes, EtcdError> {
    let (parts, body) = request.into_parts();
    let authenticated = authenticate(&parts, app).await;
    let request = Request::from_parts(parts, body);
    let Err(failure) = authenticated else {
        return Ok(Body::from_request(request, app).await?.0);
    };
    match Body::at_most(request, SMALL_BYTES).await {
        Err(problem) if problem.code() == Code::TooLarge => Err(failure.into()),
        read => Ok(read?.0),
    }
}

#[boxed]
async fn authenticate(parts: &Parts, app: &App) -> Result<(), Failure> {
    let coordinator = app.coordinator().with_subject(actor(app, parts));
    if coordinator.requires_auth() {
        let store = coordinator.snapshot().await?;
        coordinator.user(&store)?;
    }
    Ok(())
}
