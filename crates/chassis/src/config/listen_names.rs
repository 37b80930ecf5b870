//! The choice between the host name of a listen address and the IP address that it resolves to.
//!
//! **Invariant:** a node advertises the name only if its certificates are valid for the name and not
//! for the IP address. Otherwise the IP address is the safer choice, because other machines may be
//! unable to resolve the name, as with the host name of a container.

use std::net::IpAddr;
use std::path::Path;

use client::credentials::{self, read_certificates};
use rustls::pki_types::ServerName;
use serde_json::Value;

use super::{BaseSettings, DEFAULT_ORIGIN, Setting, address};

/// The key of [`BaseSettings::listen_names`], which only the loader sets.
pub(super) const KEY: &str = "listen_names";

/// Returns the `NAME:PORT` addresses of all listeners, if there are any and the node uses TLS.
pub(super) fn setting(effective: &[Setting]) -> Option<Setting> {
    let has_tls = effective
        .iter()
        .any(|setting| setting.key.ends_with("tls.certificate_file") && !setting.text().is_empty());
    let mut names = Vec::new();
    for Setting { key, value, .. } in effective {
        collect(key, value, &mut names);
    }
    if !has_tls || names.is_empty() {
        return None;
    }
    Some(Setting { key: KEY.to_owned(), value: names.into(), origin: DEFAULT_ORIGIN.to_owned() })
}

fn collect(key: &str, value: &Value, names: &mut Vec<String>) {
    match value {
        Value::Object(table) => table.iter().for_each(|(key, value)| collect(key, value, names)),
        Value::Array(items) => items.iter().for_each(|item| collect(key, item, names)),
        Value::String(text) if key.ends_with("listen") => {
            let text = text.trim().trim_end_matches('/');
            let authority = text.split_once("://").map_or(text, |(_scheme, rest)| rest);
            if host_name(authority).is_some() {
                names.push(authority.to_owned());
            }
        }
        _ => (),
    }
}

/// Returns the host of `HOST:PORT` in its normal form, if it is a name.
fn host_name(authority: &str) -> Option<String> {
    let (host, _port) = authority.rsplit_once(':')?;
    let is_name = matches!(ServerName::try_from(host), Ok(ServerName::DnsName(_)));
    is_name.then(|| host.trim_end_matches('.').to_ascii_lowercase())
}

impl BaseSettings {
    /// Returns the host that clients get for a listener on `host` and `port`: the configured name in
    /// place of an IP address that they could not verify, and otherwise `host`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn verifiable_host(&self, host: &str, port: u16) -> String {
        let mut files = vec![self.tls.certificate_file.as_str()];
        for additional in &self.tls.additional_certificates {
            files.push(&additional.certificate_file);
        }
        self.required_name(&files, host, port).unwrap_or_else(|| host.to_owned())
    }

    /// Returns the name that peers need in place of `host` to verify the peer listener.
    pub(super) fn required_peer_name(&self, host: &str, port: u16) -> Option<String> {
        self.required_name(&[self.peer_tls.certificate_file.as_str()], host, port)
    }

    fn required_name(&self, certificate_files: &[&str], host: &str, port: u16) -> Option<String> {
        let ip: IpAddr = host.parse().ok()?;
        let is_valid = |host: &str| certificate_files.iter().any(|file| is_valid_for(file, host));
        if self.listen_names.is_empty() || is_valid(host) {
            return None;
        }
        let mut of_other_listener = None;
        for authority in &self.listen_names {
            let Some(name) = host_name(authority).filter(|name| is_valid(name)) else { continue };
            match address::resolve(authority) {
                Ok(address) if address.ip() == ip && address.port() == port => return Some(name),
                Ok(address) if address.ip() == ip => of_other_listener = Some(name),
                _ => (),
            }
        }
        of_other_listener
    }
}

/// Returns false for an unusable file, which the listener reports when it loads it.
fn is_valid_for(certificate_file: &str, host: &str) -> bool {
    read_certificates(Path::new(certificate_file))
        .is_ok_and(|chain| credentials::is_valid_for(&chain[0], host))
}
