//! A certificate authority for tests, and HTTPS clients with its certificates.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::TlsConfig;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

/// Writes `ca.crt`, and `NAME.crt` and `NAME.key` for each certificate, to one directory. An
/// intermediate CA signs the certificates, so each file holds a chain.
pub(crate) struct Pki {
    dir: PathBuf,
    intermediate: Issuer<'static, KeyPair>,
    intermediate_pem: String,
}

fn params(common_name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn ca(common_name: &str) -> (CertificateParams, KeyPair) {
    let mut params = params(common_name, &[]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params, KeyPair::generate().unwrap())
}

impl Pki {
    pub(crate) fn new(dir: &Path) -> Self {
        let (root, root_key) = ca("root CA");
        let (intermediate, key) = ca("intermediate CA");
        std::fs::write(dir.join("ca.crt"), root.self_signed(&root_key).unwrap().pem()).unwrap();
        let signed = intermediate.signed_by(&key, &Issuer::new(root, root_key)).unwrap();
        let intermediate = Issuer::new(intermediate, key);
        Self { dir: dir.to_owned(), intermediate, intermediate_pem: signed.pem() }
    }

    pub(crate) fn path(&self, file: &str) -> String {
        self.dir.join(file).to_str().unwrap().to_owned()
    }

    /// Issues a certificate with the common name `name`, and returns its certificate and key files.
    pub(crate) fn issue(&self, name: &str, hosts: &[&str]) -> [String; 2] {
        let key = KeyPair::generate().unwrap();
        let signed = params(name, hosts).signed_by(&key, &self.intermediate).unwrap();
        let files = ["crt", "key"].map(|extension| self.path(&format!("{name}.{extension}")));
        std::fs::write(&files[0], signed.pem() + &self.intermediate_pem).unwrap();
        std::fs::write(&files[1], key.serialize_pem()).unwrap();
        files
    }

    /// Returns a client that trusts the CA and presents a new certificate for `name`, if any.
    pub(crate) fn client(&self, name: Option<&str>) -> reqwest::Client {
        let ca = reqwest::Certificate::from_pem(&std::fs::read(self.path("ca.crt")).unwrap());
        let mut client = reqwest::Client::builder().add_root_certificate(ca.unwrap());
        if let Some(name) = name {
            let pem = self.issue(name, &[]).map(|file| std::fs::read(file).unwrap()).concat();
            client = client.identity(reqwest::Identity::from_pem(&pem).unwrap());
        }
        client.timeout(Duration::from_secs(30)).build().unwrap()
    }

    /// Like [`client`](Self::client), for Quartet's own clients.
    pub(crate) fn tls(&self, name: &str) -> Arc<TlsConfig> {
        let [certificate, key] = self.issue(name, &[]);
        let trust = TlsConfig::with_file(self.path("ca.crt").as_ref()).unwrap();
        Arc::new(trust.with_certificate(certificate.as_ref(), key.as_ref()).unwrap())
    }
}
