//! Background passes over the stored state.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::engine::EngineError;
use crate::blocking::run;

/// Like [`run`], for a background pass over the stored state. Its panic becomes an error, because
/// corrupt data can cause one, and a restarted node would repeat the pass.
pub(crate) fn scan<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> Result<T, EngineError> + Send + 'static,
) -> impl Future<Output = Result<T, EngineError>> {
    run(name, || catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(EngineError::Panicked)))
}

#[cfg(test)]
mod tests {
    use runtime::Owner;
    use tokio_util::sync::CancellationToken;
    use tokio_util::task::TaskTracker;

    use super::*;

    #[tokio::test]
    async fn panic_of_scan_does_not_stop_node() {
        let owner = Owner::new(TaskTracker::new(), CancellationToken::new());
        let result = owner.scope(async { scan::<()>("scan", || panic!("injected")).await }).await;
        assert!(matches!(result, Err(EngineError::Panicked)));
        assert_eq!(owner.failure(), None);
    }
}
