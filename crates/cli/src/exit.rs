//! Exit codes other than 0 and 1.

/// An error that makes the program exit with this code and print nothing.
#[derive(Debug, thiserror::Error)]
#[error("exit code {0}")]
pub(crate) struct ExitWith(pub(crate) u8);
