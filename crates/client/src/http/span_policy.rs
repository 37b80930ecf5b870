//! Keeps the attempts of routine calls out of traces, unless they fail.

use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    static POLICY: SpanPolicy;
}

/// The attempts of a call that get a span.
///
/// If a policy omits the span of the first attempt and that attempt fails, it gets a span afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpanPolicy {
    EveryAttempt,
    /// The current span stands for the first attempt, and the server's span becomes its child.
    RetriesOnly,
    /// No attempt has a span, and the servers record none. This suits polls and renewals.
    Background,
}

impl SpanPolicy {
    /// Applies the policy to all calls that `future` makes in its own task.
    pub(crate) fn apply<F: Future>(self, future: F) -> TaskLocalFuture<Self, F> {
        POLICY.scope(self, future)
    }

    pub(crate) fn current() -> Self {
        POLICY.try_with(|policy| *policy).unwrap_or(Self::EveryAttempt)
    }

    /// Returns true if the attempt after `retries` earlier ones starts with a span.
    pub(super) const fn has_span(self, retries: u32) -> bool {
        match self {
            Self::EveryAttempt => true,
            Self::RetriesOnly => retries > 0,
            Self::Background => false,
        }
    }
}

/// Runs the calls of a future as background work.
pub(crate) trait InBackground: Future + Sized {
    /// Applies [`SpanPolicy::Background`]. Log lines keep the current trace ID.
    fn in_background(self) -> TaskLocalFuture<SpanPolicy, Self> {
        SpanPolicy::Background.apply(self)
    }
}

impl<F: Future> InBackground for F {}
