//! Validation of sites, and the matching of their hosts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use api::gateway::MAX_FIELDS;
use api::gateway::latest::SiteSpec;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH};
use http::{HeaderMap, HeaderName, HeaderValue};
use rustls::pki_types::DnsName;
use serde::Deserialize;

use super::registry::{Document, Features, Key};
use crate::acme;
use crate::message::headers::is_hop_by_hop;
use crate::message::target::strip_trailing_dot;

/// Limit of the names and values of a site's headers together.
const MAX_HEADER_BYTES: usize = 16 * 1024;

/// Sites by host.
pub(crate) type SiteSpecs = BTreeMap<String, SiteSpec>;

/// A host name, an IP address or `*.DOMAIN`, in lower case and without a trailing dot.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct SiteHost(String);

impl TryFrom<String> for SiteHost {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let host = strip_trailing_dot(text.trim()).to_ascii_lowercase();
        let name = host.strip_prefix("*.").unwrap_or(&host);
        let is_name = DnsName::try_from(name).is_ok() && !name.ends_with('.');
        // `DnsName` rejects a label of only digits, which RFC 1123 allows.
        let is_numeric_label =
            (1..=63).contains(&host.len()) && host.bytes().all(|byte| byte.is_ascii_digit());
        if is_name || is_numeric_label || is_address(&host) {
            return Ok(Self(host));
        }
        Err("invalid host; use shop.example or *.example, in ASCII and without a scheme or port")
    }
}

impl Key for SiteHost {
    fn as_str(&self) -> &str {
        &self.0
    }
}

fn is_address(host: &str) -> bool {
    let bracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let address = bracketed.unwrap_or(host).parse::<IpAddr>();
    address.is_ok_and(|address| address.is_ipv6() == bracketed.is_some())
}

/// Returns the entry of `host`, or else that of the longest wildcard above it.
pub(crate) fn find<'a, T>(sites: &'a BTreeMap<String, T>, host: &str) -> Option<&'a T> {
    if let Some(site) = sites.get(host) {
        return Some(site);
    }
    // Wildcards sort first.
    if !sites.keys().next()?.starts_with('*') {
        return None;
    }
    // A longer suffix is no DNS name, and a client chooses the length of the host.
    let mut suffixes =
        host.match_indices('.').map(|(at, _)| &host[at..]).filter(|suffix| suffix.len() <= 254);
    suffixes.find_map(|suffix| sites.get(&format!("*{suffix}")))
}

pub(crate) fn requires_https(sites: &SiteSpecs, host: &str) -> bool {
    find(sites, host).is_some_and(|site| site.require_https)
}

/// Checks that `host` can have the site's kind of certificate.
pub(crate) fn check_host(host: &str, spec: &SiteSpec) -> Result<(), String> {
    if is_address(host) && (spec.certificate.is_some() || spec.certificate_file.is_some()) {
        return Err("certificate: an IP address needs tls.additional_certificates".to_owned());
    }
    if spec.certificate.is_some() {
        acme::check_host(host).map_err(|cause| format!("certificate: {cause}"))?;
    }
    Ok(())
}

pub(super) fn check(spec: &SiteSpec) -> Result<(), String> {
    if let Some(source) = &spec.certificate {
        if !source.trim().eq_ignore_ascii_case("acme") {
            return Err("certificate must be \"acme\"; for a file, set certificate_file".to_owned());
        }
        if spec.certificate_file.is_some() {
            return Err("certificate and certificate_file are both set; use only one".to_owned());
        }
    }
    if spec.certificate_file.is_some() != spec.key_file.is_some() {
        return Err("certificate_file and key_file must be set together".to_owned());
    }
    response_headers(spec).map(drop)
}

pub(crate) fn response_headers(spec: &SiteSpec) -> Result<HeaderMap, String> {
    let given = &spec.response_headers;
    let bytes: usize = given.iter().map(|(name, value)| name.len() + value.len()).sum();
    if given.len() > MAX_FIELDS || bytes > MAX_HEADER_BYTES {
        return Err(format!(
            "response_headers must have at most {MAX_FIELDS} headers and {MAX_HEADER_BYTES} bytes"
        ));
    }
    let mut headers = HeaderMap::new();
    for (text, value) in given {
        let invalid = |cause: &str| format!("response_headers: {text:?} {cause}");
        let name: HeaderName = text.trim().parse().map_err(|_| invalid("is not a header name"))?;
        let value: HeaderValue = HeaderValue::from_bytes(value.trim().as_bytes())
            .map_err(|_| invalid("has a control character in its value"))?;
        if is_hop_by_hop(&name) || name == CONTENT_LENGTH || name == CONTENT_ENCODING {
            return Err(invalid("is managed by the gateway; remove it"));
        }
        if headers.insert(name, value).is_some() {
            return Err(invalid("is set twice, in different case"));
        }
    }
    Ok(headers)
}

impl Document for SiteSpec {
    fn check_key(name: &str) -> Result<(), String> {
        let host = SiteHost::try_from(name.to_owned())?;
        if host.0 == name { Ok(()) } else { Err(format!("store the site as `{}`", host.0)) }
    }

    fn check(&self, _: Features) -> Result<(), String> {
        // A client of the API must not make the gateway read or use its other keys.
        if self.certificate_file.is_some() || self.key_file.is_some() {
            return Err("certificate_file and key_file are allowed only in routes_file".to_owned());
        }
        check(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::routes_file::load;

    #[test]
    fn invalid_site_error_names_cause() {
        for (text, part) in [
            ("[sites.'a:443']", "invalid host"),
            ("[sites.a]\n[sites.'A.']", "twice"),
            ("sites.'*.a'.certificate = 'acme'", "wildcard"),
            ("sites.a.certificate = 'a.pem'", "certificate_file"),
            ("sites.a.key_file = 'a.key'", "together"),
            ("sites.a.response_headers.Content-Length = '1'", "managed"),
            (
                "sites.a.require_https = true\n[routes.r]\nmatch.host = 'a'\nredirect.scheme = 'http'",
                "loop",
            ),
        ] {
            let error = load(text, Features::default()).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn site_closes_https_gap() {
        let routes = "routes.tls = { match.host = 'b.a', redirect.scheme = 'https' }\n\
                      routes.app = { match = { host = 'b.a', path_prefix = '/x' }, service = 's' }";
        for (site, expected) in [("", 1), ("sites.'*.a'.require_https = true", 0)] {
            let contents = load(&format!("{routes}\n{site}"), Features::default()).unwrap();
            assert_eq!(contents.warnings().len(), expected);
        }
    }
}
