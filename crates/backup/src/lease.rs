//! Leases, which keep retention away from the files of a running restore or upload.
//!
//! A holder writes its lease and then checks that the manifest which it needs still exists. Retention
//! deletes a manifest and then reads the leases. So either the holder fails, or its files stay.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use tokio_util::task::AbortOnDropHandle;

use crate::clock;
use crate::format::{LeaseHeader, container, layout};
use crate::repository::{Repository, separate_bad_file};

/// The time for which a lease outlives a holder that has crashed. The clocks of the machines that use
/// an archive must differ by less.
pub(crate) const LIFETIME_MS: u64 = 10 * 60 * 1000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// A lease that renews itself. If it is dropped without [`Self::release`], it expires.
pub(crate) struct Lease {
    repository: Repository,
    id: String,
    renewal: AbortOnDropHandle<()>,
}

impl Lease {
    #[expect(clippy::disallowed_methods, reason = "the task ends with the lease")]
    pub(crate) async fn acquire(
        repository: &Repository,
        folders: BTreeSet<String>,
    ) -> Result<Self> {
        let id = layout::random_id();
        write(repository, &id, &folders).await?;
        let renewal = tokio::spawn(renew(repository.clone(), id.clone(), folders));
        Ok(Self { repository: repository.clone(), id, renewal: AbortOnDropHandle::new(renewal) })
    }

    pub(crate) async fn release(self) {
        drop(self.renewal);
        if let Err(error) = self.repository.storage().delete(layout::LEASES, vec![self.id]).await {
            tracing::warn!(error = format!("{error:#}"), "cannot release a lease; it will expire");
        }
    }
}

async fn write(repository: &Repository, id: &str, folders: &BTreeSet<String>) -> Result<()> {
    let header =
        LeaseHeader { expires_ms: clock::now_ms() + LIFETIME_MS, folders: folders.clone() };
    repository.storage().replace(&layout::lease(id), container::encode(&header, &[]).content).await
}

async fn renew(repository: Repository, id: String, folders: BTreeSet<String>) {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        if let Err(error) = write(&repository, &id, &folders).await {
            tracing::warn!(error = format!("{error:#}"), "cannot renew a lease");
        }
    }
}

/// The leases of an archive at one time.
#[derive(Default)]
pub(crate) struct Leases {
    /// The folders that valid leases protect.
    pub(crate) folders: BTreeSet<String>,
    /// The names of the leases that have expired or are unreadable.
    pub(crate) expired: Vec<String>,
}

impl Leases {
    pub(crate) async fn load(repository: &Repository, now_ms: u64) -> Result<Self> {
        let mut leases = Self::default();
        for file in repository.storage().files(layout::LEASES).await? {
            if !layout::is_random_id(&file.name) {
                continue;
            }
            let lease = repository.read::<LeaseHeader>(&layout::lease(&file.name)).await;
            match separate_bad_file(lease)? {
                Ok(lease) if lease.header.expires_ms > now_ms => {
                    leases.folders.extend(lease.header.folders);
                }
                _ => leases.expired.push(file.name),
            }
        }
        Ok(leases)
    }
}
