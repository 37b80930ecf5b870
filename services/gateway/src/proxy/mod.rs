//! The downstream side of the reverse proxy.
//!
//! A request takes one of two paths. [`built_in`] forwards it to one of Quartet's services, with the rules
//! of their APIs. [`application`] matches it against the user routes, and [`user_route`] applies the
//! route's [`authentication`], limits and rewrites. Both build the upstream request in [`forward`], and
//! failures become local replies in [`errors`].

pub(crate) mod application;
mod authentication;
pub(crate) mod built_in;
pub(crate) mod errors;
mod forward;
mod grpc_call;
mod prefix;
mod request_id;
pub(crate) mod site;
mod static_files;
mod underscores;
mod user_route;
