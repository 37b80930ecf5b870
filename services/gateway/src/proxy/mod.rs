//! The downstream side of the reverse proxy.
//!
//! [`edge`] validates a request and matches its route, [`user_route`] applies the route's limits
//! and rewrites, and [`forward`] builds the upstream request. Failures become local replies in
//! [`errors`].

pub(crate) mod edge;
pub(crate) mod errors;
mod forward;
mod prefix;
mod underscores;
mod user_route;
