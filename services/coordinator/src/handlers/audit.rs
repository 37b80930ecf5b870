//! Audit logging of administrative requests. The chassis's own layer knows API tokens, but not the
//! users of the store.

use axum::extract::{Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use chassis::auth::AuditRecord;

use super::App;
use super::caller::actor;

/// Marks the response to a POST that only read, so that it is not audited.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadOnly;

/// Middleware for administrative routes. It skips reads, and logs nothing without authentication.
pub(super) async fn log(State(app): State<App>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let client = app.acting_for(actor(&app, &parts));
    if parts.method == Method::GET || !client.coordinator().requires_auth() {
        return next.run(Request::from_parts(parts, body)).await;
    }
    // Resolve the name first, because the request may delete its own user.
    let name = match chassis::Caller::of(&parts.extensions).name() {
        Some(token) => token.to_owned(),
        None => {
            let store = client.coordinator().recent().await;
            client.coordinator().user(&store).ok().flatten().unwrap_or_default().to_owned()
        }
    };
    let request = Request::from_parts(parts, body);
    let record = AuditRecord::new(&name, &request);
    let response = next.run(request).await;
    match response.extensions().get::<ReadOnly>() {
        Some(ReadOnly) => record.discard(),
        None => record.log(response.status()),
    }
    response
}
