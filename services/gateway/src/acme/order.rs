//! One attempt to obtain a certificate. Each step follows from the order's status at the CA, so any
//! gateway can resume an order at any point.

use std::sync::Arc;
use std::time::Duration;

use client::etcd::Compare;
use http::StatusCode;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order,
    OrderStatus,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};

use super::certificate::{Certificate, generate_key};
use super::error::AcmeError;
use super::issuer::Issuer;
use super::lock::Lock;
use super::record::Record;
use super::state::{HostState, PendingOrder, StoredCertificate};
use super::store::Store;
use super::transport::Transport;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(180);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(4);
/// Limit on the restarts of an attempt after `instant-acme` has used up its own nonce retries.
const MAX_NONCE_RESTARTS: u32 = 20;

/// Makes an attempt and stores its outcome, unless another gateway is making or has just made one.
pub(super) async fn attempt(issuer: &Issuer, host: &str) -> Result<(), AcmeError> {
    // A gateway with the wrong sealing key fails here, before it takes the lock.
    let account_key = issuer.registrar.private_key(&issuer.store, &issuer.secrets).await?;
    let Store::Shared { etcd, .. } = &issuer.store else {
        return Box::pin(attempt_if_due(issuer, host, account_key, None)).await;
    };
    let Some(lock) = Lock::acquire(etcd, &issuer.lock_key(host), &issuer.node).await? else {
        return Ok(());
    };
    let work = Box::pin(attempt_if_due(issuer, host, account_key, Some(lock.fence.clone())));
    let result = tokio::select! {
        result = work => result,
        () = lock.keep_alive() => Err(Lock::lost()),
    };
    lock.release().await;
    result
}

async fn attempt_if_due(
    issuer: &Issuer,
    host: &str,
    account_key: String,
    fence: Option<Compare>,
) -> Result<(), AcmeError> {
    let key = issuer.host_key(host);
    let state: HostState = match issuer.store.read(&key).await? {
        Some(stored) => Record::open(&key, &stored, &issuer.secrets.load_full())?,
        None => HostState::default(),
    };
    if state.next_attempt_ms > issuer.clock.unix_ms() {
        return Ok(());
    }
    let transport =
        Transport::new(Arc::clone(&issuer.trust), issuer.tasks.clone(), issuer.clock.clone());
    Attempt { issuer, host, account_key, fence, transport, state }.run().await
}

struct Attempt<'a> {
    issuer: &'a Issuer,
    host: &'a str,
    account_key: String,
    fence: Option<Compare>,
    transport: Transport,
    state: HostState,
}

impl Attempt<'_> {
    async fn run(mut self) -> Result<(), AcmeError> {
        let host = self.host;
        let result = tokio::time::timeout(ATTEMPT_TIMEOUT, self.obtain_with_restarts()).await;
        let result = result.unwrap_or_else(|_| {
            Err(AcmeError::Order(format!("the CA issued nothing within {ATTEMPT_TIMEOUT:?}")))
        });
        let outcome = if result.is_ok() { "issued" } else { "failed" };
        self.issuer.attempts.with(&[outcome]).inc();
        match result {
            Ok(certificate) => {
                tracing::info!(host, "obtained a certificate");
                self.issuer.challenges.remove(host);
                self.state = HostState::issued(certificate, resilience::system_random());
            }
            Err(error @ AcmeError::Local(_)) => return Err(error),
            Err(error) => {
                let error = error.message();
                tracing::warn!(host, %error, "cannot obtain a certificate; backing off");
                let retry_at_ms = self.transport.last_response().retry_at_ms;
                self.state.record_failure(error, self.issuer.clock.unix_ms(), retry_at_ms);
            }
        }
        self.save().await
    }

    async fn save(&self) -> Result<(), AcmeError> {
        let issuer = self.issuer;
        let mut record =
            Record::seal(&issuer.host_key(self.host), &self.state, &issuer.secrets.load_full())?;
        record.keep_until_ms = Some(self.state.keep_until_ms(issuer.clock.unix_ms()));
        let is_written = issuer.store.write(&record, self.fence.clone()).await?;
        if is_written { Ok(()) } else { Err(Lock::lost()) }
    }

    async fn obtain_with_restarts(&mut self) -> Result<StoredCertificate, AcmeError> {
        let mut nonce_restarts = 0;
        let mut has_registered_again = false;
        loop {
            match Box::pin(self.obtain()).await {
                Err(error) if error.has_type("badNonce") && nonce_restarts < MAX_NONCE_RESTARTS => {
                    nonce_restarts += 1;
                }
                Err(error) if error.is_unknown_object() && !has_registered_again => {
                    self.issuer.registrar.forget();
                    has_registered_again = true;
                }
                result => return result,
            }
            tokio::time::sleep(FIRST_POLL_INTERVAL).await;
        }
    }

    async fn obtain(&mut self) -> Result<StoredCertificate, AcmeError> {
        let account = self.issuer.registrar.account(&self.account_key, &self.transport).await?;
        let resumed = self.resume_order(&account).await?;
        let (mut order, key_pem) = match resumed {
            Some(resumed) => resumed,
            None => self.create_order(&account).await?,
        };
        if order.state().status == OrderStatus::Pending {
            self.start_validation(&mut order).await?;
            self.poll_while(&mut order, OrderStatus::Pending).await?;
        }
        if order.state().status == OrderStatus::Ready {
            let request = signing_request(self.host, &key_pem)?;
            order.finalize_csr(&request).await?;
        }
        self.poll_while(&mut order, OrderStatus::Processing).await?;
        if order.state().status == OrderStatus::Invalid {
            self.state.order = None;
            return Err(invalid_order(&mut order).await);
        }
        let chain = order.certificate().await?.unwrap_or_default();
        let pem = format!("{key_pem}{chain}");
        let received_ms = self.issuer.clock.unix_ms();
        let checked =
            Certificate::check(self.host, pem.as_bytes(), received_ms).map_err(|reason| {
                AcmeError::Order(format!("rejected the issued certificate: {reason}"))
            })?;
        Ok(StoredCertificate { pem, received_ms, not_after_ms: checked.not_after_ms })
    }

    /// Returns the stored order and its private key, unless the CA no longer has the order.
    async fn resume_order(&self, account: &Account) -> Result<Option<(Order, String)>, AcmeError> {
        let Some(pending) = &self.state.order else { return Ok(None) };
        let result = account.order(pending.url.clone()).await.map_err(AcmeError::from);
        let is_gone = self.transport.last_response().status == Some(StatusCode::NOT_FOUND);
        match result {
            Ok(order) => Ok(Some((order, pending.key_pem.clone()))),
            Err(error) if is_gone || error.is_unknown_object() => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn create_order(&mut self, account: &Account) -> Result<(Order, String), AcmeError> {
        // A coordinator that rejects writes must not cost an order on every attempt.
        self.save().await?;
        let key_pem = generate_key()?;
        let identifiers = [Identifier::Dns(self.host.to_owned())];
        let order = account.new_order(&NewOrder::new(&identifiers)).await?;
        let url = order.url().to_owned();
        self.state.order = Some(PendingOrder { url, key_pem: key_pem.clone(), failures: 0 });
        self.save().await?;
        Ok((order, key_pem))
    }

    async fn start_validation(&self, order: &mut Order) -> Result<(), AcmeError> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let Some(mut challenge) = authorization.challenge(ChallengeType::Http01) else {
                return Err(AcmeError::Order("the CA offers no HTTP-01 challenge".to_owned()));
            };
            let response = challenge.key_authorization();
            self.publish_challenge(&challenge.token, response.as_str()).await?;
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        Ok(())
    }

    async fn publish_challenge(&self, token: &str, response: &str) -> Result<(), AcmeError> {
        match self.issuer.challenges.publish(self.host, token, response).await {
            // A gateway with its own records may be the only one, and then needs no coordinator.
            Err(error) if matches!(self.issuer.store, Store::Local { .. }) => {
                tracing::warn!(host = self.host, %error, "cannot share the ACME challenge");
                Ok(())
            }
            result => result,
        }
    }

    async fn poll_while(&self, order: &mut Order, status: OrderStatus) -> Result<(), AcmeError> {
        let mut interval = FIRST_POLL_INTERVAL;
        while order.state().status == status {
            let retry_at_ms = self.transport.last_response().retry_at_ms;
            let requested =
                Duration::from_millis(retry_at_ms.saturating_sub(self.issuer.clock.unix_ms()));
            tokio::time::sleep(requested.clamp(interval, ATTEMPT_TIMEOUT)).await;
            interval = MAX_POLL_INTERVAL.min(interval * 2);
            order.refresh().await?;
        }
        Ok(())
    }
}

fn signing_request(host: &str, key_pem: &str) -> Result<Vec<u8>, rcgen::Error> {
    let mut parameters = CertificateParams::new(vec![host.to_owned()])?;
    parameters.distinguished_name = DistinguishedName::new();
    let request = parameters.serialize_request(&KeyPair::from_pem(key_pem)?)?;
    Ok(request.der().to_vec())
}

/// Explains an invalid order. The challenge usually has a more precise error than the order.
async fn invalid_order(order: &mut Order) -> AcmeError {
    let mut problem = order.state().error.clone();
    let mut authorizations = order.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        let error = authorization.challenges.iter().find_map(|challenge| challenge.error.clone());
        problem = error.or(problem);
    }
    let detail = problem.and_then(|problem| problem.detail);
    let detail = detail.as_deref().unwrap_or("the order is invalid");
    AcmeError::Order(format!(
        "validation failed: {detail}; check that port 80 of the host reaches a gateway"
    ))
}
