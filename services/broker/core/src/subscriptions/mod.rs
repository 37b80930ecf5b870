//! Subscriptions, the durable consumer groups of a topic: pull, settle, seek and statistics.

pub(crate) mod probe;
pub mod pull;
pub(crate) mod seek;
pub(crate) mod settle;
pub(crate) mod stats;

use std::sync::Arc;

use chassis::config::Correlation;

use crate::node::Node;
use crate::route::Router;

/// The operations of pull consumers on subscriptions.
#[derive(Clone)]
pub struct Subscriptions {
    node: Arc<Node>,
    router: Arc<Router>,
    /// The way in which a delivery's span refers to the trace of its publisher.
    correlation: Correlation,
}

impl Subscriptions {
    pub(crate) fn new(router: &Arc<Router>, correlation: Correlation) -> Self {
        Self { node: router.node.clone(), router: router.clone(), correlation }
    }
}
