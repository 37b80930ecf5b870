//! Rate and concurrency limits of routes.

pub(crate) mod route_limits;
pub(crate) mod shared_limits;
