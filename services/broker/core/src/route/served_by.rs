//! Tracks which broker served a request, for the `x-quartet-node` response header.
//!
//! The router reports each broker that executes an operation to a `Recorder`. A publish passes its
//! own [`ServedBy`] and returns it with its result. Other requests can run operations in several
//! features and inside other operations, so they use the task-local `RequestScope`.

use std::cell::RefCell;
use std::sync::Arc;

tokio::task_local! {
    static SCOPE: RefCell<ServedBy>;
}

/// Receives the name of each broker that executes an operation.
pub(crate) trait Recorder: Send {
    fn record(&mut self, broker: &Arc<str>);
}

impl<R: Recorder + ?Sized> Recorder for &mut R {
    fn record(&mut self, broker: &Arc<str>) {
        R::record(self, broker);
    }
}

/// The brokers that executed the operations of one request.
#[derive(Debug, Default)]
pub enum ServedBy {
    #[default]
    None,
    One(Arc<str>),
    Several,
}

impl ServedBy {
    /// Adds the brokers of another part of the same request.
    pub(crate) fn merge(&mut self, other: &Self) {
        match other {
            Self::None => (),
            Self::One(broker) => self.record(broker),
            Self::Several => *self = Self::Several,
        }
    }
}

impl Recorder for ServedBy {
    fn record(&mut self, broker: &Arc<str>) {
        match self {
            Self::None => *self = Self::One(broker.clone()),
            Self::One(first) if first != broker => *self = Self::Several,
            Self::One(_) | Self::Several => (),
        }
    }
}

/// Records into the enclosing [`scope`]. Background tasks have none, and record nothing.
pub(crate) struct RequestScope;

impl Recorder for RequestScope {
    fn record(&mut self, broker: &Arc<str>) {
        let _ = SCOPE.try_with(|served_by| served_by.borrow_mut().record(broker));
    }
}

/// Runs a request, and returns its output with the brokers that it recorded in `RequestScope`.
pub async fn scope<T>(request: impl Future<Output = T>) -> (T, ServedBy) {
    SCOPE.scope(RefCell::default(), async { (request.await, SCOPE.with(RefCell::take)) }).await
}
