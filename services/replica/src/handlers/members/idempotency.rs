//! `Idempotency-Key` for membership changes.
//!
//! A change has a log entry of its own, so its records are separate writes. They need no quorum: a log
//! that has a change also has the record before it, and the record after it follows the commit.

use std::sync::Arc;

use bytes::Bytes;
use replication::AckLevel;

use crate::handlers::Result;
use crate::handlers::input::Call;
use crate::handlers::kv::write::idempotent_request;
use crate::store::idempotency::RecordedOutcome;
use crate::write::{Action, Effects, IdempotentRequest, Procedure, State, Write, WriteError};

/// The fact that a record states.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    /// A removal has found its member. A retry that does not find it therefore succeeds.
    Started,
    /// The change is committed. The record has the response body.
    Completed,
}

/// The records of one request. A request without a key has none.
pub(super) struct ChangeRecords<'a> {
    call: Call<'a>,
    request: Option<IdempotentRequest>,
}

impl<'a> ChangeRecords<'a> {
    pub(super) fn new(call: Call<'a>, operation: &str, subject: &[u8]) -> Result<Self> {
        let content = [api::replica::MEMBERS.as_bytes(), operation.as_bytes(), subject];
        Ok(Self { call, request: idempotent_request(call.parts, &content)? })
    }

    fn request(&self, stage: Stage) -> Option<IdempotentRequest> {
        let mut request = self.request.clone()?;
        if matches!(stage, Stage::Started) {
            // No header has a NUL byte, so this is not the key of another request.
            let mut key = request.key.to_vec();
            key.push(0);
            request.key = key.into();
        }
        Some(request)
    }

    /// Returns the content of a record. Fails if a different request has used the key.
    pub(super) fn get(&self, stage: Stage) -> Result<Option<Bytes>, WriteError> {
        let Some(request) = self.request(stage) else { return Ok(None) };
        let replica = self.call.replica;
        let (record, _) = replica.view().get(&request.key)?;
        let now_ms = replica.shared.time.now_ms();
        let Some(record) = record.filter(|record| record.is_live(now_ms)) else { return Ok(None) };
        match RecordedOutcome::read(&record, request.fingerprint) {
            RecordedOutcome::Written(content) => Ok(Some(content)),
            RecordedOutcome::Rejected(_) | RecordedOutcome::Mismatch => {
                Err(WriteError::IdempotencyMismatch)
            }
        }
    }

    /// Writes a record, unless it exists. A failure does not stop the change, which may be the remedy
    /// for a full disk or a dead member.
    pub(super) async fn put(&self, stage: Stage, content: Bytes) {
        let Some(request) = self.request(stage) else { return };
        let write = Write {
            compares: Vec::new(),
            action: Action::Run(Arc::new(FixedReply(content))),
            request: Some(request),
            ack: AckLevel::Async,
            slot: None,
        };
        let Call { replica, deadline, .. } = self.call;
        let now = replica.shared.clock.now();
        let half_way = now + deadline.saturating_duration_since(now) / 2;
        if let Err(error) = replica.write(write, half_way).await {
            tracing::warn!(%error, "cannot record the Idempotency-Key of a membership change");
        }
    }
}

/// A procedure that changes no key. The driver stores its reply in the idempotency record.
#[derive(Debug)]
struct FixedReply(Bytes);

impl Procedure for FixedReply {
    fn name(&self) -> &'static str {
        "MEMBER"
    }

    fn keys(&self) -> &[Bytes] {
        &[]
    }

    fn run(&self, _state: &mut dyn State, _now_ms: u64) -> Result<Effects, WriteError> {
        Ok(Effects { reply: self.0.clone(), ..Effects::default() })
    }
}
