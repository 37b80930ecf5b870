//! What administrators did, for the log: the layers of `chassis` know tokens, and not the users of this store.

use axum::extract::{Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use chassis::auth::Act;

use super::App;
use super::caller::actor;

/// With an answer: it was a look, though the method says otherwise.
#[derive(Clone, Copy, Debug)]
pub(super) struct Look;

/// A layer for routes of administration. Where nobody is asked who they are, nothing is said either; and looks
/// are many and change nothing.
pub(super) async fn note(State(app): State<App>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let asked = app.acting_for(actor(&app, &parts));
    if parts.method == Method::GET || !asked.coordinator().asks() {
        return next.run(Request::from_parts(parts, body)).await;
    }
    // Before it is done: somebody may remove themselves.
    let who = match chassis::Caller::of(&parts.extensions).name() {
        Some(token) => token.to_owned(),
        None => {
            let store = asked.coordinator().recent().await;
            asked.coordinator().user(&store).ok().flatten().unwrap_or_default().to_owned()
        }
    };
    let request = Request::from_parts(parts, body);
    let act = Act::new(&who, &request);
    let response = next.run(request).await;
    match response.extensions().get::<Look>() {
        Some(Look) => act.discard(),
        None => act.log(response.status()),
    }
    response
}
