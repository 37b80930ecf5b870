//! Checks and reloads certificates, CAs and tokens. This module is internal to Quartet.
//!
//! A file that cannot be parsed is an error. A [`Defect`] is only a warning at startup, because the
//! other side of a connection may not check for it.
//!
//! **Invariant:** a reload adds no defect to a certificate that is within its validity period.

mod authorities;
mod client_certificate;
mod expiry;
mod inspection;
mod pem;
mod sessions;
#[cfg(test)]
mod tests;
mod token_file;
mod watcher;

pub(crate) use authorities::Authorities;
pub(crate) use client_certificate::ClientCertificate;
pub use expiry::{LoadedCertificate, ReportedCertificate};
pub use inspection::{
    CertificateInfo, Defect, Requirements, Usage, authority_defects, check_replacement,
    is_valid_for,
};
pub use pem::{read_certificates, read_certified_key};
pub(crate) use sessions::Sessions;
pub use token_file::TokenFile;
pub use watcher::{FileWatcher, NodeCertificate, Reload};
