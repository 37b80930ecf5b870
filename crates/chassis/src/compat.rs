//! Deprecated names of public items. Aliases within a public module are at the foot of that module.

use std::process::ExitCode;

use http::{HeaderMap, HeaderValue};

use crate::{Context, FastPath, ProcessArgs, Service, ServiceConfig, StartError};

/// The former name of [`limit_overrides`](crate::limit_overrides).
pub mod bounds {
    pub use crate::limit_overrides::{LimitOverride as Own, *};

    #[deprecated(note = "use `LimitOverrides`")]
    pub type Bounds = LimitOverrides;
}

/// The former name of [`error_formats`](crate::error_formats).
pub mod faces {
    pub use crate::error_formats::*;

    #[deprecated(note = "use `ErrorFormats`")]
    pub type Faces = ErrorFormats;
}

/// The former name of [`fast_path`](crate::fast_path).
pub mod front {
    pub use crate::fast_path::*;

    #[deprecated(note = "use `FastPath`")]
    pub type Front = FastPath;

    #[deprecated(note = "use `ResponseFuture`")]
    pub type Answering = ResponseFuture;
}

/// The former name of [`wal_metrics`](crate::wal_metrics).
pub mod log {
    pub use crate::wal_metrics::observe;
}

#[deprecated(note = "use `FastPath`")]
pub type Front = FastPath;

#[deprecated(note = "use `ProcessArgs`")]
pub type Given = ProcessArgs;

impl ProcessArgs {
    #[deprecated(note = "use `current`")]
    #[must_use]
    pub fn to_process() -> Self {
        Self::current()
    }
}

#[deprecated(note = "use `run_with_args`")]
pub fn run_given<C, F, Fut>(given: ProcessArgs, start: F) -> ExitCode
where
    C: ServiceConfig,
    F: FnOnce(Context<C>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    crate::run_with_args(given, start)
}

#[deprecated(note = "use `find_header`")]
#[must_use]
pub fn field<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    crate::find_header(headers, name)
}

/// Runs `action`. Wakeups of the current task are not suppressed.
#[deprecated(note = "call the action directly")]
pub fn quietly<T>(action: impl FnOnce() -> T) -> T {
    action()
}

impl crate::health::Finding {
    #[deprecated(note = "use `blocks_readiness`")]
    #[must_use]
    pub fn is_in_the_way(&self) -> bool {
        self.blocks_readiness()
    }
}

impl crate::problem::Problem {
    #[deprecated(note = "use `no_such_path`")]
    #[must_use]
    pub fn nothing_at(path: &str) -> Self {
        Self::no_such_path(path)
    }
}
