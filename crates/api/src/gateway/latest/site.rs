//! Sites: the settings of a host, which apply before any route.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::gateway::RouteSource;

/// The settings of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct SiteSpec {
    /// `acme` obtains and renews the certificate automatically. Default: the listener's certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// PEM file with the certificate and its intermediates. Only in the routes file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_file: Option<String>,
    /// PEM file with the private key. Only in the routes file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<String>,
    /// Redirect plain HTTP to HTTPS with status 308. Default: false.
    #[serde(default)]
    pub require_https: bool,
    /// Headers to set on every response. At most 16.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub response_headers: BTreeMap<String, String>,
}

/// A site with the status of its certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SiteView {
    /// Host name or `*.DOMAIN`, in lower case.
    pub host: String,
    /// Origin of the definition.
    pub source: RouteSource,
    /// `acme` obtains and renews the certificate automatically. Default: the listener's certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// PEM file with the certificate and its intermediates. Only in the routes file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_file: Option<String>,
    /// PEM file with the private key. Only in the routes file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<String>,
    /// Redirect plain HTTP to HTTPS with status 308. Default: false.
    #[serde(default)]
    pub require_https: bool,
    /// Headers to set on every response. At most 16.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub response_headers: BTreeMap<String, String>,
    /// Status on the responding gateway. Absent if the site has no certificate setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_status: Option<CertificateStatus>,
}

impl SiteView {
    /// Creates a view without a status.
    #[must_use]
    pub fn new(host: &str, source: RouteSource, spec: SiteSpec) -> Self {
        let SiteSpec { certificate, certificate_file, key_file, require_https, response_headers } =
            spec;
        Self {
            host: host.to_owned(),
            source,
            certificate,
            certificate_file,
            key_file,
            require_https,
            response_headers,
            certificate_status: None,
        }
    }
}

/// The status of a site's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CertificateStatus {
    /// `valid`, `failing` (valid, but its renewal fails) or `missing` (none, or expired).
    pub state: String,
    /// End date of the certificate in use, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Time of the next ACME renewal or retry, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_attempt_at: Option<String>,
    /// Cause of the last failure, until an attempt succeeds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
}

/// Response of `GET /v1/sites`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SiteList {
    /// The sites, sorted by host.
    pub sites: Vec<SiteView>,
    /// The errors of invalid stored definitions, by host.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub refused: BTreeMap<String, String>,
}
