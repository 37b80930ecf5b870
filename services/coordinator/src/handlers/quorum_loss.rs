//! Ends streams with an error when this node has lost the quorum or its disk is stalled.

use api::problem::{Code, ProblemDetails};
use axum::response::Response;
use chassis::problem::Problem;
use chassis::sse::{self, Chunk};
use futures_util::{Stream, StreamExt as _, stream};

use super::App;
use super::watch::json;

const DETAIL: &str = "this node cannot reach a quorum of members, or its disk is stalled, and it \
                      may miss changes; connect to another node, or retry later";

/// Rejects a new stream without waiting for a leader, so that the client can try another node.
pub(super) fn check(app: &App) -> Result<(), Problem> {
    app.progress().check()
}

/// Responds with server-sent `events`, which end with an `error` event if the node stalls.
pub(super) fn event_stream(
    app: &App,
    events: impl Stream<Item = Chunk> + Send + 'static,
) -> Response {
    let error = || Chunk::from(json(&ProblemDetails::new(Code::NoLeader, DETAIL)).named("error"));
    sse::response(interrupt(events, app.stall_signal().raised(), error), app.draining())
}

/// Yields `items` until they end or `signal` resolves. After the signal, it yields `last` and ends.
pub(super) fn interrupt<T: Send>(
    items: impl Stream<Item = T> + Send,
    signal: impl Future<Output = ()> + Send,
    last: impl FnOnce() -> T + Send,
) -> impl Stream<Item = T> + Send {
    stream::unfold(Some((Box::pin(items), Box::pin(signal), last)), |state| async move {
        let (mut items, mut signal, last) = state?;
        // Items that are ready go first: they are committed, and most polls find one.
        let item = tokio::select! {
            biased;
            item = items.next() => Some(item?),
            () = &mut signal => None,
        };
        Some(match item {
            Some(item) => (item, Some((items, signal, last))),
            None => (last(), None),
        })
    })
}
