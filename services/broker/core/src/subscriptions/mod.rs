//! Subscriptions, the durable consumer groups of a topic: pull, settle, seek and statistics.

pub(crate) mod probe;
pub mod pull;
pub(crate) mod seek;
pub(crate) mod settle;
pub(crate) mod stats;

use std::sync::Arc;

use crate::node::Node;
use crate::route::Router;

pub use stats::SubscriptionStats;

/// The operations of pull consumers on subscriptions.
#[derive(Clone)]
pub struct Subscriptions {
    node: Arc<Node>,
    router: Arc<Router>,
}

impl Subscriptions {
    pub(crate) fn new(router: &Arc<Router>) -> Self {
        Self { node: router.node.clone(), router: router.clone() }
    }
}
