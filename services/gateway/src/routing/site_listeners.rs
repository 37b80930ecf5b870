//! The listeners that sites need, and the port to which a site redirects.

use chassis::virtual_hosts::ClientListener;

use super::site_settings::SiteSpecs;

pub(crate) const NO_TLS: &str = "no listener serves TLS; add \"https://:443\" to extra_listen";
const NO_PLAIN: &str = "ACME needs plain HTTP on port 80; add \"http://:80\" to extra_listen";

#[derive(Debug)]
pub(crate) struct SiteListeners {
    pub all: Vec<ClientListener>,
    /// The setting `https_port`.
    pub https_port: u16,
    pub has_trusted_proxies: bool,
}

impl SiteListeners {
    pub(crate) fn has_tls(&self) -> bool {
        self.all.iter().any(|listener| listener.is_tls)
    }

    /// Returns the HTTPS port for a client that has requested `http_port`.
    pub(crate) fn redirect_port(&self, http_port: u16) -> u16 {
        if self.https_port != 0 {
            return self.https_port;
        }
        let tls_ports =
            || self.all.iter().filter(|listener| listener.is_tls).map(|listener| listener.port);
        // Behind a port mapping or a load balancer, the local ports mean nothing to the client.
        let is_direct = self.all.iter().any(|listener| listener.port == http_port)
            && !self.all.iter().any(|listener| listener.is_public_https);
        if !is_direct || tls_ports().any(|port| port == 443) {
            return 443;
        }
        tls_ports().next_back().unwrap_or(443)
    }

    /// Rejects a certificate that no listener can present.
    pub(crate) fn check(&self, sites: &SiteSpecs) -> Result<(), String> {
        for (host, site) in sites {
            if !self.has_tls() && (site.certificate.is_some() || site.certificate_file.is_some()) {
                return Err(format!("routes_file: sites.{host:?}: {NO_TLS}"));
            }
        }
        Ok(())
    }

    /// Describes the sites that work only with the help of another server.
    pub(crate) fn warnings(&self, sites: &SiteSpecs) -> Vec<String> {
        let is_https = |listener: &ClientListener| listener.is_tls || listener.is_public_https;
        let mut warnings = Vec::new();
        for (host, site) in sites {
            if site.certificate.is_some() && self.all.iter().all(is_https) {
                warnings.push(format!("sites.{host:?}: {NO_PLAIN}"));
            }
            if site.require_https && !self.has_trusted_proxies && !self.all.iter().any(is_https) {
                warnings.push(format!("sites.{host:?}: require_https: {NO_TLS}, or set public_scheme or trusted_proxies"));
            }
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_listener_is_reported() {
        let sites: SiteSpecs =
            toml::from_str("a = { certificate = 'acme', require_https = true }").unwrap();
        for (is_tls, warning) in [(true, NO_PLAIN), (false, NO_TLS)] {
            let mut listener = ClientListener::default();
            listener.port = 1;
            listener.is_tls = is_tls;
            let all = vec![listener];
            let listeners = SiteListeners { all, https_port: 0, has_trusted_proxies: false };
            assert_eq!(listeners.check(&sites).is_ok(), is_tls);
            assert!(listeners.warnings(&sites)[0].contains(warning));
        }
    }
}
