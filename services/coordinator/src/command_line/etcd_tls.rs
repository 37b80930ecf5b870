//! Translates etcd's TLS flags into the `[tls]` and `[peer_tls]` settings.
//!
//! **Invariant:** a flag that restricts access takes effect, fails startup, or causes a warning.

use chassis::config::TlsPolicy;

use super::etcd::{FlagError, Settings};
use super::etcd_values::{self as values, ValueError};

/// The flags and the settings table of one listener.
pub(super) struct TlsFlags {
    table: &'static str,
    pub(super) certificate: &'static str,
    pub(super) key: &'static str,
    pub(super) ca: &'static str,
    ca_key: &'static str,
    client_auth: &'static str,
    crl: &'static str,
}

pub(super) const CLIENT: TlsFlags = TlsFlags {
    table: "tls",
    certificate: "cert-file",
    key: "key-file",
    ca: "trusted-ca-file",
    ca_key: "client_ca_file",
    client_auth: "client-cert-auth",
    crl: "client-crl-file",
};

pub(super) const PEER: TlsFlags = TlsFlags {
    table: "peer_tls",
    certificate: "peer-cert-file",
    key: "peer-key-file",
    ca: "peer-trusted-ca-file",
    ca_key: "ca_file",
    client_auth: "peer-client-cert-auth",
    crl: "peer-crl-file",
};

const SEPARATE_PEER_CERTIFICATE: &str = "use one certificate for both directions: pass one that \
    allows server and client authentication as --peer-cert-file";

/// The flags that cannot work here, each with its reason or remedy.
const REJECTED: &[(&str, &str)] = &[
    ("ca-file", "use --trusted-ca-file"),
    ("peer-ca-file", "use --peer-trusted-ca-file"),
    ("peer-client-cert-file", SEPARATE_PEER_CERTIFICATE),
    ("peer-client-key-file", SEPARATE_PEER_CERTIFICATE),
];

/// Go's names for suites that are no longer considered secure contain one of these.
const OBSOLETE_SUITES: [&str; 4] = ["TLS_RSA_", "_CBC_", "_RC4_", "_3DES_"];
const TLS13_SUITES: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

impl Settings<'_> {
    pub(super) fn tls(&mut self) -> Result<(), FlagError> {
        if let Some((flag, remedy)) = REJECTED.iter().find(|(flag, _)| self.has(flag)) {
            return Err(FlagError::Unsupported { flag, remedy });
        }
        // As in etcd, given files take precedence over generated ones.
        for (flag, given) in [("auto-tls", &CLIENT), ("peer-auto-tls", &PEER)] {
            if self.is_on(flag)? && !self.has(given.certificate) {
                let remedy = "a generated TLS certificate cannot be verified; issue one from a CA \
                              and pass its files";
                return Err(FlagError::Unsupported { flag, remedy });
            }
        }
        self.files(&CLIENT)?;
        self.files(&PEER)?;
        // Peers always authenticate each other.
        self.require(PEER.certificate, PEER.ca)?;
        // etcd requires certificates whenever it has a CA, but only this flag makes them users.
        if self.has(CLIENT.ca) {
            let is_on = self.is_on(CLIENT.client_auth)?;
            self.set("auth.certificate_users", &is_on.to_string());
        }
        for (flag, key) in [
            ("client-cert-allowed-hostname", "tls.allowed_sans"),
            ("peer-cert-allowed-hostname", "peer_tls.allowed_sans"),
            ("peer-cert-allowed-cn", "peer_tls.allowed_common_names"),
        ] {
            if let Some(names) = self.read(flag, |list| Ok(values::list(list)))? {
                self.set_list(key, &names);
            }
        }
        self.protocol()
    }

    fn files(&mut self, flags: &TlsFlags) -> Result<(), FlagError> {
        let TlsFlags { table, certificate, key, ca, ca_key, client_auth, crl } = *flags;
        for (flag, required) in
            [(certificate, key), (key, certificate), (ca, certificate), (crl, ca)]
        {
            self.require(flag, required)?;
        }
        // etcd would accept the certificates of every public CA.
        if self.is_on(client_auth)? {
            self.require(client_auth, ca)?;
        }
        let keys =
            [(certificate, "certificate_file"), (key, "key_file"), (ca, ca_key), (crl, "crl_file")];
        for (flag, key) in keys {
            if let Some(path) = self.flags.get(flag) {
                self.set(&format!("{table}.{key}"), path);
            }
        }
        Ok(())
    }

    fn require(&self, flag: &'static str, required: &'static str) -> Result<(), FlagError> {
        if self.has(flag) && !self.has(required) {
            Err(FlagError::Requires { flag, required })
        } else {
            Ok(())
        }
    }

    /// Translates the versions and cipher suites, which apply to both listeners.
    fn protocol(&mut self) -> Result<(), FlagError> {
        let mut min_version = self.read("tls-min-version", version)?;
        let max_version = self.read("tls-max-version", version)?;
        let suites = self.read("cipher-suites", cipher_suites)?;
        if suites.as_ref().is_some_and(Vec::is_empty) {
            min_version = Some("1.3");
            self.warnings.push(
                "--cipher-suites lists no supported TLS 1.2 suite; only TLS 1.3 is accepted".into(),
            );
        }
        // A setting for a listener without TLS causes a warning, so omit it if the other has TLS.
        let has_tls = [CLIENT, PEER].map(|flags| self.has(flags.certificate));
        let is_used = |flags: &TlsFlags| self.has(flags.certificate) || !has_tls.contains(&true);
        let tables: Vec<_> = [CLIENT, PEER].into_iter().filter(is_used).collect();
        for TlsFlags { table, .. } in tables {
            for (key, version) in [("min_version", min_version), ("max_version", max_version)] {
                if let Some(version) = version {
                    self.set(&format!("{table}.{key}"), version);
                }
            }
            if let Some(suites) = &suites {
                self.set_list(&format!("{table}.cipher_suites"), suites);
            }
        }
        Ok(())
    }
}

fn version(text: &str) -> Result<&'static str, ValueError> {
    match text {
        "TLS1.2" => Ok("1.2"),
        "TLS1.3" => Ok("1.3"),
        _ => Err(ValueError::TlsVersion),
    }
}

/// Returns the listed TLS 1.2 suites that are supported. Omitting the others only restricts more.
fn cipher_suites(text: &str) -> Result<Vec<&'static str>, ValueError> {
    let supported = TlsPolicy::supported_cipher_suites();
    let mut suites = Vec::new();
    for name in values::list(text) {
        // Go also accepts the ChaCha20 suites without their hash.
        let is_named = |suite: &&&str| {
            **suite == name || name.ends_with("POLY1305") && **suite == format!("{name}_SHA256")
        };
        let is_obsolete =
            name.starts_with("TLS_") && OBSOLETE_SUITES.iter().any(|part| name.contains(part));
        match supported.iter().find(is_named) {
            Some(suite) => suites.push(*suite),
            None if is_obsolete || TLS13_SUITES.contains(&name.as_str()) => {}
            None => return Err(ValueError::CipherSuite(name)),
        }
    }
    Ok(suites)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_suites_keep_supported_names_and_reject_unknown_ones() {
        let list = "TLS_RSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,\
                    TLS_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384";
        let expected = [
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
            "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        ];
        assert_eq!(cipher_suites(list).unwrap(), expected);
        assert_eq!(cipher_suites("AES256"), Err(ValueError::CipherSuite("AES256".into())));
    }
}
