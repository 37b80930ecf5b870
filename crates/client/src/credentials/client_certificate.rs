//! A client certificate that follows its files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mutex::Mutex;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;

use super::pem::file_error;
use super::{
    Defect, LoadedCertificate, NodeCertificate, Reload, Requirements, Sessions, Usage,
    check_replacement, read_certified_key,
};
use crate::{BoxError, Error};

#[derive(Debug)]
pub(crate) struct ClientCertificate {
    file: PathBuf,
    key_file: PathBuf,
    current: Mutex<Arc<CertifiedKey>>,
    sessions: Arc<Sessions>,
}

impl ClientCertificate {
    pub(crate) fn open(
        file: &Path,
        key_file: &Path,
        sessions: Arc<Sessions>,
    ) -> Result<Self, Error> {
        let current = Mutex::new(read_certified_key(file, key_file)?);
        Ok(Self { file: file.to_owned(), key_file: key_file.to_owned(), current, sessions })
    }

    /// Presents `renewed`, which was read from `file`, unless it has a new defect. Returns true if it
    /// differs from the current certificate.
    pub(crate) fn replace(&self, file: &Path, renewed: Arc<CertifiedKey>) -> Result<bool, Error> {
        let mut current = self.current.lock();
        if current.cert == renewed.cert {
            return Ok(false);
        }
        check_replacement(&defects(&current), defects(&renewed))
            .map_err(|defect| file_error(file, &defect.to_string()))?;
        *current = renewed;
        self.sessions.clear();
        Ok(true)
    }
}

fn defects(certified: &CertifiedKey) -> Vec<Defect> {
    Requirements::new(&[Usage::Client]).defects(&certified.cert)
}

impl Reload for ClientCertificate {
    fn reload(&self, node: &[NodeCertificate]) -> Result<bool, BoxError> {
        let renewed = read_certified_key(&self.file, &self.key_file)?;
        // The listener has reported why it rejects the file.
        if node
            .iter()
            .find(|own| own.file == self.file)
            .is_some_and(|own| own.chain != renewed.cert)
        {
            return Ok(false);
        }
        Ok(self.replace(&self.file, renewed)?)
    }

    fn certificates(&self, setting: &'static str, _: &[NodeCertificate]) -> Vec<LoadedCertificate> {
        LoadedCertificate::of_chain(setting, &self.current.lock().cert)
    }

    fn defects(&self) -> Vec<Defect> {
        defects(&self.current.lock())
    }
}

impl ResolvesClientCert for ClientCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.lock()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
