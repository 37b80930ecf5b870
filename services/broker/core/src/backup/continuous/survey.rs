//! Renews an archive's pin on one broker, and compares that broker's logs with the archive's cursor.
//!
//! A survey reads only memory and wakes no group, which makes the poll of an idle cluster cheap.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus::{GroupId, Index, NodeId};
use erased::join_all;
use messaging::catalog::{CATALOG, Catalog};
use serde::{Deserialize, Serialize};

use super::cursor::Cursor;
use crate::backup::{Backups, Sessions};
use crate::node::Node;
use crate::route::{OpKind, PeerRequest, wire};

/// A slower broker counts as unavailable, so that the archiver's request does not time out.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The request for a [`Survey`].
#[derive(Serialize, Deserialize)]
pub(crate) struct SurveyLogs {
    cursor: Cursor,
    /// The broker keeps its logs after a restart. The archiver of 0.3.0 does not ask for that.
    #[serde(deserialize_with = "wire::default_if_absent")]
    is_durable: bool,
}

impl PeerRequest for SurveyLogs {
    const KIND: OpKind = OpKind::SurveyLogs;
    const IDEMPOTENT: bool = true;
    type Reply = Survey;
}

/// The logs of one broker that an archive needs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Survey {
    /// The broker has had the pin without interruption since this Unix time.
    pub(super) pinned_since_ms: u64,
    pub(super) logs: BTreeMap<GroupId, LogStatus>,
}

/// The state of a replica's log, relative to the cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LogStatus {
    /// It ends at the cursor.
    Unchanged,
    /// It ends elsewhere.
    Changed { applied: Index },
    /// The entry after the cursor is compacted.
    Compacted,
}

/// The surveys of the brokers that have responded.
pub(super) type Surveys = BTreeMap<NodeId, Survey>;

impl SurveyLogs {
    pub(crate) fn execute(&self, sessions: &Sessions) -> Survey {
        let Self { cursor, is_durable } = self;
        let node = &sessions.node;
        if *is_durable {
            sessions.pin_renewed.notify_one();
        }
        let pinned_for = node.groups.pin_log(cursor.holder, cursor.pin());
        let now_ms = node.skew().to_wall(node.now_ms());
        let wal = node.groups.wal();
        let mut logs = BTreeMap::new();
        for group in wal.groups() {
            let Some(position) = cursor.position(group) else { continue };
            let Some(applied) = node.groups.applied_index(group) else { continue };
            let Some(log) = wal.group(group).filter(|log| log.faulty.is_none()) else { continue };
            let next = position.index.next();
            let status = if log.last == position.index && position.has_term(log.last_term) {
                LogStatus::Unchanged
            } else if log.last >= next && !wal.missing(group, &[next..=next]).is_empty() {
                LogStatus::Compacted
            } else {
                LogStatus::Changed { applied }
            };
            logs.insert(group, status);
        }
        Survey { pinned_since_ms: now_ms.saturating_sub(pinned_for.as_millis() as u64), logs }
    }
}

impl Backups {
    /// Renews the pin of `cursor` on all brokers, and returns their surveys.
    pub(super) async fn survey(&self, catalog: &Catalog, cursor: &Cursor) -> Surveys {
        let request = &SurveyLogs { cursor: cursor.compact(), is_durable: cursor.accepts_lag };
        let me = self.node.id();
        let others = catalog.brokers().keys().copied().filter(|node| *node != me);
        let calls = others.map(|node| async move {
            let call = self.router.call(node, CATALOG, request);
            (node, tokio::time::timeout(TIMEOUT, call).await)
        });
        let mut surveys = Surveys::from([(me, request.execute(&self.sessions))]);
        for (node, reply) in join_all(calls.collect::<Vec<_>>()).await {
            match reply {
                Ok(Ok(survey)) => drop(surveys.insert(node, survey)),
                Err(_elapsed) => tracing::debug!(%node, "the renewal of a log pin has timed out"),
                Ok(Err(error)) => {
                    tracing::debug!(%node, %error, "cannot renew the log pin of a broker")
                }
            }
        }
        surveys
    }
}

/// Returns true if an archiver may still read this broker's replica of `group`, which is to be removed.
pub(crate) fn needs_replica(node: &Node, catalog: &Catalog, group: GroupId) -> bool {
    let Some(position) = node.groups.pinned_from(group) else { return false };
    // All replicas of a deleted group stay, because its last entries may need their quorum.
    let is_deleted = !catalog.groups().contains_key(&group);
    node.groups.applied_index(group).is_some_and(|applied| is_deleted || applied > position)
}
