//! Keys and transactions.

use api::coordinator::{DeleteReply, KeyPage, KeyValue, LeaseId, PutReply, TxnReply, TxnRequest};
use bytes::Bytes;
use http::header::ETAG;

use super::Coordinator;
use crate::Error;
use crate::request::{KeyRead, KeyWrite, Request};

/// What a write is conditional on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    None,
    /// The key's last change was at this revision.
    Revision(u64),
    /// The key does not exist.
    Absent,
}

impl Condition {
    fn add_to<T: KeyWrite>(self, request: Request<T>) -> Request<T> {
        match self {
            Self::None => request,
            Self::Revision(revision) => request.if_match(Some(&format!("\"{revision}\""))),
            Self::Absent => request.if_absent(),
        }
    }
}

/// A value and the revision of its last change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub value: Bytes,
    pub mod_revision: u64,
}

/// How to read a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GetOptions {
    /// From the asked node's own state, however old.
    pub serializable: bool,
    /// As of this revision.
    pub revision: Option<u64>,
}

impl GetOptions {
    fn add_to<T: KeyRead>(self, request: Request<T>) -> Request<T> {
        request.consistency(self.serializable.then_some("serializable")).revision(self.revision)
    }
}

/// How to list keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListOptions {
    /// The `next` of the page before.
    pub start: Option<String>,
    pub limit: Option<u64>,
    pub keys_only: bool,
    /// The `revision` of the first page, to read all at one point in time.
    pub revision: Option<u64>,
}

impl Coordinator {
    /// Writes a key; with a lease it goes when that ends.
    ///
    /// # Errors
    ///
    /// `precondition-failed`, `lease-not-found`, or as for every call.
    pub async fn put(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        lease: Option<LeaseId>,
        condition: Condition,
    ) -> Result<PutReply, Error> {
        condition.add_to(self.requests().put(key, value).lease(lease)).fetch().await
    }

    /// Reads a key; `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn get(&self, key: &[u8], options: GetOptions) -> Result<Option<Value>, Error> {
        let response = match options.add_to(self.requests().get(key)).send().await {
            Err(error) if &*error.code == "key-not-found" => return Ok(None),
            response => response?,
        };
        let reply = response.reply();
        let etag = reply.header(ETAG.as_str()).unwrap_or_default().trim_matches('"');
        let mod_revision = etag.parse::<u64>().map_err(|error| {
            Error::bad_answer("the response has no valid revision in its ETag header")
                .because(error)
        })?;
        Ok(Some(Value { value: reply.body.clone(), mod_revision }))
    }

    /// Reads a key with everything known about it.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn get_meta(
        &self,
        key: &[u8],
        options: GetOptions,
    ) -> Result<Option<KeyValue>, Error> {
        match options.add_to(self.requests().get_meta(key)).fetch().await {
            Err(error) if &*error.code == "key-not-found" => Ok(None),
            found => found.map(Some),
        }
    }

    /// Deletes a key. Deleting what is not there is no error.
    ///
    /// # Errors
    ///
    /// `precondition-failed`, or as for every call.
    pub async fn delete(&self, key: &[u8], condition: Condition) -> Result<DeleteReply, Error> {
        condition.add_to(self.requests().delete(key)).fetch().await
    }

    /// Deletes all keys that begin with `prefix`.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn delete_prefix(&self, prefix: &[u8]) -> Result<DeleteReply, Error> {
        self.requests().delete_prefix(prefix).fetch().await
    }

    /// A page of the keys that begin with `prefix`.
    ///
    /// # Errors
    ///
    /// `compacted` when the revision asked for is gone.
    pub async fn list(&self, prefix: &[u8], options: &ListOptions) -> Result<KeyPage, Error> {
        self.requests().list(prefix, options).fetch().await
    }

    /// If all comparisons hold, one list of operations, else the other. Never sent again once it
    /// may have been carried out.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn txn(&self, request: &TxnRequest) -> Result<TxnReply, Error> {
        self.requests().txn(request).fetch().await
    }
}
