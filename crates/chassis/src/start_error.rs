//! The error type of service startup.

/// A startup failure. Its message tells the operator how to fix it.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct StartError(Box<dyn std::error::Error + Send + Sync>);

/// A message with an optional cause.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Message {
    message: String,
    #[source]
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl StartError {
    /// Creates an error from a message.
    pub fn new(message: impl Into<String>) -> Self {
        Self(Box::new(Message { message: message.into(), source: None }))
    }

    /// Wraps an error whose own message is sufficient.
    pub fn from_error(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self(error.into())
    }

    /// Creates an error from a message and its cause.
    pub fn with_source(
        message: impl Into<String>,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self(Box::new(Message { message: message.into(), source: Some(source.into()) }))
    }
}
