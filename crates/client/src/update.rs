//! Read-modify-write of one key in either store, as a compare-and-set loop.
//!
//! Each write has an idempotency key. A retry after a lost response therefore returns the first
//! result instead of a conflict, which would apply the change twice.

use std::time::Duration;

use api::coordinator::LeaseId;
use api::problem::Code;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::coordinator::{Coordinator, GetOptions};
use crate::outage::{RETRY_LIMIT, back_off, retry};
use crate::replica::{Condition, Replica, WriteOptions};
use crate::{Error, Outcome, idempotency_key};

/// Time after which a contended update fails with `precondition-failed`.
const CONFLICT_LIMIT: Duration = Duration::from_secs(60);

/// A store with conditional writes.
trait Store {
    /// The condition of the write, and the properties of the key that it must preserve.
    type Metadata: Default;

    async fn read(&self, key: &[u8]) -> Result<Option<(Bytes, Self::Metadata)>, Error>;

    /// Writes the key unless it has changed since the read. The default metadata means absent.
    async fn write(&self, key: &[u8], value: Bytes, read: Self::Metadata) -> Result<(), Error>;
}

async fn update<S: Store, E: From<Error>>(
    store: &S,
    key: &[u8],
    mut change: impl FnMut(Option<&[u8]>) -> Result<Bytes, E>,
) -> Result<Bytes, E> {
    let start = Instant::now();
    let mut conflicts = 0;
    loop {
        let (old, metadata) = store.read(key).await?.unzip();
        let new = change(old.as_deref())?;
        if old.as_ref() == Some(&new) {
            return Ok(new);
        }
        let Err(mut error) = store.write(key, new.clone(), metadata.unwrap_or_default()).await
        else {
            return Ok(new);
        };
        if !matches!(error.known_code(), Some(Code::PreconditionFailed | Code::LeaseNotFound)) {
            return Err(error.into());
        }
        if start.elapsed() >= CONFLICT_LIMIT {
            // Had an earlier attempt of this write succeeded, its result would have been replayed.
            error.outcome = Outcome::NotDone;
            return Err(error.into());
        }
        // Most conflicts are between two writers, and the immediate retry succeeds.
        if conflicts > 0 {
            back_off(conflicts / 2).await;
        }
        conflicts += 1;
    }
}

async fn update_json<S: Store, T: Default + Serialize + DeserializeOwned>(
    store: &S,
    key: &[u8],
    mut change: impl FnMut(&mut T),
) -> Result<T, Error> {
    let invalid = |error: serde_json::Error| {
        Error::invalid(format!("cannot update `{}` as JSON: {error}", key.escape_ascii()))
    };
    let mut value = T::default();
    let change = |old: Option<&[u8]>| {
        value = old.map_or_else(|| Ok(T::default()), serde_json::from_slice).map_err(invalid)?;
        change(&mut value);
        serde_json::to_vec(&value).map(Bytes::from).map_err(invalid)
    };
    update(store, key, change).await?;
    Ok(value)
}

impl Coordinator {
    /// Replaces the value of a key atomically, and returns the new value. `change` receives the
    /// current value, or `None`, and is called again after each conflict. The key keeps its lease.
    /// An unchanged value is not written.
    ///
    /// # Errors
    ///
    /// Returns the error of `change`, or fails after 30 seconds of an outage or 60 of conflicts.
    pub async fn update<E: From<Error>>(
        &self,
        key: &[u8],
        change: impl FnMut(Option<&[u8]>) -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        update(self, key, change).await
    }

    /// Like [`Coordinator::update`], for a JSON value. A missing key starts as `T::default()`.
    pub async fn update_json<T: Default + Serialize + DeserializeOwned>(
        &self,
        key: &[u8],
        change: impl FnMut(&mut T),
    ) -> Result<T, Error> {
        update_json(self, key, change).await
    }
}

/// The metadata of a coordinator key at the time of a read.
struct KeyMetadata {
    mod_revision: u64,
    lease: Option<LeaseId>,
}

impl Store for Coordinator {
    type Metadata = Option<KeyMetadata>;

    async fn read(&self, key: &[u8]) -> Result<Option<(Bytes, Self::Metadata)>, Error> {
        let found = retry(RETRY_LIMIT, || self.get_meta(key, GetOptions::default())).await?;
        let Some(found) = found else { return Ok(None) };
        let value = found.value.map(|value| value.decode()).transpose().map_err(|error| {
            Error::invalid_response("the response has an invalid value").because(error)
        })?;
        let metadata = KeyMetadata { mod_revision: found.mod_revision, lease: found.lease };
        Ok(Some((value.unwrap_or_default(), Some(metadata))))
    }

    async fn write(&self, key: &[u8], value: Bytes, read: Self::Metadata) -> Result<(), Error> {
        let put = self.requests().put(key, value).idempotency_key(Some(&idempotency_key()));
        let put = match read {
            Some(KeyMetadata { mod_revision, lease }) => {
                put.if_match(Some(&format!("\"{mod_revision}\""))).lease(lease)
            }
            None => put.if_absent(),
        };
        put.send_with_retry(RETRY_LIMIT).await.map(drop)
    }
}

impl Replica {
    /// Like [`Coordinator::update`], with strong reads and quorum writes. The key keeps its content
    /// type, and its remaining TTL in whole seconds.
    pub async fn update<E: From<Error>>(
        &self,
        key: &[u8],
        change: impl FnMut(Option<&[u8]>) -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        update(&TypedReplica { replica: self, content_type: None }, key, change).await
    }

    /// Like [`Replica::update`], for a JSON value. A missing key starts as `T::default()`.
    pub async fn update_json<T: Default + Serialize + DeserializeOwned>(
        &self,
        key: &[u8],
        change: impl FnMut(&mut T),
    ) -> Result<T, Error> {
        let store = TypedReplica { replica: self, content_type: Some("application/json") };
        update_json(&store, key, change).await
    }
}

/// A replica client with the content type of the keys that it creates.
struct TypedReplica<'a> {
    replica: &'a Replica,
    content_type: Option<&'static str>,
}

impl Store for TypedReplica<'_> {
    type Metadata = Option<WriteOptions>;

    async fn read(&self, key: &[u8]) -> Result<Option<(Bytes, Self::Metadata)>, Error> {
        let get = self.replica.requests().get(key).consistency(Some("strong"));
        let response = match get.send_with_retry(RETRY_LIMIT).await {
            Err(error) if error.known_code() == Some(Code::KeyNotFound) => return Ok(None),
            response => response?,
        };
        let reply = response.reply();
        let etag = reply.header(ETAG.as_str()).unwrap_or_default();
        let version = etag.trim_start_matches("W/").trim_matches('"').parse().map_err(|error| {
            Error::invalid_response("the response has no valid version in its ETag header")
                .because(error)
        })?;
        let ttl_seconds =
            reply.header(api::replica::TTL_HEADER).and_then(|ttl| ttl.parse::<u64>().ok());
        let options = WriteOptions {
            condition: Condition::Version(version),
            ttl_seconds: ttl_seconds.map(|ttl| ttl.max(1)),
            content_type: reply.header(CONTENT_TYPE.as_str()).map(str::to_owned),
            ..WriteOptions::default()
        };
        Ok(Some((reply.body.clone(), Some(options))))
    }

    async fn write(&self, key: &[u8], value: Bytes, read: Self::Metadata) -> Result<(), Error> {
        let mut options = read.unwrap_or_else(|| WriteOptions {
            condition: Condition::Absent,
            content_type: self.content_type.map(str::to_owned),
            ..WriteOptions::default()
        });
        options.idempotency_key = Some(idempotency_key());
        retry(RETRY_LIMIT, || self.replica.put(key, value.clone(), &options)).await.map(drop)
    }
}
