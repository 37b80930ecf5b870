//! The account at the CA.
//!
//! Only its key is stored, before the first request. Registering a key is idempotent (RFC 8555,
//! section 7.3.1), so all gateways get one account without a lock. The same request re-creates an
//! account that the CA has lost.

use std::time::Duration;

use arc_swap::ArcSwap;
use client::etcd::Compare;
use instant_acme::{Account, Key};
use mutex::Mutex;
use rcgen::KeyPair;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use super::certificate::generate_key;
use super::error::AcmeError;
use super::files::short_hash;
use super::record::Record;
use super::secrets::Secrets;
use super::store::{PREFIX, Store};
use super::transport::Transport;

/// Limit on the wait for a registration that another host has started.
const SETUP_WAIT: Duration = Duration::from_secs(3);

pub(super) struct Registrar {
    directory: String,
    contact: Option<String>,
    record_key: String,
    registration: Mutex<Option<Registration>>,
    /// Makes the hosts of this gateway share one key creation and one registration.
    setup: tokio::sync::Mutex<()>,
}

#[derive(Clone)]
struct Registration {
    key_pem: String,
    account_url: String,
}

impl Registrar {
    pub(super) fn new(directory: String, contact: Option<String>) -> Self {
        let record_key = format!("{PREFIX}accounts/{}", short_hash(&directory));
        Self {
            directory,
            contact,
            record_key,
            registration: Mutex::default(),
            setup: tokio::sync::Mutex::new(()),
        }
    }

    /// Returns the account's private key in PEM, and creates it if the store has none.
    pub(super) async fn private_key(
        &self,
        store: &Store,
        secrets: &ArcSwap<Secrets>,
    ) -> Result<String, AcmeError> {
        let key = self.record_key.as_str();
        if let Some(stored) = store.cached(key) {
            return Record::open(key, &stored, &secrets.load_full());
        }
        let _guard = self.setup.lock().await;
        loop {
            if let Some(stored) = store.read(key).await? {
                return Record::open(key, &stored, &secrets.load_full());
            }
            let key_pem = generate_key()?;
            let record = Record::seal(key, &key_pem, &secrets.load_full())?;
            store.write(&record, Some(Compare::unchanged(key, 0))).await?;
        }
    }

    /// Returns the account of `key_pem`, and registers it if necessary.
    pub(super) async fn account(
        &self,
        key_pem: &str,
        transport: &Transport,
    ) -> Result<Account, AcmeError> {
        let der = PrivatePkcs8KeyDer::from(KeyPair::from_pem(key_pem)?.serialize_der());
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        // A stalled registration must not block the other hosts.
        let guard = tokio::time::timeout(SETUP_WAIT, self.setup.lock()).await;
        let registration = self.registration.lock().clone();
        if let Some(registration) = registration.filter(|cached| cached.key_pem == key_pem) {
            drop(guard);
            return Ok(builder
                .from_parts(registration.account_url, der, self.directory.clone())
                .await?);
        }
        let key = (Key::from_pkcs8_der(der.clone_key())?, PrivateKeyDer::Pkcs8(der));
        let (account, _) = builder.create_from_key(key, self.directory.clone()).await?;
        if let Some(contact) = &self.contact {
            account.update_contacts(&[contact.as_str()]).await?;
        }
        let account_url = account.id().to_owned();
        *self.registration.lock() = Some(Registration { key_pem: key_pem.to_owned(), account_url });
        Ok(account)
    }

    /// Makes the next attempt register the key again.
    pub(super) fn forget(&self) {
        *self.registration.lock() = None;
    }
}
