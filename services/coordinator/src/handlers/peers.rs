//! The routes of the peer listener: the Raft transport.

use axum::Router;
use raft_node::PeerService;

pub(crate) fn router(raft: PeerService) -> Router {
    Router::new().route_service("/peer/v1/{*path}", raft)
}
