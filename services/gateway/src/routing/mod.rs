//! The route table and its sources.

pub(crate) mod lenient;
pub(crate) mod registry;
pub(crate) mod routes_file;
pub(crate) mod table;
pub(crate) mod validation;
