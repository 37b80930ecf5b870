//! Runs blocking work off the async runtime's threads.

/// Starts `work` on a blocking thread immediately. The future yields its result or resumes its panic.
pub(crate) fn run<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> {
    let task = runtime::spawn_blocking(name, work);
    async { task.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())) }
}
