//! The reverse proxy.

pub(crate) mod edge;
pub(crate) mod errors;
pub(crate) mod prefix;
pub(crate) mod underscores;
pub(crate) mod user_route;
