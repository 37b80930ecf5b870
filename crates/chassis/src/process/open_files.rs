//! Raises the soft limit of open files, which is often 1,024 for the sake of `select(2)`.

use client::descriptors;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit to the hard limit, and sets the descriptor budget to the result.
pub(super) fn raise_limit(max_connections: usize) {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(%error, "cannot raise the soft limit of open files");
    }
    let Some(open_files) = getrlimit(Resource::Nofile).current else { return };
    descriptors::set_limit(usize::try_from(open_files).unwrap_or(usize::MAX));
    if max_connections > descriptors::max_accepted() {
        tracing::warn!(
            open_files,
            max_connections = descriptors::max_accepted(),
            "lowered limits.max_connections to fit the limit of open files; raise the hard limit"
        );
    }
}
