//! Explains a failed TLS handshake by the setting that fixes it.

use rustls::{AlertDescription as Alert, CertificateError, Error};

/// The settings that replace the certificate of a server, if it is one of Quartet's.
const SERVER: &str = "on a Quartet node, `tls.certificate_file` or `peer_tls.certificate_file`";

/// The names under which a program's user configures a [`TlsConfig`](crate::TlsConfig).
#[derive(Clone, Copy, Debug)]
pub(crate) struct SettingNames {
    pub(crate) ca: &'static str,
    /// `None` if the program cannot present a client certificate.
    pub(crate) certificate: Option<&'static str>,
}

impl SettingNames {
    /// The names for a program that has given none.
    pub(crate) const LIBRARY: Self =
        Self { ca: "TlsConfig::with_file", certificate: Some("TlsConfig::with_certificate") };

    /// Returns the remedy, or `None` if the error does not concern a certificate.
    pub(crate) fn remedy(self, error: &Error) -> Option<String> {
        use CertificateError as Server;
        Some(match error {
            Error::InvalidCertificate(Server::UnknownIssuer | Server::BadSignature) => {
                format!("the issuing CA is not trusted; pass its certificate with `{}`", self.ca)
            }
            Error::InvalidCertificate(
                Server::NotValidForName | Server::NotValidForNameContext { .. },
            ) => format!(
                "use a host that the server's certificate lists, or reissue it for this host \
                 ({SERVER})"
            ),
            Error::InvalidCertificate(
                Server::Expired
                | Server::ExpiredContext { .. }
                | Server::NotValidYet
                | Server::NotValidYetContext { .. },
            ) => format!("check the clocks, or renew the server's certificate ({SERVER})"),
            Error::InvalidCertificate(_) => format!(
                "the server needs a server certificate ({SERVER}) from a CA that `{}` trusts",
                self.ca
            ),
            Error::AlertReceived(
                Alert::CertificateRequired
                | Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::DecryptError
                | Alert::UnknownCA
                | Alert::UnsupportedCertificate,
            ) => match self.certificate {
                Some(setting) => format!(
                    "the server requires a valid client certificate from a CA that it trusts; pass \
                     one with `{setting}`"
                ),
                None => "the server requires a client certificate, which this client cannot \
                         present (on a Quartet node, `tls.client_ca_file`)"
                    .to_owned(),
            },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_certificate_error_names_its_setting() {
        let names = SettingNames { ca: "--ca-file", certificate: Some("--cert-file") };
        for (error, setting) in [
            (CertificateError::UnknownIssuer.into(), "`--ca-file`"),
            (CertificateError::NotValidForName.into(), "`tls.certificate_file`"),
            (CertificateError::Expired.into(), "`tls.certificate_file`"),
            (CertificateError::InvalidPurpose.into(), "`tls.certificate_file`"),
            (Error::AlertReceived(Alert::CertificateRequired), "`--cert-file`"),
            (Error::AlertReceived(Alert::UnknownCA), "`--cert-file`"),
        ] {
            assert!(names.remedy(&error).unwrap().contains(setting), "{error}");
        }
        assert_eq!(names.remedy(&Error::AlertReceived(Alert::ProtocolVersion)), None);
    }
}
