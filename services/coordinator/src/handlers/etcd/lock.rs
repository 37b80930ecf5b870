//! The Lock service.
//!
//! etcd implements locks and elections with an in-process client, and so reports their failures
//! with the code `Unknown` (2) and the text of the underlying error.

use api::etcd::{Blob, HeaderOnly, LockRequest, LockResponse, UnlockRequest};

use super::EtcdError;
use super::error::{self, GrpcCode};
use super::request_body::Message;
use super::require_leader::EtcdClient;
use super::response::Reply;
use crate::locks::wait_queue::{AcquireError, WaitLimit};
use crate::store::{Delete, Enqueue, EnqueueError, KeyRange, LeaseId, Op, Txn};

/// The TTL of the lease that the server grants if the client passes none. It is not renewed.
pub(super) const SESSION_TTL_SECONDS: u64 = 60;

const SESSION_EXPIRED: EtcdError = EtcdError::new(GrpcCode::Unknown, "mutex: session is expired");

/// Waits until the client holds the lock.
pub(super) async fn lock(
    EtcdClient(app): EtcdClient,
    Message(request): Message<LockRequest>,
) -> Result<Reply<LockResponse>, EtcdError> {
    let enqueue = Enqueue {
        name: request.name.0,
        value: bytes::Bytes::new(),
        lease: LeaseId(request.lease.0),
        ttl_seconds: SESSION_TTL_SECONDS,
        replace: false,
    };
    let acquired = app.wait_queue().acquire(None, enqueue, WaitLimit::Unlimited).await?;
    Ok(app.reply(LockResponse {
        header: app.header(acquired.revision),
        key: Blob(acquired.waiter.key),
    }))
}

/// Deletes the lock's key. This also succeeds if the key does not exist.
pub(super) async fn unlock(
    EtcdClient(app): EtcdClient,
    Message(request): Message<UnlockRequest>,
) -> Result<Reply<HeaderOnly>, EtcdError> {
    if request.key.0.is_empty() {
        return Err(error::EMPTY_KEY.as_unknown());
    }
    let delete = Delete { range: KeyRange::One(request.key.0), previous: false };
    let result = app.coordinator().txn(Txn::always(Op::Delete(delete))).await?;
    Ok(app.reply(HeaderOnly { header: app.header(result.revision) }))
}

impl From<AcquireError> for EtcdError {
    fn from(error: AcquireError) -> Self {
        match error {
            AcquireError::Refused(EnqueueError::LeaseNotFound(error)) => {
                Self::from(error).as_unknown()
            }
            AcquireError::Refused(EnqueueError::Grant(error)) => Self::from(error),
            AcquireError::Failed(failure) => failure.into(),
            AcquireError::Held { .. } => error::DEADLINE_EXCEEDED,
            AcquireError::Ended(_) => SESSION_EXPIRED,
        }
    }
}
