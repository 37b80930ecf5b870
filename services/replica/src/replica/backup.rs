//! Selects the state that `GET /v1/snapshot` streams.
//!
//! A current snapshot contains every write that was acknowledged before the request. As in Raft's
//! ReadIndex, a strong read on the primary yields a position, and the node waits until it has
//! applied that position. A stale snapshot is whatever the node has on disk.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use api::replica::{KEYS, Page};
use bytes::Bytes;
use client::http::Path;
use http::{HeaderMap, Method, header};
use replication::Position;
use replication::command::{Record, Space};
use replication::digest::{Digest, Sum};

use super::ReplicaHandle;
use super::read::Freshness;
use crate::encoding::from_wire;
use crate::forward::ForwardedRequest;
use crate::store::engine::{Applied, EngineError, Records, Snapshot};
use crate::view::{Range, RoleState, View};

/// The strong read lists this prefix. Only the position of the result is used.
const PROBE_PREFIX: &str = "zzzz-snapshot-probe";

impl ReplicaHandle {
    /// Waits until the engine has every write that was acknowledged before the call. `headers` carry
    /// the client's credentials. The error is the reason why this node is not caught up.
    pub(crate) async fn catch_up(
        &self,
        headers: &HeaderMap,
        deadline: Instant,
    ) -> Result<(), String> {
        let view = self.view();
        if let Some(failure) = view.failure() {
            return Err(failure);
        }
        let position = match &view.role_state {
            RoleState::Primary { .. } => self.confirm_leadership(deadline).await?,
            RoleState::Replica { primary: Some(primary), .. } => {
                self.primary_position(primary, headers, deadline).await?
            }
            RoleState::Replica { primary: None, .. } => {
                return Err("it is not connected to a primary".to_owned());
            }
        };
        if self.wait_committed(position, deadline).await.is_err() {
            let own = self.view().visible;
            return Err(format!("it is at position {own} and the primary at {position}"));
        }
        if !self.wait_applied(position.index, deadline).await {
            return Err("its storage engine is still applying the log".to_owned());
        }
        match self.view().quarantine {
            Some(quarantine) => Err(quarantine.to_string()),
            None => Ok(()),
        }
    }

    async fn confirm_leadership(&self, deadline: Instant) -> Result<Position, String> {
        let prefix = Space::User.key(PROBE_PREFIX.as_bytes());
        let start = Bound::Included(prefix.clone());
        let range = Range { prefix, start, limit: 1, max_bytes: 0, keys_only: true };
        let found = self.list(range, Freshness::Strong { session: None }, deadline).await;
        found.map(|found| found.position).map_err(|error| error.to_string())
    }

    async fn primary_position(
        &self,
        primary: &str,
        headers: &HeaderMap,
        deadline: Instant,
    ) -> Result<Position, String> {
        let credentials = headers.get(header::AUTHORIZATION).cloned();
        let request = ForwardedRequest {
            method: Method::GET,
            path: Path::encoded(KEYS),
            query: Some(format!("consistency=strong&limit=1&prefix={PROBE_PREFIX}")),
            headers: credentials.map(|value| (header::AUTHORIZATION, value)).into_iter().collect(),
            body: Bytes::new(),
        };
        let failed = |error: String| format!("the primary `{primary}` did not confirm it: {error}");
        let timeout = deadline.saturating_duration_since(self.shared.clock.now());
        let reply = self.shared.forward.send(primary, request, timeout).await;
        let reply = reply.map_err(|error| failed(error.to_string()))?;
        let page = serde_json::from_slice::<Page>(&reply.body);
        Ok(from_wire(page.map_err(|error| failed(error.to_string()))?.position))
    }
}

/// The engine's state plus the entries that are only in the log. A node that has lost its group may
/// never learn that those entries were committed, although they were acknowledged.
pub(crate) struct LocalState {
    base: Arc<dyn Snapshot>,
    /// Only the position is advanced beyond `base`.
    applied: Applied,
    root: Sum,
    /// The newest record of each key that changed after `base`; `None` if it was deleted.
    changes: BTreeMap<Bytes, Option<Record>>,
}

impl LocalState {
    pub(crate) fn pin(view: &View) -> Result<Self, EngineError> {
        let base = view.engine.snapshot()?;
        let mut applied = base.applied().clone();
        let mut digest = Digest::from_root(base.root());
        let mut changes = BTreeMap::new();
        let after = applied.head.index();
        for (key, record) in view.unapplied.range(&[], Bound::Unbounded, after, view.visible.index)
        {
            digest.replace(&key, base.get(&key)?.as_ref(), record.as_ref());
            changes.insert(key, record);
        }
        if view.visible.index > applied.head.index() {
            applied.head.position = view.visible;
        }
        Ok(Self { base, applied, root: digest.root(), changes })
    }
}

impl Snapshot for LocalState {
    fn applied(&self) -> &Applied {
        &self.applied
    }

    fn root(&self) -> Sum {
        self.root
    }

    fn records(&self, start: Bound<Bytes>) -> Records<'_> {
        let changed = self.changes.range((start.clone(), Bound::Unbounded));
        let mut newer =
            changed.filter_map(|(key, record)| Some((key.clone(), record.clone()?))).peekable();
        let is_changed = |key: &Bytes| self.changes.contains_key(key);
        let older = self.base.records(start);
        let mut older = older
            .filter(move |stored| !stored.as_ref().is_ok_and(|(key, _)| is_changed(key)))
            .peekable();
        // Merge the two sorted sequences, which have no key in common. An error comes first.
        Box::new(std::iter::from_fn(move || match (newer.peek(), older.peek()) {
            (Some((new, _)), Some(Ok((old, _)))) if new < old => newer.next().map(Ok),
            (_, None) => newer.next().map(Ok),
            (_, Some(_)) => older.next(),
        }))
    }
}
