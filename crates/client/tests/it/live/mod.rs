//! The typed clients against the real services.

mod broker;
mod consumer;
mod coordinator;
mod exchanges;
mod gateway;
mod guards;
mod live_subjects;
mod producer;
mod replica;
mod resend;
mod stores;

async fn with_timeout<T>(description: &str, future: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(testkit::TIMEOUT, future).await;
    done.unwrap_or_else(|_| panic!("timed out waiting for: {description}"))
}
