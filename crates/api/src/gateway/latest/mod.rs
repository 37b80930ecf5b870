//! Routes with all of their settings, as the gateway, the client and the CLI share them.
//!
//! The types of the same names in [`super`] have only the fields of version 0.1.0. The types here can
//! grow, so a program starts from the default and sets fields:
//!
//! ```
//! use api::gateway::latest::{AuthSpec, RouteDefinition, TokenAuthSpec};
//!
//! let mut auth = AuthSpec::default();
//! auth.tokens = Some(TokenAuthSpec::default());
//!
//! let mut route = RouteDefinition::default();
//! route.matches.host = Some("shop.example".to_owned());
//! route.endpoints = vec!["http://127.0.0.1:9000".to_owned()];
//! route.auth = Some(auth);
//! ```
//!
//! [`RouteSpec`] rejects an unknown field, so that the gateway reports a misspelled one.
//! [`RouteDefinition`] keeps it, so that a client does not remove a setting of a newer gateway.
//!
//! **Invariant:** a new setting is a field of a type in this module. Clients of 0.1.0 reject an
//! unknown field in `match`, `policy` and the other objects that they know, so an unset one is omitted.

mod auth;
mod local;
mod route;
mod site;
mod upstream;
mod wire;

pub use auth::*;
pub use local::{FilesSpec, RespondSpec};
pub use route::{RouteDefinition, RouteList, RouteSpec, RouteView};
pub use site::{CertificateStatus, SiteList, SiteSpec, SiteView};
pub use upstream::*;
