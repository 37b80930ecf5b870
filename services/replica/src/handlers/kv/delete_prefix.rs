//! Deletion of all keys with a prefix.
//!
//! The primary of each group lists its keys and deletes them page by page with ordinary writes, so
//! the size of a log entry stays bounded and the change feed reports every key. The operation as a
//! whole is not atomic.

use std::collections::BTreeMap;
use std::ops::Bound;

use api::headers;
use api::problem::Code;
use api::replica::{AckLevel, MAX_PAGE, PrefixDeleted};
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::extract::{Json, Query};
use chassis::problem::Problem;
use futures_util::{StreamExt as _, stream};
use http::request::Parts;
use http::{HeaderName, header};
use replication::Position;
use replication::command::{Change, Space};
use replication::slots::{Slot, SlotSet};
use serde::Deserialize;

use super::merged_list;
use super::response::{SESSION, SLOTS, set};
use crate::encoding::level;
use crate::forward::Forwarder;
use crate::groups::{Group, Groups};
use crate::handlers::forward::{
    forward_to_primary, is_replica, send_to_group, should_retry, wait_before_retry,
};
use crate::handlers::input::{self, Call, OwnedParts};
use crate::handlers::openapi::{SessionHeader, WriteProblems};
use crate::handlers::{Result, session, sharding};
use crate::log::annotation;
use crate::replica::ReplicaHandle;
use crate::replica::read::Freshness;
use crate::view::Range;
use crate::write::{Action, DeletionStep, Write, WriteError};

/// Maximum number of concurrent writes. A sharded store needs one write per hash slot of a page.
const CONCURRENCY: usize = 64;

/// The query of `DELETE /v1/kv`.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct PrefixQuery {
    /// Delete the keys that start with this prefix. It must not be empty.
    #[param(example = "sessions/", min_length = 1)]
    #[expect(dead_code, reason = "the prefix may not be UTF-8, so it is read from the raw query")]
    prefix: String,
    /// Acknowledgement level. Default: `quorum`.
    #[serde(default)]
    #[param(required = false)]
    ack: AckLevel,
}

/// Delete keys by prefix
///
/// Deletes every key with the prefix that was written before the request. Keys are deleted in
/// steps of up to 1,000, so readers can see a partial result. If the request fails after the first
/// step, the response is 504 `indeterminate`; send the request again to delete the rest.
#[utoipa::path(
    delete, path = "/v1/kv", tag = "kv", operation_id = "delete_prefix",
    params(PrefixQuery, SessionHeader),
    responses(
        (status = 200, body = PrefixDeleted, description = "All keys with the prefix are deleted."),
        WriteProblems
    )
)]
pub(crate) async fn by_query(
    State(replica): State<ReplicaHandle>,
    Query(query): Query<PrefixQuery>,
    OwnedParts(parts): OwnedParts,
) -> Result<Response> {
    let prefix = input::parameter(parts.uri.query().unwrap_or_default(), "prefix")?;
    let prefix = prefix.filter(|prefix| !prefix.is_empty());
    let prefix = prefix.ok_or_else(|| input::invalid("`prefix` must not be empty"))?;
    delete(&replica, &parts, &prefix, query.ack).await
}

/// Executes a request to delete `prefix`, or forwards it to the primary.
pub(crate) async fn delete(
    replica: &ReplicaHandle,
    parts: &Parts,
    prefix: &[u8],
    ack: AckLevel,
) -> Result<Response> {
    let single_entry_headers = [
        header::IF_MATCH,
        header::IF_NONE_MATCH,
        HeaderName::from_static(headers::IDEMPOTENCY_KEY),
    ];
    if let Some(name) = single_entry_headers.iter().find(|name| parts.headers.contains_key(*name)) {
        return Err(input::invalid(&format!(
            "a prefix delete is not one atomic write and does not support the {name} header; \
             remove it, or list the keys and delete them with POST /v1/batch"
        )));
    }
    let call = Call::new(replica, parts);
    let prefix = Space::User.key(prefix);
    let mut deletion =
        Deletion { call, prefix, ack, deleted: 0, has_started_here: false, session: Vec::new() };
    loop {
        let result = deletion.attempt().await;
        if !should_retry(call, &result) {
            return result.map_err(|problem| deletion.partial(problem));
        }
        wait_before_retry(replica).await;
    }
}

/// The result of the deletion in one group.
struct GroupOutcome {
    /// The slots in which the group has deleted all keys; `None` in an unsharded store.
    covered: Option<SlotSet>,
    session: String,
}

/// One request to delete a prefix, across all of its attempts.
struct Deletion<'a> {
    call: Call<'a>,
    /// Includes the key space.
    prefix: Bytes,
    ack: AckLevel,
    /// Keys deleted by all attempts.
    deleted: u64,
    /// This node has logged a step of the deletion.
    has_started_here: bool,
    /// Session tokens of the groups of a sharded store.
    session: Vec<Position>,
}

impl Deletion<'_> {
    async fn attempt(&mut self) -> Result<Response> {
        let replica = self.call.replica;
        if let Some(groups) = &replica.shared.groups
            && !Forwarder::is_forwarded(&self.call.parts.headers)
        {
            return self.in_all_groups(groups).await;
        }
        if is_replica(replica) {
            return forward_to_primary(self.call, Bytes::new()).await;
        }
        let GroupOutcome { covered, session } = self.on_primary().await?;
        let mut response = self.response(session);
        if let Some(covered) = covered {
            set(response.headers_mut(), SLOTS, covered.to_string());
        }
        Ok(response)
    }

    async fn in_all_groups(&mut self, groups: &Groups) -> Result<Response> {
        let mut covered = SlotSet::default();
        for group in groups.all() {
            let outcome = self.in_group(groups, group).await?;
            covered = covered.union(&outcome.covered.unwrap_or_default());
            self.session.extend(merged_list::tokens(&outcome.session)?);
        }
        if covered != SlotSet::ALL {
            return Err(merged_list::unowned_slots());
        }
        Ok(self.response(session::join(groups.tags(), self.session.clone())))
    }

    /// Deletes the keys of `group`, on this node or on that group's primary.
    async fn in_group(&mut self, groups: &Groups, group: &Group) -> Result<GroupOutcome> {
        if group.name == groups.me() && !is_replica(self.call.replica) {
            return self.on_primary().await;
        }
        let reply = send_to_group(self.call, group, Bytes::new()).await?;
        let result: PrefixDeleted = reply.json().map_err(|error| Problem::internal(&error))?;
        self.deleted += result.deleted;
        let covered = reply.header(headers::SLOTS).and_then(|slots| slots.parse().ok());
        let session = reply.header(headers::SESSION).unwrap_or_default().to_owned();
        Ok(GroupOutcome { covered, session })
    }

    /// Deletes the keys of this node's group, page by page.
    async fn on_primary(&mut self) -> Result<GroupOutcome> {
        let replica = self.call.replica;
        // The weaker levels must work without a quorum, which a strong read needs.
        let freshness = match self.ack {
            AckLevel::Async | AckLevel::Semi => Freshness::Eventual,
            AckLevel::Quorum | AckLevel::All => Freshness::Strong { session: None },
        };
        let table = replica.view().slots.clone();
        let mut start = Bound::Included(self.prefix.clone());
        let mut moving = SlotSet::default();
        let last_write = loop {
            let range = Range::keys(self.prefix.clone(), start, MAX_PAGE);
            let found = replica.list(range, freshness, self.call.deadline).await?;
            let keys: Vec<_> = found.value.records.into_iter().map(|(key, _)| key).collect();
            let next = if found.value.more { keys.last().cloned() } else { None };
            let written = self.delete_keys(keys, &mut moving).await?;
            match next {
                Some(key) => start = Bound::Excluded(key),
                None => break written,
            }
        };
        let position = match last_write {
            Some(position) => position,
            None => self.confirm_absence().await?,
        };
        let covered = table.map(|table| sharding::covered(replica, &table).without(&moving));
        let session = session::token(replica, &self.call.parts.headers, position);
        Ok(GroupOutcome { covered, session })
    }

    /// Waits until the state in which no key was left has reached the ack level on a current primary.
    /// An earlier request may have deleted the keys, and then timed out.
    async fn confirm_absence(&self) -> Result<Position> {
        let write = Write {
            compares: Vec::new(),
            action: Action::Apply(Vec::new()),
            request: None,
            ack: level(self.ack),
            slot: None,
        };
        let receipt = self.call.replica.write(write, self.call.deadline).await?;
        Ok(receipt.position)
    }

    /// Returns the position of the last write. Slots that are being migrated are added to `moving`.
    async fn delete_keys(
        &mut self,
        keys: Vec<Bytes>,
        moving: &mut SlotSet,
    ) -> Result<Option<Position>> {
        let replica = self.call.replica;
        let ack = self.ack;
        let deadline = self.call.deadline;
        let mut by_slot = BTreeMap::<Option<Slot>, Vec<Change>>::new();
        for key in keys {
            // The first byte is the key space.
            let slot = sharding::slot(replica, &key[1..]);
            by_slot.entry(slot).or_default().push(Change::Delete { key });
        }
        let write = move |slot, changes: Vec<Change>, step| {
            let count = changes.len() as u64;
            let action = Action::Delete(changes, step);
            let write =
                Write { compares: Vec::new(), action, request: None, ack: level(ack), slot };
            async move { (slot, count, replica.write(write, deadline).await) }
        };
        // The step that names the operation must precede all others in the log.
        let mut first_results = Vec::new();
        while !self.has_started_here
            && let Some((slot, changes)) = by_slot.pop_first()
        {
            let step = DeletionStep::First(annotation::Deletion::Prefix(self.prefix.slice(1..)));
            let (slot, count, result) = write(slot, changes, step).await;
            self.has_started_here = result.is_ok();
            if result.as_ref().is_err_and(|error| !matches!(error, WriteError::SlotMoving)) {
                by_slot.clear();
            }
            first_results.push((slot, count, result));
        }
        let mut writes = Vec::new();
        for (slot, changes) in by_slot {
            writes.push(write(slot, changes, DeletionStep::Later));
        }
        let later_results = stream::iter(writes).buffer_unordered(CONCURRENCY);
        let mut results = stream::iter(first_results).chain(later_results);
        let mut last = None;
        let mut failure = None::<Problem>;
        while let Some((slot, count, result)) = results.next().await {
            match (result, slot) {
                (Ok(written), _) => {
                    replica.shared.metrics.writes.count(ack, None);
                    self.deleted += count;
                    last = last.max(Some(written.position));
                }
                (Err(WriteError::SlotMoving), Some(slot)) => moving.insert(slot),
                (Err(error), _) => {
                    let problem = Problem::from(error);
                    replica.shared.metrics.writes.count(ack, Some(problem.code().as_str()));
                    // An unknown outcome must not be replaced by a certain rejection.
                    let is_unknown = failure
                        .as_ref()
                        .is_some_and(|earlier| earlier.code() == Code::Indeterminate);
                    if !is_unknown {
                        failure = Some(problem);
                    }
                }
            }
        }
        failure.map_or(Ok(last), Err)
    }

    fn response(&self, session: String) -> Response {
        let mut response =
            Json(PrefixDeleted { deleted: self.deleted, ack: self.ack }).into_response();
        set(response.headers_mut(), SESSION, session);
        response
    }

    /// Other problem codes promise that nothing was written, so a late failure is `indeterminate`.
    fn partial(&self, problem: Problem) -> Problem {
        if self.deleted == 0 && problem.code() != Code::Indeterminate {
            return problem;
        }
        let detail = format!(
            "the prefix delete stopped with `{}` and may have deleted only some keys; send the \
             request again to delete the rest",
            problem.code()
        );
        Problem::new(Code::Indeterminate, detail)
    }
}
