//! Routing: the route [`table`], and the sources of its routes, which are the coordinator
//! ([`registry`]) and the [`routes_file`]. Routes from both pass [`validation`].

mod application_settings;
mod auth_settings;
pub(crate) mod file_access;
mod local_settings;
pub(crate) mod password_hashes;
mod path_regex;
pub(crate) mod patterns;
mod placeholders;
mod protection;
pub(crate) mod redirects;
pub(crate) mod registry;
pub(crate) mod routes_file;
pub(crate) mod site_certificate;
pub(crate) mod site_listeners;
pub(crate) mod site_settings;
pub(crate) mod sticky;
mod stored;
pub(crate) mod table;
mod validation;
