//! The response to a captured request, in the form of JetStream's publish acknowledgement.

use std::sync::Arc;

use api::problem::Code;
use messaging::capture::CaptureTarget;
use mutex::Mutex;
use serde::Serialize;

use super::failure::Failure;
use crate::exchanges::direct::Position;
use crate::live::{Hub, Message};

/// Collects the results of the copies of one request. Dropping it publishes the response.
pub(super) struct Acknowledgement {
    hub: Arc<Hub>,
    reply: Vec<u8>,
    /// The destination that a successful response names.
    reported: CaptureTarget,
    response: Mutex<Option<Response>>,
}

#[derive(Debug, Default, Serialize)]
struct Response {
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ApiError>,
    /// The problem code of the native API. nats-py rejects an unknown field inside `error`.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<Code>,
    stream: String,
    /// JetStream counts from 1, and its clients take 0 for an absent number.
    seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    duplicate: bool,
}

#[derive(Debug, Serialize)]
struct ApiError {
    /// An HTTP status.
    code: u16,
    /// JetStream's number of the error.
    err_code: u16,
    description: String,
}

impl Acknowledgement {
    pub(super) fn new(hub: Arc<Hub>, reply: &[u8], reported: CaptureTarget) -> Self {
        Self { hub, reply: reply.to_vec(), reported, response: Mutex::new(None) }
    }

    pub(super) fn record(
        &self,
        target: &CaptureTarget,
        result: Result<Option<Position>, &Failure>,
    ) {
        let new = match result {
            Ok(_) if *target != self.reported => return,
            Ok(position) => Response::stored(target, position),
            Err(failure) => Response::failed(target, failure),
        };
        let mut response = self.response.lock();
        if response.as_ref().is_none_or(|old| new.severity() > old.severity()) {
            *response = Some(new);
        }
    }
}

impl Drop for Acknowledgement {
    fn drop(&mut self) {
        let response = self.response.get_mut();
        let Some(response) = response.take() else { return };
        let payload = serde_json::to_vec(&response).expect("the response is valid JSON");
        let message = Message { subject: &self.reply, reply: &[], headers: &[], payload: &payload };
        let mut publisher = self.hub.system_publisher();
        if let Err(error) = publisher.publish(&message) {
            tracing::debug!(%error, "cannot acknowledge a captured message");
        }
        // A requester that reads slowly must not delay the batcher.
        drop(publisher.flush());
    }
}

impl Response {
    fn stored(target: &CaptureTarget, position: Option<Position>) -> Self {
        let mut response = Self { stream: target.name().to_string(), ..Self::default() };
        if let Some(Position { partition, id, is_duplicate }) = position {
            // Message IDs start at 1, and offsets at 0.
            response.seq = if partition.is_some() { id + 1 } else { id };
            response.partition = partition;
            response.offset = partition.map(|_| id);
            response.duplicate = is_duplicate;
        }
        response
    }

    fn failed(target: &CaptureTarget, Failure { code, reason, .. }: &Failure) -> Self {
        const BAD_REQUEST: u16 = 10_003;
        const MESSAGE_TOO_LARGE: u16 = 10_054;
        const STREAM_NOT_FOUND: u16 = 10_059;
        const STREAM_MISMATCH: u16 = 10_060;
        const STORE_FAILED: u16 = 10_077;
        let (status, err_code) = match code {
            Code::InvalidRequest => (400, BAD_REQUEST),
            Code::Forbidden => (403, BAD_REQUEST),
            Code::TooLarge => (400, MESSAGE_TOO_LARGE),
            Code::Conflict => (400, STREAM_MISMATCH),
            Code::NotFound | Code::TopicNotFound | Code::QueueNotFound => (404, STREAM_NOT_FOUND),
            Code::Indeterminate => (504, STORE_FAILED),
            _ => (503, STORE_FAILED),
        };
        let description = match code {
            Code::Indeterminate => format!("{target} may have stored the message: {reason}"),
            _ => format!("{target} has not stored the message: {reason}"),
        };
        Self {
            error: Some(ApiError { code: status, err_code, description }),
            problem: Some(*code),
            ..Self::stored(target, None)
        }
    }

    /// The response to a request is the most severe one of its copies.
    const fn severity(&self) -> u8 {
        match self.problem {
            None => 0,
            Some(Code::Indeterminate) => 2,
            Some(_) => 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::exchanges::Outcome;

    #[test]
    fn unknown_outcome_is_not_reported_as_rejection() {
        let target = CaptureTarget::Queue("jobs".parse().unwrap());
        let unknown = Response::failed(&target, &Failure::of(&Outcome::Unknown).unwrap());
        let overloaded = Response::failed(&target, &Failure::overloaded());
        assert!(unknown.severity() > overloaded.severity());
        assert!(overloaded.severity() > Response::stored(&target, None).severity());
        let unknown = json!(unknown);
        assert_eq!(unknown["problem"], "indeterminate");
        assert_eq!(unknown["error"]["code"], 504);
        assert_eq!(json!(overloaded)["error"]["code"], 503);
    }
}
