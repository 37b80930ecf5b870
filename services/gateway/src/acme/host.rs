//! The task of one host. It serves the stored certificate, and starts an attempt when one is due.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::credentials::ReportedCertificate;
use mutex::Mutex;
use runtime::Spawn as _;
use tokio_util::sync::CancellationToken;

use super::certificate::Certificate;
use super::error::AcmeError;
use super::issuer::{Issuer, host_prefix};
use super::order;
use super::record::Record;
use super::state::HostState;
use super::status::HostStatus;

/// Interval between reads of the cached record. Polling also follows steps of the wall clock.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay after a failure that is not stored in the host's record.
const LOCAL_RETRY_MS: u64 = 5000;
/// An attempt returns its permit after this time, so that slow hosts cannot hold all permits.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct HostHandle {
    pub stop: CancellationToken,
    status: Arc<Mutex<HostStatus>>,
}

impl HostHandle {
    pub(super) fn status(&self) -> HostStatus {
        self.status.lock().clone()
    }
}

pub(super) struct HostTask {
    issuer: Arc<Issuer>,
    host: String,
    handle: HostHandle,
    /// The record from which `state` was decrypted.
    record: Option<Bytes>,
    state: HostState,
    served_pem: Bytes,
    /// Keeps the served certificate in the expiry gauge.
    reported: Option<ReportedCertificate>,
    is_copy_stale: bool,
    local_error: Option<String>,
    local_retry_ms: u64,
}

impl HostTask {
    pub(super) fn start(issuer: &Arc<Issuer>, host: &str) -> HostHandle {
        let handle = HostHandle { stop: issuer.tasks.stop.child_token(), status: Arc::default() };
        let mut task = Self {
            issuer: Arc::clone(issuer),
            host: host.to_owned(),
            handle: handle.clone(),
            record: None,
            state: HostState::default(),
            served_pem: Bytes::new(),
            reported: None,
            is_copy_stale: false,
            local_error: None,
            local_retry_ms: 0,
        };
        if let Some(pem) = issuer.copies.read(host) {
            if let Err(reason) = task.serve(&pem) {
                tracing::warn!(host, %reason, "ignoring the certificate in the data directory");
            }
            task.is_copy_stale = false;
        }
        task.refresh();
        issuer.tasks.tracker.spawn_until("acme_host", handle.stop.clone(), task.run());
        handle
    }

    async fn run(mut self) {
        loop {
            if std::mem::take(&mut self.is_copy_stale) {
                self.issuer.copies.write(&self.host, self.served_pem.clone()).await;
            }
            if self.is_due() {
                match self.attempt().await {
                    Ok(()) => self.local_error = None,
                    Err(error) => self.fail(&error),
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            self.refresh();
        }
    }

    fn next_attempt_ms(&self) -> u64 {
        self.state.next_attempt_ms.max(self.local_retry_ms)
    }

    fn is_due(&self) -> bool {
        self.next_attempt_ms() <= self.issuer.clock.unix_ms()
    }

    async fn attempt(&self) -> Result<(), AcmeError> {
        let issuer = &*self.issuer;
        if !issuer.store.is_available() {
            let message = "cannot read quartet/acme/ from the coordinator; check that it is \
                           available and accepts the gateway's token";
            return Err(AcmeError::Local(message.to_owned()));
        }
        if issuer.store.cached(&issuer.lock_key(&self.host)).is_some() {
            return Ok(());
        }
        // Another gateway may finish the order while this one waits, so the wait is short.
        let Ok(permit) = tokio::time::timeout(PERMIT_TIMEOUT, issuer.starting.acquire()).await
        else {
            return Ok(());
        };
        let mut attempt = Box::pin(order::attempt(issuer, &self.host));
        if let Ok(result) = tokio::time::timeout(PERMIT_TIMEOUT, &mut attempt).await {
            return result;
        }
        drop(permit);
        attempt.await
    }

    fn fail(&mut self, error: &AcmeError) {
        let error = error.message();
        if self.local_error.as_ref() != Some(&error) {
            tracing::warn!(host = %self.host, %error, "cannot update the certificate");
        }
        self.local_error = Some(error);
        self.local_retry_ms = self.issuer.clock.unix_ms() + LOCAL_RETRY_MS;
    }

    fn refresh(&mut self) {
        if let Err(error) = self.load_record() {
            self.fail(&error);
        }
        if self.reported.is_none() {
            self.serve_from_other_directory();
        }
        let mut status = self.handle.status.lock();
        status.last_error = self.local_error.as_ref().or(self.state.last_error.as_ref()).cloned();
        status.next_attempt_ms = Some(self.next_attempt_ms()).filter(|time| *time > 0);
    }

    fn load_record(&mut self) -> Result<(), AcmeError> {
        let key = self.issuer.host_key(&self.host);
        let record = self.issuer.store.cached(&key);
        if record == self.record {
            return Ok(());
        }
        let state: HostState = match &record {
            Some(stored) => Record::open(&key, stored, &self.issuer.secrets.load_full())?,
            None => HostState::default(),
        };
        let now_ms = self.issuer.clock.unix_ms();
        if let Some(stored) =
            state.certificate.as_ref().filter(|stored| stored.not_after_ms > now_ms)
        {
            self.serve(stored.pem.as_bytes()).map_err(|reason| {
                AcmeError::Local(format!("rejected the certificate in {key}: {reason}"))
            })?;
        }
        self.record = record;
        self.state = state;
        self.local_error = None;
        Ok(())
    }

    /// Keeps the site up after a change of `acme.directory`, until the new CA issues a certificate.
    fn serve_from_other_directory(&mut self) {
        let secrets = self.issuer.secrets.load_full();
        let own_key = self.issuer.host_key(&self.host);
        let entries = self.issuer.store.list(&host_prefix(&self.host));
        let newest = entries
            .iter()
            .filter(|entry| entry.key != own_key)
            .filter_map(|entry| Record::open::<HostState>(&entry.key, &entry.value, &secrets).ok())
            .filter_map(|state| state.certificate)
            .max_by_key(|stored| stored.received_ms);
        let Some(stored) = newest else { return };
        if let Err(reason) = self.serve(stored.pem.as_bytes()) {
            tracing::trace!(host = %self.host, %reason, "ignoring the certificate of another CA");
        }
    }

    fn serve(&mut self, pem: &[u8]) -> Result<(), String> {
        if self.served_pem == pem {
            return Ok(());
        }
        let certificate = Certificate::check(&self.host, pem, self.issuer.clock.unix_ms())?;
        self.handle.status.lock().not_after_ms = Some(certificate.not_after_ms);
        self.reported = Some(self.issuer.file_watcher.report("acme", &certificate.key.cert));
        self.issuer.certificates.send_modify(|certificates| {
            // The check runs under the channel's lock, so a removed host cannot reappear.
            if !self.handle.stop.is_cancelled() {
                certificates.insert(self.host.clone(), certificate.key);
            }
        });
        self.served_pem = Bytes::copy_from_slice(pem);
        self.is_copy_stale = true;
        Ok(())
    }
}
