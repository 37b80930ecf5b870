//! Client of the replica service: a key-value store with tunable durability and read consistency.

mod requests;
mod session;

use std::collections::HashMap;

use api::headers;
use api::replica::{
    AckLevel, BatchRequest, CollectionKind, Consistency, DigestResponse, ElementsResponse,
    IncrementRequest, IncrementResponse, Item, Page, Position, ReplicationStatus, Role, Written,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG};
use percent_encoding::percent_decode_str;

use crate::http::{Client, Events, Reply};
use crate::request::{KeyRead, KeyWrite, Request, RequestFactory, Response};
use crate::{Error, Outcome};
use session::Session;

pub use requests::ReplicaRequests;

/// Decodes a key in a JSON body of the replica service; the inverse of [`crate::http::encode_key`].
#[must_use]
pub fn decode_key(encoded: &str) -> Vec<u8> {
    percent_decode_str(encoded).collect()
}

/// Client of a replica service, directly or through the gateway (`http://host:8080/replica`).
/// Clones share connections.
#[derive(Clone, Debug)]
pub struct Replica {
    http: Client,
    session: Option<Session>,
}

/// The precondition of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    None,
    /// The key has this version.
    Version(Position),
    /// The key does not exist.
    Absent,
}

/// Options of a write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// Acknowledgement level. The service's default is `quorum`.
    pub ack: Option<AckLevel>,
    pub ttl_seconds: Option<u64>,
    pub condition: Condition,
    pub content_type: Option<String>,
    /// Makes a conditional write safe to retry: see [`crate::idempotency_key`].
    pub idempotency_key: Option<String>,
}

/// Options of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// Consistency level. The default is `session` in a [session](Replica::session) that has a
    /// token, and otherwise `strong`.
    pub consistency: Option<Consistency>,
    /// Maximum replication lag of a `bounded` read.
    pub max_lag_ms: Option<u64>,
}

impl ReadOptions {
    /// Returns the options of a linearizable read.
    #[must_use]
    pub fn strong() -> Self {
        Self { consistency: Some(Consistency::Strong), ..Self::default() }
    }
}

/// The value of a key, with its version and the freshness of the read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub value: Bytes,
    pub version: Position,
    pub content_type: Option<String>,
    pub read: Freshness,
}

/// The node that served a read, and its replication lag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Freshness {
    /// Replication lag in milliseconds, or `None` if it is unknown.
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

    /// Returns a client with session consistency (read-your-writes and monotonic reads) across all
    /// nodes and groups of the store. Its clones share the session.
    ///
    /// After a `history-lost` error, which means that a failover discarded writes that the session
    /// had observed, a new session starts.
    #[must_use]
    pub fn session(&self) -> Self {
        Self { http: self.http.clone(), session: Some(Session::default()) }
    }

    /// Writes a key.
    ///
    /// # Errors
    ///
    /// Returns `precondition-failed` if the condition is false. The outcome is [`Outcome::Unknown`]
    /// if the acknowledgement level was not reached in time or the response was lost.
    pub async fn put(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        let content_type = options.content_type.as_deref().unwrap_or("application/octet-stream");
        self.send(options.add_to(self.requests().put(key, content_type, value))).await?.parse()
    }

    /// Reads a key. Returns `None` if it does not exist on the responding node.
    ///
    /// # Errors
    ///
    /// Fails if no node can provide the requested consistency. Returns `history-lost` if the
    /// session has observed writes that a failover discarded. Returns `conflict` for a Redis stream
    /// or a collection of more than 4 MiB, which [`Replica::elements`] reads. A Redis string can exceed
    /// the default of [`crate::http::Config::max_reply_bytes`].
    pub async fn get(&self, key: &[u8], options: &ReadOptions) -> Result<Option<Value>, Error> {
        match self.send(options.add_to(self.requests().get(key))).await {
            Ok(response) => Value::from_reply(response.reply()).map(Some),
            Err(error) if &*error.code == "key-not-found" => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads up to 1,024 keys, from one consistent view per replication group. The result has one
    /// element for each of `keys`, which is `None` if that key does not exist. The value of a Redis
    /// stream or of a collection of more than 1 MiB is [omitted](Value::omitted_collection).
    ///
    /// # Errors
    ///
    /// Returns `too-large` if the values exceed 4 MiB in total. See also [`Replica::get`].
    pub async fn get_many(
        &self,
        keys: &[impl AsRef<[u8]>],
        options: &ReadOptions,
    ) -> Result<Vec<Option<Value>>, Error> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let response = self.send(options.add_to(self.requests().get_many(keys))).await?;
        let read = Freshness::from_reply(response.reply());
        let mut values = HashMap::new();
        for item in response.parse()?.items {
            values.insert(decode_key(&item.key), Value::from_item(item, read.clone())?);
        }
        Ok(keys.iter().map(|key| values.get(key.as_ref()).cloned()).collect())
    }

    /// Lists a page of the elements of a Redis collection or stream. `cursor` is that of the previous
    /// page. Returns `None` if the key does not exist on the responding node.
    ///
    /// # Errors
    ///
    /// Returns `conflict` if the key is a string. See also [`Replica::get`].
    pub async fn elements(
        &self,
        key: &[u8],
        cursor: Option<&str>,
        limit: Option<usize>,
        options: &ReadOptions,
    ) -> Result<Option<ElementsResponse>, Error> {
        match self.send(options.add_to(self.requests().elements(key, cursor, limit))).await {
            Ok(response) => response.parse().map(Some),
            Err(error) if &*error.code == "key-not-found" => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Atomically adds `by` to the integer in a key. A missing key counts as 0 and gets the TTL in
    /// `options`; an existing key keeps its TTL.
    ///
    /// With an idempotency key in `options`, the client also retries after an unknown outcome.
    ///
    /// # Errors
    ///
    /// Returns `conflict` if the value is not a signed 64-bit decimal integer or the sum overflows.
    /// See also [`Replica::put`].
    pub async fn increment(
        &self,
        key: &[u8],
        by: i64,
        options: &WriteOptions,
    ) -> Result<IncrementResponse, Error> {
        if options.content_type.is_some() {
            return Err(Error::invalid("an increment cannot set a content type"));
        }
        let request =
            self.requests().increment(key, &IncrementRequest::new(by, options.ttl_seconds));
        self.send(options.add_without_ttl(request)).await?.parse()
    }

    /// Sets the TTL of a key, or removes it with `None`. The key keeps its value and gets a new
    /// version.
    ///
    /// # Errors
    ///
    /// Returns `key-not-found` if the key does not exist. See also [`Replica::put`].
    pub async fn set_ttl(
        &self,
        key: &[u8],
        ttl_seconds: Option<u64>,
        options: &WriteOptions,
    ) -> Result<Written, Error> {
        if options.content_type.is_some() || options.ttl_seconds.is_some() {
            let detail = "the options of a TTL change cannot have `content_type` or `ttl_seconds`";
            return Err(Error::invalid(detail));
        }
        self.send(options.add_without_ttl(self.requests().set_ttl(key, ttl_seconds))).await?.parse()
    }

    /// Deletes a key.
    ///
    /// # Errors
    ///
    /// See [`Replica::put`].
    pub async fn delete(&self, key: &[u8], options: &WriteOptions) -> Result<Written, Error> {
        self.send(options.add_to(self.requests().delete(key))).await?.parse()
    }

    /// Lists a page of keys. `start` is the `next` cursor of the previous page.
    ///
    /// # Errors
    ///
    /// See [`Replica::get`].
    pub async fn list(
        &self,
        prefix: &[u8],
        start: Option<&str>,
        limit: Option<usize>,
        options: &ReadOptions,
    ) -> Result<Page, Error> {
        self.send(options.add_to(self.requests().list(prefix, start, limit))).await?.parse()
    }

    /// Applies several writes atomically.
    ///
    /// # Errors
    ///
    /// See [`Replica::put`].
    pub async fn batch(
        &self,
        batch: &BatchRequest,
        ack: Option<AckLevel>,
        idempotency_key: Option<&str>,
    ) -> Result<Written, Error> {
        let request = self.requests().batch(batch).ack_level(ack.map(AckLevel::as_str));
        self.send(request.idempotency_key(idempotency_key)).await?.parse()
    }

    /// Returns the role, position and lag of the responding node.
    pub async fn replication(&self) -> Result<ReplicationStatus, Error> {
        self.requests().replication().fetch().await
    }

    /// Returns the state digest at a position, by default the current one.
    ///
    /// # Errors
    ///
    /// Fails if the node has not reached the position or no longer retains it.
    pub async fn digest(&self, at: Option<Position>) -> Result<DigestResponse, Error> {
        self.requests().digest(at).fetch().await
    }

    /// Streams the changes after a position. The data of each event is an
    /// [`api::replica::KeyChangeEvent`], which also parses as an [`api::replica::ChangeEvent`].
    ///
    /// # Errors
    ///
    /// Returns `compacted` if the log no longer contains the position.
    pub async fn changes(&self, from: Option<Position>) -> Result<Events, Error> {
        self.requests().changes(from, None).open().await
    }

    async fn send<T>(&self, request: Request<T>) -> Result<Response<T>, Error> {
        let Some(session) = &self.session else { return request.send().await };
        let result = request.header(headers::SESSION, session.token()).send().await;
        // An error such as `key-not-found` is also an observation of the state, and has a token.
        let headers = match &result {
            Ok(response) => Some(&response.reply().headers),
            Err(error) => error.headers(),
        };
        if let Some(token) =
            headers.and_then(|headers| headers.get(headers::SESSION)?.to_str().ok())
        {
            session.observe(token);
        }
        if result.as_ref().is_err_and(|error| &*error.code == "history-lost") {
            session.reset();
        }
        result
    }
}

impl WriteOptions {
    fn add_to(&self, request: Request<Written>) -> Request<Written> {
        self.add_without_ttl(request).ttl_seconds(self.ttl_seconds)
    }

    fn add_without_ttl<T: KeyWrite>(&self, request: Request<T>) -> Request<T> {
        let request = request
            .ack_level(self.ack.map(AckLevel::as_str))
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
    /// Returns the type of a Redis collection or stream whose value [`Replica::get_many`] has omitted.
    /// [`Replica::elements`] reads it.
    #[must_use]
    pub fn omitted_collection(&self) -> Option<CollectionKind> {
        CollectionKind::of_omitted(self.content_type.as_deref()?)
    }

    fn from_reply(reply: &Reply) -> Result<Self, Error> {
        let etag = reply.header(ETAG.as_str()).unwrap_or_default();
        let version = etag.trim_start_matches("W/").trim_matches('"').parse();
        let version = version.map_err(|error| {
            let mut invalid =
                Error::invalid_response("the response has no valid version in its ETag header");
            invalid.outcome = Outcome::NotDone;
            invalid.because(error)
        })?;
        Ok(Self {
            value: reply.body.clone(),
            version,
            content_type: reply.header(CONTENT_TYPE.as_str()).map(str::to_owned),
            read: Freshness::from_reply(reply),
        })
    }

    fn from_item(item: Item, read: Freshness) -> Result<Self, Error> {
        let value = match item.value_base64 {
            Some(encoded) => STANDARD.decode(encoded).map_err(|error| {
                Error::invalid_response("the response has an invalid `value_base64`").because(error)
            })?,
            None => item.value.unwrap_or_default().into_bytes(),
        };
        // A read of one key reports the same default.
        let content_type =
            item.content_type.or_else(|| Some("application/octet-stream".to_owned()));
        Ok(Self { value: value.into(), version: item.version, content_type, read })
    }
}

impl Freshness {
    fn from_reply(reply: &Reply) -> Self {
        Self {
            lag_ms: reply.header(headers::LAG_MS).and_then(|lag| lag.parse().ok()),
            served_by: reply.header(headers::SERVED_BY).map(str::to_owned),
            role: match reply.header(headers::ROLE) {
                Some("primary") => Some(Role::Primary),
                Some("replica") => Some(Role::Replica),
                _ => None,
            },
        }
    }
}
