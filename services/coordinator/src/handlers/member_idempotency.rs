//! `Idempotency-Key` for membership changes.
//!
//! Raft makes these changes, so the store cannot cache the reply in the same log entry. The handler
//! therefore records its [`Progress`] in the idempotency cache twice. Before the change, it records
//! the member concerned, so that all attempts change the same member. After the change, it records
//! the response. An attempt that finds only the first record finishes the work.
//!
//! **Invariant:** a retry succeeds only with the recorded response, or if the recorded member has
//! reached a state that it did not have when the first attempt started.

use std::time::Duration;

use api::problem::Code;
use bytes::Bytes;
use chassis::problem::Problem;
use consensus::{Index, NodeId};
use raft_node::{MemberError, MemberList};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::member_change::MemberChange;
use super::{App, cluster};
use crate::error::{Failure, ToProblem as _};
use crate::store::{NodeCommand, Request};

/// The longest wait for the second record. A retry can succeed without it.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait for the change of a concurrent attempt to commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for a member that has just joined to announce its command version.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state of a membership change. It is stored as JSON, so the field names must not change.
#[derive(Serialize, Deserialize)]
struct Progress {
    node: NodeId,
    /// A random number that identifies the first attempt, until another one joins it. Only a sole
    /// attempt deletes the record after a rejection, because another one could still succeed.
    sole_attempt: Option<u64>,
    /// The log index of the membership that the first attempt saw.
    membership: Index,
    response: Option<Box<RawValue>>,
}

impl Progress {
    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("serializing the progress cannot fail").into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, Problem> {
        serde_json::from_slice(bytes).map_err(|error| Problem::internal(&error))
    }
}

/// Makes a change at most once per idempotency key, and returns the response body.
pub(super) async fn execute_once(
    app: &App,
    request: Option<Request>,
    change: &MemberChange,
) -> Result<Box<RawValue>, Problem> {
    let subject = change.subject(app).await;
    let Some(request) = request else { return execute(app, change, subject?).await };
    // The members are read before the progress. If there is no progress, they therefore show no
    // effect of another attempt.
    let members = list_members(app).await?;
    let attempt = Attempt { app, request, change };
    match app.coordinator().progress(&attempt.request).await? {
        Some(recorded) => attempt.resume(recorded).await,
        None => attempt.start(subject?, &members).await,
    }
}

async fn execute(app: &App, change: &MemberChange, node: NodeId) -> Result<Box<RawValue>, Problem> {
    let changed = cluster::change_members(app, &change.request(node)).await?;
    change.response(app, node, &changed.list).await
}

async fn list_members(app: &App) -> Result<MemberList, Problem> {
    app.members().list().await.map_err(|error| error.problem())
}

/// One attempt of a request with an idempotency key.
struct Attempt<'a> {
    app: &'a App,
    request: Request,
    change: &'a MemberChange,
}

impl Attempt<'_> {
    async fn start(&self, node: NodeId, members: &MemberList) -> Result<Box<RawValue>, Problem> {
        if self.change.is_reflected_in(members, node) {
            // The leader rejects the change. With a record, a retry would take it for applied.
            return execute(self.app, self.change, node).await;
        }
        let sole_attempt = Some(rand::random());
        let own = Progress { node, sole_attempt, membership: members.since, response: None };
        let own = own.encode();
        let recorded = match self.swap(None, Some(own.clone())).await {
            Ok(recorded) => recorded.unwrap_or_else(|| own.clone()),
            // A rolling upgrade needs membership changes, so they must not wait for its end.
            Err(Failure::Outdated { member }) => {
                tracing::warn!(
                    %member,
                    "cannot record the Idempotency-Key of a membership change until all members \
                     are upgraded"
                );
                return execute(self.app, self.change, node).await;
            }
            Err(failure) => return Err(failure.into()),
        };
        if recorded != own {
            return self.resume(recorded).await;
        }
        let result = self.complete(own.clone()).await;
        if result.as_ref().is_err_and(|problem| problem.code().status() < 500) {
            // A rejected request has changed nothing, so its key may be used again.
            self.replace_record(Some(own), None).await;
        }
        result
    }

    /// Continues from the progress of another attempt.
    async fn resume(&self, recorded: Bytes) -> Result<Box<RawValue>, Problem> {
        let progress = Progress::decode(&recorded)?;
        if let Some(response) = progress.response {
            return Ok(response);
        }
        let joined = Progress { sole_attempt: None, ..progress }.encode();
        let Some(recorded) = self.swap(Some(recorded), Some(joined)).await? else {
            let detail = "a concurrent request with this Idempotency-Key was rejected; retry";
            return Err(Problem::new(Code::Unavailable, detail));
        };
        let progress = Progress::decode(&recorded)?;
        if let Some(response) = progress.response {
            return Ok(response);
        }
        let members = list_members(self.app).await?;
        if self.change.is_reflected_in(&members, progress.node) {
            return self.record_response(recorded, &members).await;
        }
        // The member may have been added and removed meanwhile, and an ID must never be reused.
        if matches!(self.change, MemberChange::Add(_)) && members.since > progress.membership {
            let detail = "the outcome of the first attempt is unknown, and the members have changed \
                          since; check GET /v1/cluster, and retry with a new Idempotency-Key";
            return Err(Problem::new(Code::Indeterminate, detail));
        }
        self.complete(recorded).await
    }

    /// Makes the change that `started` describes.
    async fn complete(&self, started: Bytes) -> Result<Box<RawValue>, Problem> {
        let node = Progress::decode(&started)?.node;
        let members = match self.app.members().change(&self.change.request(node)).await {
            Ok(changed) => changed.list,
            Err(error) if self.change.is_duplicate_error(&error) => self.await_commit(node).await?,
            Err(error) => return Err(cluster::member_problem(self.app, &error).await),
        };
        self.record_response(started, &members).await
    }

    /// Waits until the change that a concurrent attempt has started is committed.
    async fn await_commit(&self, node: NodeId) -> Result<MemberList, Problem> {
        let committed = async {
            loop {
                let members = list_members(self.app).await?;
                if self.change.is_reflected_in(&members, node) {
                    return Ok(members);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let waited = tokio::time::timeout(COMMIT_TIMEOUT, committed).await;
        waited.unwrap_or_else(|_elapsed| Err(MemberError::Indeterminate.problem()))
    }

    /// Returns the response that was recorded first, so that all attempts return the same one.
    async fn record_response(
        &self,
        started: Bytes,
        members: &MemberList,
    ) -> Result<Box<RawValue>, Problem> {
        let progress = Progress::decode(&started)?;
        let response = self.change.response(self.app, progress.node, members).await?;
        if members.member(NodeId(self.app.member_id())).is_none() {
            // This node has removed itself, and can no longer propose.
            return Ok(response);
        }
        let completed = Some(Progress { response: Some(response.clone()), ..progress }.encode());
        let mut recorded = self.replace_record(Some(started), completed.clone()).await;
        if let Some(current) = &recorded
            && Progress::decode(current)?.response.is_none()
        {
            // Another attempt has joined this one meanwhile, which changed the record.
            recorded = self.replace_record(recorded, completed).await;
        }
        match recorded {
            Some(recorded) => Ok(Progress::decode(&recorded)?.response.unwrap_or(response)),
            None => Ok(response),
        }
    }

    /// Replaces the record if it is `expected`, and returns the record after that.
    ///
    /// A member that has just joined counts as outdated until this node has seen its version. That
    /// is when operators promote it, so the swap waits.
    async fn swap(
        &self,
        expected: Option<Bytes>,
        new: Option<Bytes>,
    ) -> Result<Option<Bytes>, Failure> {
        let coordinator = self.app.coordinator();
        let deadline = Instant::now() + ANNOUNCE_TIMEOUT;
        loop {
            let result =
                coordinator.swap_progress(&self.request, expected.clone(), new.clone()).await;
            let Err(Failure::Outdated { member }) = result else { return result };
            if Instant::now() >= deadline || self.has_announced_older_version(member).await {
                return result;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn has_announced_older_version(&self, node: NodeId) -> bool {
        let members = self.app.members().list().await.unwrap_or_default();
        let older_versions = 1..u32::from(NodeCommand::FIRST_VERSION);
        members.member(node).is_some_and(|member| older_versions.contains(&member.info.commands))
    }

    /// Like [`swap`](Self::swap), after the change. A failure does not affect the response.
    async fn replace_record(&self, expected: Option<Bytes>, new: Option<Bytes>) -> Option<Bytes> {
        let swapped = tokio::time::timeout(RECORD_TIMEOUT, self.swap(expected, new)).await;
        swapped.unwrap_or(Err(Failure::Indeterminate)).unwrap_or_else(|failure| {
            tracing::warn!(%failure, "cannot record the result of a membership change");
            None
        })
    }
}
