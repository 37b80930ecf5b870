//! The replica service: keys with a choice of durability and freshness.

mod requests;
mod session;

use api::headers;
use api::replica::{
    AckLevel, BatchRequest, Consistency, DigestResponse, Page, Position, ReplicationStatus, Role,
    Written,
};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG};
use percent_encoding::percent_decode_str;

use crate::http::{Client, Events, Reply};
use crate::request::{KeyRead, Request, RequestFactory, Response};
use crate::{Error, Outcome};
use session::Session;

pub use requests::ReplicaRequests;

/// Decodes a key in a JSON body of the replica service; the inverse of [`crate::http::encode_key`].
#[must_use]
pub fn decode_key(encoded: &str) -> Vec<u8> {
    percent_decode_str(encoded).collect()
}

/// Calls a replica service, directly or through the gateway (`http://host:8080/replica`). Clones
/// share connections.
#[derive(Clone, Debug)]
pub struct Replica {
    http: Client,
    session: Option<Session>,
}

/// What a write is conditional on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    None,
    /// The key has this version.
    Version(Position),
    /// The key does not exist.
    Absent,
}

/// How to write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// The service's default (`quorum`) if absent.
    pub ack: Option<AckLevel>,
    pub ttl_seconds: Option<u64>,
    pub condition: Condition,
    pub content_type: Option<String>,
    /// Makes a conditional write repeatable: see [`crate::idempotency_key`].
    pub idempotency_key: Option<String>,
}

/// How to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// Absent: `session` in a [session](Replica::session) that has seen something, else `eventual`.
    pub consistency: Option<Consistency>,
    /// For `bounded`.
    pub max_lag_ms: Option<u64>,
}

impl ReadOptions {
    /// The newest committed state.
    #[must_use]
    pub fn strong() -> Self {
        Self { consistency: Some(Consistency::Strong), ..Self::default() }
    }
}

/// A key's value and where it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub value: Bytes,
    pub version: Position,
    pub content_type: Option<String>,
    pub read: Freshness,
}

/// Who answered a read, and how far behind it was.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Freshness {
    /// Unknown if absent, not zero.
    pub lag_ms: Option<u64>,
    pub served_by: Option<String>,
    pub role: Option<Role>,
}

impl Replica {
    #[must_use]
    pub const fn new(http: Client) -> Self {
        Self { http, session: None }
    }

    /// Builds prepared requests, which cover more operations and options than the methods of this
    /// type and give access to the unparsed response.
    #[must_use]
    pub fn requests(&self) -> ReplicaRequests {
        ReplicaRequests(RequestFactory(self.http.clone()))
    }

    /// The same store for one reader and writer, who never goes back: each answer shows at least what
    /// the answers before it have shown or written, whichever node gives it, and over all groups of
    /// the store. Clones belong to the same session.
    ///
    /// After `history-lost`, which says that some of it is gone with a failover, the session begins
    /// anew.
    #[must_use]
    pub fn session(&self) -> Self {
        Self { http: self.http.clone(), session: Some(Session::default()) }
    }

    /// Writes a key.
    ///
    /// # Errors
    ///
    /// `precondition-failed`; [`Outcome::Unknown`] when the level asked for was not reached in
    /// time or the answer was lost.
    pub async fn put(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let content_type = options.content_type.as_deref().unwrap_or("application/octet-stream");
        self.send(options.add_to(self.requests().put(key, content_type, value))).await?.parse()
    }

    /// Reads a key; `None` if it does not exist there.
    ///
    /// # Errors
    ///
    /// `history-lost` for a token of a lost history; when no node can be as fresh as asked.
    pub async fn get(&self, key: &[u8], options: &ReadOptions) -> Result<Option<Value>, Error> {
        match self.send(options.add_to(self.requests().get(key))).await {
            Ok(response) => Value::read(response.reply()).map(Some),
            Err(error) if &*error.code == "key-not-found" => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes a key.
    ///
    /// # Errors
    ///
    /// As [`Replica::put`].
    pub async fn delete(&self, key: &[u8], options: &WriteOptions) -> Result<Written, Error> {
        self.send(options.add_to(self.requests().delete(key))).await?.parse()
    }

    /// A page of keys. `start` is the `next` of the page before.
    ///
    /// # Errors
    ///
    /// As [`Replica::get`].
    pub async fn list(
        &self,
        prefix: &[u8],
        start: Option<&str>,
        limit: Option<usize>,
        options: &ReadOptions,
    ) -> Result<Page, Error> {
        self.send(options.add_to(self.requests().list(prefix, start, limit))).await?.parse()
    }

    /// Several changes, all or not at all.
    ///
    /// # Errors
    ///
    /// As [`Replica::put`].
    pub async fn batch(
        &self,
        batch: &BatchRequest,
        ack: Option<AckLevel>,
        idempotency_key: Option<&str>,
    ) -> Result<Written, Error> {
        let request = self.requests().batch(batch).ack_level(ack.map(AckLevel::as_str));
        self.send(request.idempotency_key(idempotency_key)).await?.parse()
    }

    /// Role, position and lag of the node that answers.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn replication(&self) -> Result<ReplicationStatus, Error> {
        self.requests().replication().fetch().await
    }

    /// The state's digest, now or at a position.
    ///
    /// # Errors
    ///
    /// When that position is not there yet, or no longer.
    pub async fn digest(&self, at: Option<Position>) -> Result<DigestResponse, Error> {
        self.requests().digest(at).fetch().await
    }

    /// Follows the changes behind a position. The events' data is `api::replica::ChangeEvent`.
    ///
    /// # Errors
    ///
    /// `compacted` when the log does not reach back so far.
    pub async fn changes(&self, from: Option<Position>) -> Result<Events, Error> {
        self.requests().changes(from, None).open().await
    }

    async fn send<T>(&self, request: Request<T>) -> Result<Response<T>, Error> {
        let Some(session) = &self.session else { return request.send().await };
        let answer = request.header(headers::SESSION, session.token()).send().await;
        // That there is no such key is something to have seen, too.
        let headers = match &answer {
            Ok(response) => Some(&response.reply().headers),
            Err(error) => error.headers(),
        };
        let seen = headers.and_then(|headers| headers.get(headers::SESSION)?.to_str().ok());
        seen.into_iter().for_each(|token| session.note(token));
        if answer.as_ref().is_err_and(|error| &*error.code == "history-lost") {
            session.forget();
        }
        answer
    }
}

impl WriteOptions {
    fn add_to(&self, request: Request<Written>) -> Request<Written> {
        let request = request
            .ack_level(self.ack.map(AckLevel::as_str))
            .ttl_seconds(self.ttl_seconds)
            .idempotency_key(self.idempotency_key.as_deref());
        match self.condition {
            Condition::None => request,
            Condition::Version(version) => request.if_match(Some(&format!("\"{version}\""))),
            Condition::Absent => request.if_absent(),
        }
    }
}

impl ReadOptions {
    fn add_to<T: KeyRead>(&self, request: Request<T>) -> Request<T> {
        request.consistency(self.consistency.map(Consistency::as_str)).max_lag_ms(self.max_lag_ms)
    }
}

impl Value {
    fn read(reply: &Reply) -> Result<Self, Error> {
        let etag = reply.header(ETAG.as_str()).unwrap_or_default();
        let version = etag.trim_start_matches("W/").trim_matches('"').parse();
        let version = version.map_err(|error| {
            let mut unread =
                Error::bad_answer("the response has no valid version in its ETag header");
            unread.outcome = Outcome::NotDone;
            unread.because(error)
        })?;
        Ok(Self {
            value: reply.body.clone(),
            version,
            content_type: reply.header(CONTENT_TYPE.as_str()).map(str::to_owned),
            read: Freshness {
                lag_ms: reply.header(headers::LAG_MS).and_then(|lag| lag.parse().ok()),
                served_by: reply.header(headers::SERVED_BY).map(str::to_owned),
                role: match reply.header(headers::ROLE) {
                    Some("primary") => Some(Role::Primary),
                    Some("replica") => Some(Role::Replica),
                    _ => None,
                },
            },
        })
    }
}
