//! The `[acme]` settings, and the hosts that can have a certificate.

use std::net::IpAddr;

use http::Uri;
use instant_acme::LetsEncrypt;
use rustls::pki_types::DnsName;
use serde::{Deserialize, Serialize};

use super::secrets::Secrets;
use super::transport;

/// Settings for sites with `certificate = "acme"`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AcmeSettings {
    /// URL of the CA's ACME directory. The gateway accepts the CA's terms of service.
    pub directory: String,
    /// Contact address of the account. Empty: none.
    pub email: String,
    /// PEM file with additional CA certificates for connections to the directory.
    pub ca_file: String,
    /// File with the secrets that encrypt private keys in the coordinator, one per line. Empty: each
    /// gateway orders its own certificates and keeps them in its data directory. The secrets also
    /// encrypt the credentials of asynchronous calls.
    pub sealing_key_file: String,
}

impl Default for AcmeSettings {
    fn default() -> Self {
        Self {
            directory: LetsEncrypt::Production.url().to_owned(),
            email: String::new(),
            ca_file: String::new(),
            sealing_key_file: String::new(),
        }
    }
}

impl AcmeSettings {
    /// Returns every error in the settings and their files.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut errors = vec![
            self.directory_url().err(),
            self.contact().err(),
            transport::read_trust(&self.ca_file).err(),
        ];
        if !self.sealing_key_file.is_empty() {
            errors.push(Secrets::read(&self.sealing_key_file).err());
        }
        errors.into_iter().flatten().collect()
    }

    /// Returns the normalized URL, so that another spelling does not count as another CA.
    pub(super) fn directory_url(&self) -> Result<String, String> {
        let invalid = || "acme.directory must be an https URL without credentials".to_owned();
        let text = self.directory.trim().trim_end_matches('/');
        let url = url::Url::parse(text).map_err(|_| invalid())?;
        let uri: Uri = url.as_str().parse().map_err(|_| invalid())?;
        transport::address(&uri).ok_or_else(invalid)?;
        Ok(uri.to_string())
    }

    /// Returns the email address as a `mailto` URL.
    pub(super) fn contact(&self) -> Result<Option<String>, String> {
        let email = self.email.trim().trim_start_matches("mailto:");
        if email.is_empty() {
            return Ok(None);
        }
        let (user, domain) = email.split_once('@').unwrap_or_default();
        let is_plain = user.bytes().all(|byte| byte.is_ascii_graphic() && !b",<>?".contains(&byte));
        if user.is_empty() || !is_plain || DnsName::try_from(domain).is_err() {
            return Err("acme.email must be one address, such as ops@example.com".to_owned());
        }
        Ok(Some(format!("mailto:{email}")))
    }
}

/// Checks that HTTP-01 can validate `host`, which is in lower case and has no trailing dot.
pub(crate) fn check_host(host: &str) -> Result<(), &'static str> {
    if host.contains('*') {
        return Err(
            "HTTP-01 cannot validate a wildcard; list each host, or use a certificate file",
        );
    }
    if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return Err("ACME needs a DNS name; use a certificate file for an IP address");
    }
    if host.contains('_') || DnsName::try_from(host).is_err() {
        return Err("ACME needs a DNS name of ASCII letters, digits, hyphens and dots");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_invalid_setting_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing").display().to_string();
        let settings = AcmeSettings {
            directory: "http://ca.test/dir".to_owned(),
            email: "a@b.test, c@d.test".to_owned(),
            ca_file: missing.clone(),
            sealing_key_file: missing,
        };
        assert_eq!(settings.problems().len(), 4);
        assert!(AcmeSettings::default().problems().is_empty());
    }

    #[test]
    fn directory_url_is_normalized() {
        let directory = " HTTPS://CA.test:443/dir/\n".to_owned();
        let settings = AcmeSettings { directory, ..AcmeSettings::default() };
        assert_eq!(settings.directory_url().unwrap(), "https://ca.test/dir");
    }

    #[test]
    fn host_must_be_dns_name() {
        assert_eq!(check_host("shop.example.com"), Ok(()));
        for host in ["*.example.com", "127.0.0.1", "[::1]", "a_b.test", "../a", ""] {
            assert!(check_host(host).is_err(), "{host}");
        }
    }
}
