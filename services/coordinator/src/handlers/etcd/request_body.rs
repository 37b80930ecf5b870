//! Reads the body of an etcd request. A client without valid credentials may send only a small one.
//!
//! A small body is read in any case: `/v3/auth/authenticate` needs no token, and etcd reports an invalid
//! request before a missing token.

use api::problem::Code;
use axum::body::HttpBody as _;
use axum::extract::{FromRequest as _, Request};
use bytes::Bytes;
use chassis::budget::SMALL_BYTES;
use chassis::extract::Body;

use super::super::App;
use super::super::caller::actor;
use super::EtcdError;
use crate::error::Failure;

pub(super) async fn read(request: Request, app: &App) -> Result<Bytes, EtcdError> {
    if request.body().size_hint().exact().is_some_and(|len| len <= SMALL_BYTES) {
        return Ok(Body::from_request(request, app).await?.0);
    }
    Box::pin(read_large(request, app)).await
}

async fn read_large(request: Request, app: &App) -> Result<Bytes, EtcdError> {
    let (parts, body) = request.into_parts();
    let authenticated = authenticate(&app.acting_for(actor(app, &parts))).await;
    let request = Request::from_parts(parts, body);
    let Err(failure) = authenticated else {
        return Ok(Body::from_request(request, app).await?.0);
    };
    match Body::at_most(request, SMALL_BYTES).await {
        Err(problem) if problem.code() == Code::TooLarge => Err(failure.into()),
        read => Ok(read?.0),
    }
}

async fn authenticate(app: &App) -> Result<(), Failure> {
    let coordinator = app.coordinator();
    if coordinator.requires_auth() {
        let store = coordinator.snapshot().await?;
        coordinator.user(&store)?;
    }
    Ok(())
}
