//! One backup's connection to the brokers whose replicas it reads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use consensus::{GroupId, NodeId};
use erased::join_all;
use messaging::catalog::CATALOG;
use mutex::Mutex;
use runtime::Spawn as _;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::sessions::RENEW_INTERVAL;
use super::source::{SourceReply, SourceRequest, SourceResult, Step};
use super::{Backups, SourceError};
use crate::error::MessageError;
use crate::retry::{Backoff, Failure, Limit, Retry};

const BACKOFF: Backoff = Backoff::constant_ms(50);

/// Renews the backup's session on every broker that it has called, and releases them when dropped.
pub(super) struct Lease {
    caller: Arc<Caller>,
    _release: DropGuard,
}

struct Caller {
    backups: Backups,
    backup: u64,
    called: Mutex<BTreeSet<NodeId>>,
}

impl Lease {
    pub(super) fn new(backups: &Backups) -> Self {
        let backup = rand::random();
        let called = Mutex::default();
        let caller = Arc::new(Caller { backups: backups.clone(), backup, called });
        let dropped = CancellationToken::new();
        let keep_alive = Arc::clone(&caller).keep_alive(dropped.clone());
        backups.node.tasks.spawn_for_request_until(
            "renew_backup_lease",
            backups.node.stop.clone(),
            keep_alive,
        );
        Self { caller, _release: dropped.drop_guard() }
    }

    pub(super) fn backups(&self) -> &Backups {
        &self.caller.backups
    }

    /// Executes a step on the first of `nodes` that can. Tries each at least once, and retries
    /// transient failures until `timeout` has passed.
    pub(super) async fn call(
        &self,
        nodes: &[NodeId],
        group: GroupId,
        step: Step,
        timeout: Duration,
    ) -> Result<(NodeId, SourceReply), SourceError> {
        let mut retry = Retry::new(BACKOFF, Limit::Deadline(Instant::now() + timeout));
        loop {
            let mut first_error = None;
            let mut is_transient = false;
            for &node in nodes {
                self.caller.called.lock().insert(node);
                match self.caller.call(node, group, step.clone()).await {
                    Ok(reply) => return Ok((node, reply)),
                    Err(error) => {
                        is_transient |= matches!(error, SourceError::Unavailable(_));
                        first_error.get_or_insert(error);
                    }
                }
            }
            let error = first_error.unwrap_or_else(SourceError::no_replica);
            tokio::time::sleep(retry.next(error, Failure::transient_if(is_transient))?).await;
        }
    }
}

impl Caller {
    async fn call(&self, node: NodeId, group: GroupId, step: Step) -> SourceResult {
        let backups = &self.backups;
        let request = SourceRequest { backup: self.backup, step };
        if node == backups.node.id() {
            return request.execute(&backups.sessions, group).await;
        }
        match Box::pin(backups.router.call(node, group, &request)).await {
            Ok(reply) => reply,
            Err(MessageError::Log(error, _)) => Err(error.into()),
            Err(error) => Err(SourceError::Unavailable(error.to_string())),
        }
    }

    async fn keep_alive(self: Arc<Self>, dropped: CancellationToken) {
        let renew = async {
            loop {
                tokio::time::sleep(RENEW_INTERVAL).await;
                self.broadcast(Step::Renew).await;
            }
        };
        dropped.run_until_cancelled(renew).await;
        self.broadcast(Step::Release).await;
    }

    /// Failures are ignored: an unreachable broker lets the session expire.
    async fn broadcast(&self, step: Step) {
        let nodes = self.called.lock().clone();
        join_all(nodes.into_iter().map(|node| self.call(node, CATALOG, step.clone()))).await;
    }
}
