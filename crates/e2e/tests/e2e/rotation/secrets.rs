//! A CA, and a secrets directory that all nodes of a test share.

use std::fs;
use std::path::Path;

use chassis::testing::token_entry;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

pub(super) const USER_TOKEN: &str = "qt_user";

pub(super) struct Ca {
    pub(super) pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
    pub(super) fn new(name: &str) -> Self {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = parameters.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(parameters, key) }
    }
}

/// Returns the parameters of a valid node certificate, which has `name` in the metrics.
pub(super) fn leaf(name: &str) -> CertificateParams {
    CertificateParams::new([name.to_owned(), "127.0.0.1".to_owned()]).unwrap()
}

pub(super) struct Secrets(TempDir);

impl Secrets {
    /// Writes the certificate `first` and the token `qt_old`.
    pub(super) fn new(ca: &Ca) -> Self {
        let secrets = Self(tempfile::tempdir().unwrap());
        secrets.write("ca.pem", &ca.pem);
        secrets.issue(ca, &leaf("first"));
        secrets.accept(&["qt_old"]);
        secrets.present("qt_old");
        secrets
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn write(&self, name: &str, contents: &str) {
        let temporary = self.path().join("temporary");
        fs::write(&temporary, contents).unwrap();
        fs::rename(temporary, self.path().join(name)).unwrap();
    }

    pub(super) fn issue(&self, ca: &Ca, parameters: &CertificateParams) {
        let key = KeyPair::generate().unwrap();
        self.write("node.pem", &parameters.signed_by(&key, &ca.issuer).unwrap().pem());
        self.write("node.key", &key.serialize_pem());
    }

    /// Makes the services accept `tokens` and [`USER_TOKEN`].
    pub(super) fn accept(&self, tokens: &[&str]) {
        let all = tokens.iter().copied().chain([USER_TOKEN]);
        let entries: Vec<_> = all.map(|token| token_entry(token, "roles = ['admin']")).collect();
        self.write("tokens.toml", &entries.join("\n"));
    }

    /// Makes the services and the archiver send `token`.
    pub(super) fn present(&self, token: &str) {
        for name in ["services.token", "gateway.token", "archive.token"] {
            self.write(name, token);
        }
    }
}
