//! Key-value and transaction operations of the coordinator client.

use api::coordinator::{DeleteReply, KeyPage, KeyValue, LeaseId, PutReply, TxnReply, TxnRequest};
use bytes::Bytes;
use http::header::ETAG;

use super::Coordinator;
use crate::Error;
use crate::outage::{RETRY_LIMIT, retry};
use crate::request::{KeyRead, KeyWrite, Request};

/// The precondition of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    None,
    /// The key was last modified at this revision.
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

/// Options of a key read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GetOptions {
    /// Reads the local state of the responding node, which may be stale.
    pub serializable: bool,
    /// Reads the state as of this revision.
    pub revision: Option<u64>,
}

impl GetOptions {
    fn add_to<T: KeyRead>(self, request: Request<T>) -> Request<T> {
        request.consistency(self.serializable.then_some("serializable")).revision(self.revision)
    }
}

/// Options of a key listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListOptions {
    /// The `next` cursor of the previous page.
    pub start: Option<String>,
    pub limit: Option<u64>,
    pub keys_only: bool,
    /// The `revision` of the first page, so that all pages form a consistent snapshot.
    pub revision: Option<u64>,
}

impl Coordinator {
    /// Writes a key. With a lease, the key is deleted when the lease ends.
    ///
    /// # Errors
    ///
    /// Returns `precondition-failed` if the condition is false, or `lease-not-found`.
    pub async fn put(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        lease: Option<LeaseId>,
        condition: Condition,
    ) -> Result<PutReply, Error> {
        condition.add_to(self.requests().put(key, value).lease(lease)).fetch().await
    }

    /// Reads the value of a key. Returns `None` if the key does not exist.
    pub async fn get(&self, key: &[u8], options: GetOptions) -> Result<Option<Value>, Error> {
        let response = match options.add_to(self.requests().get(key)).send().await {
            Err(error) if &*error.code == "key-not-found" => return Ok(None),
            response => response?,
        };
        let reply = response.reply();
        let etag = reply.header(ETAG.as_str()).unwrap_or_default().trim_matches('"');
        let mod_revision = etag.parse::<u64>().map_err(|error| {
            Error::invalid_response("the response has no valid revision in its ETag header")
                .because(error)
        })?;
        Ok(Some(Value { value: reply.body.clone(), mod_revision }))
    }

    /// Reads a key with its revisions and lease. Returns `None` if the key does not exist.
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

    /// Deletes a key. Deleting a missing key succeeds.
    ///
    /// # Errors
    ///
    /// Returns `precondition-failed` if the condition is false.
    pub async fn delete(&self, key: &[u8], condition: Condition) -> Result<DeleteReply, Error> {
        condition.add_to(self.requests().delete(key)).fetch().await
    }

    /// Deletes all keys that start with `prefix`.
    pub async fn delete_prefix(&self, prefix: &[u8]) -> Result<DeleteReply, Error> {
        self.requests().delete_prefix(prefix).fetch().await
    }

    /// Lists a page of the keys that start with `prefix`.
    ///
    /// # Errors
    ///
    /// Returns `compacted` if the requested revision has been compacted.
    pub async fn list(&self, prefix: &[u8], options: &ListOptions) -> Result<KeyPage, Error> {
        self.requests().list(prefix, options).fetch().await
    }

    /// Lists a page despite an outage. Also returns the options of the next page, if there is one.
    pub(crate) async fn list_page(
        &self,
        prefix: &[u8],
        options: ListOptions,
    ) -> Result<(KeyPage, Option<ListOptions>), Error> {
        let mut page = retry(RETRY_LIMIT, || self.list(prefix, &options)).await?;
        let revision = Some(page.revision);
        let next =
            page.next.take().map(|start| ListOptions { start: Some(start), revision, ..options });
        Ok((page, next))
    }

    /// Runs a transaction. It is never retried once it may have been applied.
    pub async fn txn(&self, request: &TxnRequest) -> Result<TxnReply, Error> {
        self.requests().txn(request).fetch().await
    }
}
