//! Storage of route and RPC method definitions in the coordinator, shared by all gateways.
//!
//! A write is acknowledged once the coordinator has it on disk and this gateway has seen it on its
//! watch, which gives the client read-your-writes consistency.
//!
//! Other writers, such as gateways of another version, may store invalid documents. These are
//! ignored, and the last valid document under the key stays in effect.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::Name;
use api::merge_patch;
use api::plan::PlanResult;
use api::problem::Code;
use api::unknown_fields::{UnknownField, WithUnknownFields};
use chassis::extract::{MergePatch, decode_json};
use chassis::problem::Problem;
use chassis::resource::{ETag, WriteCheck, WriteOptions};
use client::Outcome;
use client::etcd::{Compare, DeleteRequest, Etcd, PutRequest, Snapshot, TxnOp, TxnRequest};
use http::StatusCode;
use runtime::Spawn as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use telemetry::metrics::Gauge;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::message::error_cause;

/// Time that a writer waits to see its own write on the watch.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that a reader waits for the initial load from the coordinator.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Compare-and-swap attempts of one patch. Each lost attempt means that another write succeeded.
const PATCH_ATTEMPTS: usize = 100;
/// Maximum number of documents of one kind.
pub(crate) const MAX_DOCUMENTS: usize = 10_000;

/// The documents under one prefix, as of one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Documents<T> {
    /// Zero until the coordinator has responded.
    pub revision: i64,
    /// The watch is connected, so the entries are current.
    pub connected: bool,
    pub entries: BTreeMap<String, T>,
    /// Validation errors, by the name of each document whose latest version is invalid.
    pub invalid: BTreeMap<String, String>,
    /// The stored fields that this version ignores, by the name of each document that has any.
    ignored: BTreeMap<String, Vec<UnknownField>>,
}

impl<T: Clone> Documents<T> {
    /// Takes over everything that `previous` has for the document `name`.
    fn copy_from(&mut self, previous: &Self, name: &str) {
        if let Some(document) = previous.entries.get(name) {
            self.entries.insert(name.to_owned(), document.clone());
        }
        if let Some(error) = previous.invalid.get(name) {
            self.invalid.insert(name.to_owned(), error.clone());
        }
        if let Some(fields) = previous.ignored.get(name) {
            self.ignored.insert(name.to_owned(), fields.clone());
        }
    }
}

impl<T> Default for Documents<T> {
    fn default() -> Self {
        Self {
            revision: 0,
            connected: false,
            entries: BTreeMap::new(),
            invalid: BTreeMap::new(),
            ignored: BTreeMap::new(),
        }
    }
}

/// Reads and writes the documents of one kind. Clones share them.
#[derive(Clone)]
pub(crate) struct Registry<T> {
    prefix: &'static str,
    etcd: Option<Etcd>,
    features: Features,
    documents: watch::Receiver<Arc<Documents<T>>>,
    /// The revision that requests use, if another task derives their state from the documents.
    applied_revision: Option<watch::Receiver<i64>>,
    context_check: Option<ContextCheck<T>>,
}

/// Validates a new document against the existing ones. A later map overrides an earlier one.
pub(crate) type ContextCheck<T> =
    Arc<dyn Fn(&str, &T, &[&BTreeMap<String, T>]) -> Result<(), String> + Send + Sync>;

/// The reason why a document could not be read, written or deleted.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error(
        "sites, routes and methods are stored in the coordinator, but none is configured; set \
         coordinator.endpoints and restart the gateway (sites and routes can also be defined in routes_file)"
    )]
    NoCoordinator,
    #[error("cannot reach the coordinator: {0}")]
    Unreachable(client::Error),
    #[error("the coordinator rejected the gateway's request{}: {}", credentials_hint(.0), .0)]
    Rejected(client::Error),
    #[error("the gateway has not yet loaded its state from the coordinator; retry shortly")]
    NotLoaded,
    #[error("the coordinator may or may not have stored the change; retry it: {0}")]
    Indeterminate(client::Error),
    #[error(
        "the limit of {MAX_DOCUMENTS} sites, routes or methods is reached; delete unused ones first"
    )]
    TooMany,
    #[error("the stored definition is invalid ({0}); replace it with PUT")]
    Undecodable(String),
    #[error("too many concurrent updates, so nothing was changed; retry the request")]
    Contended,
    #[error(transparent)]
    Patch(Problem),
    #[error("{0}")]
    Invalid(String),
}

impl From<RegistryError> for Problem {
    fn from(error: RegistryError) -> Self {
        let code = match error {
            RegistryError::Patch(problem) => return problem,
            RegistryError::NoCoordinator
            | RegistryError::Unreachable(_)
            | RegistryError::NotLoaded => Code::Unavailable,
            RegistryError::Rejected(ref error) => rejection_code(error),
            RegistryError::Undecodable(_) | RegistryError::Contended => Code::Conflict,
            RegistryError::Indeterminate(_) => Code::Indeterminate,
            RegistryError::TooMany => Code::LimitReached,
            RegistryError::Invalid(_) => Code::InvalidRequest,
        };
        Self::from_error(code, &error)
    }
}

/// Returns the code under which an error response of the coordinator is relayed.
fn rejection_code(error: &client::Error) -> Code {
    match error.status {
        // `coordinator.endpoints` is wrong; a 404 would read as "no such route".
        Some(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) | None => Code::BadGateway,
        Some(StatusCode::SERVICE_UNAVAILABLE) => Code::Unavailable,
        Some(status) => error.known_code().unwrap_or_else(|| error_cause::code_of(status)),
    }
}

/// The effect of a successful `put`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PutOutcome {
    Created,
    Replaced,
}

impl From<PutOutcome> for StatusCode {
    fn from(outcome: PutOutcome) -> Self {
        match outcome {
            PutOutcome::Created => Self::CREATED,
            PutOutcome::Replaced => Self::OK,
        }
    }
}

/// The settings of this gateway on which the validity of a definition depends.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Features {
    pub has_admin_listener: bool,
    pub has_tokens: bool,
    pub has_coordinator: bool,
    /// `limits.request_timeout_seconds`, if it limits the timeouts of routes.
    pub max_timeout: Option<Duration>,
}

/// The validated name of a document.
pub(crate) trait Key: Sync {
    fn as_str(&self) -> &str;
}

impl Key for Name {
    fn as_str(&self) -> &str {
        Self::as_str(self)
    }
}

/// A definition that a [`Registry`] can store.
pub(crate) trait Document:
    Serialize + DeserializeOwned + Clone + PartialEq + Send + Sync + 'static
{
    /// The top-level objects in which an unknown field makes a stored document invalid. Elsewhere, the
    /// gateway ignores the fields that a newer version has stored.
    const STRICT_OBJECTS: &[&str] = &[];

    /// Validates the name under which a document is stored.
    fn check_key(name: &str) -> Result<(), String> {
        name.parse::<Name>().map(drop).map_err(|error| error.to_string())
    }

    /// Validates the constraints that the type cannot express. Applies to every loaded document.
    fn check(&self, features: Features) -> Result<(), String>;

    /// Validates a document before it is stored. May be stricter than [`Document::check`].
    fn check_new(&self, features: Features) -> Result<(), String> {
        self.check(features)
    }

    /// Describes a mistake for which a new document is rejected, but a stored one is still used.
    fn warning(&self) -> Option<String> {
        None
    }

    /// Converts the JSON of a document to its stored form.
    fn to_stored(json: Value) -> Value {
        json
    }

    /// The inverse of [`Document::to_stored`].
    fn from_stored(stored: Value) -> Value {
        stored
    }

    /// Replaces the secrets in the JSON of a document by placeholders, which differ from those of `before`
    /// where the secrets do.
    fn hide_secrets(_json: &mut Value, _before: Option<&Value>) {}

    /// Replaces placeholders by the secrets in `stored`. Returns true if that has changed `json`.
    fn restore_secrets(_json: &mut Value, _stored: &Value) -> bool {
        false
    }

    /// Returns the document to use in place of an invalid one, if the last valid one would be unsafe.
    fn in_place_of(_invalid: &Value) -> Option<Self> {
        None
    }
}

impl<T: Document> Registry<T> {
    /// Starts loading the documents under `prefix` from `snapshots`. Without a coordinator, the
    /// registry stays empty. The `invalid` gauge counts the ignored documents.
    pub(crate) fn start(
        etcd: Option<Etcd>,
        snapshots: Option<watch::Receiver<Arc<Snapshot>>>,
        prefix: &'static str,
        features: Features,
        invalid: Gauge,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        let (publish, documents) = watch::channel(Arc::default());
        if let Some(snapshots) = snapshots {
            tasks.spawn_until("follow_registry", stop.clone(), async move {
                follow(snapshots, prefix, features, invalid, publish).await;
            });
        }
        Self { prefix, etcd, features, documents, applied_revision: None, context_check: None }
    }

    /// Returns a registry whose writes must also pass `check`.
    pub(crate) fn with_context_check(self, check: ContextCheck<T>) -> Self {
        Self { context_check: Some(check), ..self }
    }

    fn check_new(&self, name: &impl Key, document: &T) -> Result<(), RegistryError> {
        document.check_new(self.features).map_err(RegistryError::Invalid)?;
        let Some(check) = &self.context_check else { return Ok(()) };
        check(name.as_str(), document, &[&self.current().entries]).map_err(RegistryError::Invalid)
    }

    /// Makes each write also wait until the returned sender has published its revision.
    pub(crate) fn wait_for_applier(&mut self) -> watch::Sender<i64> {
        let (sender, receiver) = watch::channel(0);
        self.applied_revision = Some(receiver);
        sender
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Documents<T>>> {
        self.documents.clone()
    }

    /// Returns the current documents without waiting.
    pub(crate) fn current(&self) -> Arc<Documents<T>> {
        self.documents.borrow().clone()
    }

    /// Returns the documents, after waiting for the initial load. Fails if that times out, because
    /// an empty result would be wrong.
    pub(crate) async fn loaded(&self) -> Result<Arc<Documents<T>>, RegistryError> {
        let Some(etcd) = &self.etcd else { return Ok(self.current()) };
        let mut documents = self.documents.clone();
        let loaded = documents.wait_for(|documents| documents.revision > 0);
        // The mirror only logs its failures, so a direct read finds the cause to report.
        let mut cause = None;
        let probe = async {
            cause = Box::pin(etcd.get(self.prefix.as_bytes())).await.err();
            std::future::pending().await
        };
        let loaded = tokio::select! {
            biased;
            loaded = tokio::time::timeout(LOAD_TIMEOUT, loaded) => {
                match loaded {
                    Ok(Ok(documents)) => Some(documents.clone()),
                    // The time is up, or the gateway is stopping.
                    Err(_) | Ok(Err(_)) => None,
                }
            }
            never = probe => never,
        };
        loaded.ok_or_else(|| cause.map_or(RegistryError::NotLoaded, not_applied))
    }

    /// Stores a document. It is durable and visible on this gateway when this returns.
    pub(crate) async fn put(
        &self,
        name: &impl Key,
        document: &T,
        options: &WriteOptions,
    ) -> Result<PutOutcome, Problem> {
        self.check_new(name, document)?;
        if !options.is_plain() {
            let update = Update { patch: None, replaced: &[], initial: Some(document) };
            let written = self.update(name, &update, options).await?;
            return Ok(written.map_or(PutOutcome::Created, |(outcome, _)| outcome));
        }
        let etcd = self.etcd.as_ref().ok_or(RegistryError::NoCoordinator)?;
        let documents = self.loaded().await?;
        let existed = documents.entries.contains_key(name.as_str());
        if !existed && documents.entries.len() >= MAX_DOCUMENTS {
            return Err(RegistryError::TooMany.into());
        }
        let request = PutRequest::new(self.key(name), T::to_stored(json!(document)).to_string());
        let header = etcd.put(&request).await.map_err(write_error)?;
        self.wait_until_visible(header.revision).await;
        Ok(if existed { PutOutcome::Replaced } else { PutOutcome::Created })
    }

    /// Executes a `PUT` without a body, which only creates. An existing document is returned unchanged.
    /// `defaults` is the document that has no settings, or the reason why there is no such document.
    pub(crate) async fn create(
        &self,
        name: &impl Key,
        defaults: Result<T, Problem>,
        options: &WriteOptions,
    ) -> Result<(PutOutcome, T), Problem> {
        let etcd = self.etcd.as_ref().ok_or(RegistryError::NoCoordinator)?;
        let key = self.key(name);
        for _ in 0..PATCH_ATTEMPTS {
            let stored = etcd.get(key.as_bytes()).await.map_err(not_applied)?;
            options.check(stored.as_ref().map(|stored| stored_tag::<T>(&stored.value)))?;
            if let Some(stored) = stored {
                let unchanged = Update::<T> { patch: None, replaced: &[], initial: None };
                let (document, _json) = unchanged.apply(&stored.value)?;
                self.wait_until_visible(stored.mod_revision).await;
                return Ok((PutOutcome::Replaced, document));
            }
            let Ok(document) = &defaults else { break };
            self.check_new(name, document)?;
            if self.loaded().await?.entries.len() >= MAX_DOCUMENTS {
                return Err(RegistryError::TooMany.into());
            }
            if options.is_dry_run() {
                return Ok((PutOutcome::Created, document.clone()));
            }
            let put = PutRequest::new(key.as_str(), T::to_stored(json!(document)).to_string());
            if let Some(revision) = swap(etcd, &key, 0, TxnOp::Put(put)).await? {
                self.wait_until_visible(revision).await;
                return Ok((PutOutcome::Created, document.clone()));
            }
        }
        Err(defaults.err().unwrap_or_else(|| RegistryError::Contended.into()))
    }

    /// Returns a private copy of the documents. Fails if a write could not reach the coordinator.
    pub(crate) async fn draft(&self) -> Result<Draft<T>, RegistryError> {
        let mut draft = Draft {
            stored: self.current(),
            written: BTreeMap::new(),
            capacity: None,
            features: self.features,
            context_check: self.context_check.clone(),
        };
        if let Some(etcd) = &self.etcd {
            Box::pin(etcd.get(self.prefix.as_bytes())).await.map_err(not_applied)?;
            draft.stored = self.loaded().await?;
            draft.capacity = Some(MAX_DOCUMENTS.saturating_sub(draft.stored.entries.len()));
        }
        Ok(draft)
    }

    /// Applies a change atomically and returns the result, or `None` if the document does not exist
    /// and the change cannot create it. After a concurrent write, the preconditions are checked and the
    /// change is applied again.
    pub(crate) async fn update(
        &self,
        name: &impl Key,
        update: &Update<'_, T>,
        options: &WriteOptions,
    ) -> Result<Option<(PutOutcome, T)>, Problem> {
        let etcd = self.etcd.as_ref().ok_or(RegistryError::NoCoordinator)?;
        let key = self.key(name);
        for _ in 0..PATCH_ATTEMPTS {
            let stored = etcd.get(key.as_bytes()).await.map_err(not_applied)?;
            if stored.is_some() || options.may_create() {
                let current = stored.as_ref().map(|stored| stored_tag::<T>(&stored.value));
                let check = options.check_write(current, &|| {
                    let (document, _json) = update.apply(&stored.as_ref()?.value).ok()?;
                    Some(ETag::of(&document))
                })?;
                if let (WriteCheck::AlreadyApplied, Some(stored)) = (check, &stored) {
                    // The result of the update is equal to the stored document.
                    let (document, _json) = update.apply(&stored.value)?;
                    self.wait_until_visible(stored.mod_revision).await;
                    return Ok(Some((PutOutcome::Replaced, document)));
                }
            }
            let (outcome, (document, json)) = match (&stored, update.initial) {
                (Some(stored), _) => (PutOutcome::Replaced, update.apply(&stored.value)?),
                (None, Some(initial)) => (PutOutcome::Created, (initial.clone(), json!(initial))),
                (None, None) => return Ok(None),
            };
            self.check_new(name, &document)?;
            if stored.is_none() && self.loaded().await?.entries.len() >= MAX_DOCUMENTS {
                return Err(RegistryError::TooMany.into());
            }
            if options.is_dry_run() {
                return Ok(Some((outcome, document)));
            }
            let revision = stored.map_or(0, |stored| stored.mod_revision);
            let put = PutRequest::new(key.as_str(), T::to_stored(json).to_string());
            if let Some(revision) = swap(etcd, &key, revision, TxnOp::Put(put)).await? {
                self.wait_until_visible(revision).await;
                return Ok(Some((outcome, document)));
            }
        }
        Err(RegistryError::Contended.into())
    }

    /// Like [`Self::delete`], if the document satisfies the preconditions and this is no dry run.
    pub(crate) async fn delete_if(
        &self,
        name: &impl Key,
        options: &WriteOptions,
    ) -> Result<bool, Problem> {
        if options.is_plain() {
            return Ok(self.delete(name.as_str()).await?);
        }
        let etcd = self.etcd.as_ref().ok_or(RegistryError::NoCoordinator)?;
        let key = self.key(name);
        for _ in 0..PATCH_ATTEMPTS {
            let Some(stored) = etcd.get(key.as_bytes()).await.map_err(not_applied)? else {
                return Ok(false);
            };
            options.check(Some(stored_tag::<T>(&stored.value)))?;
            if options.is_dry_run() {
                return Ok(true);
            }
            let delete = TxnOp::Delete(DeleteRequest::key(key.clone()));
            if let Some(revision) = swap(etcd, &key, stored.mod_revision, delete).await? {
                self.wait_until_visible(revision).await;
                return Ok(true);
            }
        }
        Err(RegistryError::Contended.into())
    }

    /// Deletes a document. Returns false if it did not exist.
    pub(crate) async fn delete(&self, name: &str) -> Result<bool, RegistryError> {
        let etcd = self.etcd.as_ref().ok_or(RegistryError::NoCoordinator)?;
        let request = DeleteRequest::key(format!("{}{name}", self.prefix));
        let reply = etcd.delete(&request).await.map_err(write_error)?;
        if reply.deleted > 0 {
            self.wait_until_visible(reply.header.revision).await;
        }
        Ok(reply.deleted > 0)
    }

    fn key(&self, name: &impl Key) -> String {
        format!("{}{}", self.prefix, name.as_str())
    }

    /// Waits until this gateway's requests see `revision`. A timeout is not an error: the write is
    /// stored, and other gateways may already see it.
    async fn wait_until_visible(&self, revision: i64) {
        // A closed channel means that the gateway is stopping.
        let visible = async {
            let mut documents = self.documents.clone();
            let _ = documents.wait_for(|documents| documents.revision >= revision).await;
            if let Some(mut applied) = self.applied_revision.clone() {
                let _ = applied.wait_for(|applied| *applied >= revision).await;
            }
        };
        if tokio::time::timeout(VISIBILITY_TIMEOUT, visible).await.is_err() {
            tracing::warn!(
                revision,
                "the coordinator stored a change, but its watch event has not arrived"
            );
        }
    }
}

/// A copy of a [`Registry`] whose writes are checked but not stored.
pub(crate) struct Draft<T> {
    stored: Arc<Documents<T>>,
    written: BTreeMap<String, T>,
    /// Number of documents that can be added; `None` without a coordinator.
    capacity: Option<usize>,
    context_check: Option<ContextCheck<T>>,
    features: Features,
}

impl<T: Document> Draft<T> {
    /// Returns the effect that [`Registry::put`] would have.
    pub(crate) fn put(
        &mut self,
        name: &impl Key,
        mut document: T,
    ) -> Result<PlanResult, RegistryError> {
        let before = self.written.get(name.as_str()).or(self.stored.entries.get(name.as_str()));
        let mut after = json!(document);
        if T::restore_secrets(&mut after, &json!(before)) {
            document = decode::<T>(after.clone()).map_err(RegistryError::Invalid)?.into_known();
        }
        // A stored document needs no write, even if it predates a stricter check.
        let is_changed = before != Some(&document);
        if is_changed {
            document.check_new(self.features).map_err(RegistryError::Invalid)?;
            if let Some(check) = &self.context_check {
                check(name.as_str(), &document, &[&self.stored.entries, &self.written])
                    .map_err(RegistryError::Invalid)?;
            }
        }
        let capacity = self.capacity.ok_or(RegistryError::NoCoordinator)?;
        if before.is_none() {
            self.capacity = Some(capacity.checked_sub(1).ok_or(RegistryError::TooMany)?);
        }
        let mut before = before.map(|before| json!(before));
        if let Some(before) = &mut before
            && is_changed
            && !self.written.contains_key(name.as_str())
        {
            // The write also removes the fields that a newer version has stored.
            for field in self.stored.ignored.get(name.as_str()).into_iter().flatten() {
                field.restore(before);
            }
        }
        T::hide_secrets(&mut after, before.as_ref());
        if let Some(before) = &mut before {
            T::hide_secrets(before, None);
        }
        let result = PlanResult::accepted(before.as_ref(), &after);
        self.written.insert(name.as_str().to_owned(), document);
        Ok(result)
    }
}

/// A change to some fields of a document.
pub(crate) struct Update<'a, T> {
    /// `None` replaces the document with `initial`.
    pub patch: Option<&'a MergePatch>,
    /// The top-level fields that `patch` replaces. It is merged into the others.
    pub replaced: &'a [&'a str],
    /// The document to create if there is none.
    pub initial: Option<&'a T>,
}

impl<T: Document> Update<'_, T> {
    /// Returns the changed document and its JSON. The JSON is patched separately so that it keeps the
    /// fields that a newer version has written.
    fn apply(&self, stored: &[u8]) -> Result<(T, Value), RegistryError> {
        let stored = parse_json(stored).map(T::from_stored);
        let (mut document, mut json) = self.merge_into(stored.clone())?;
        if T::restore_secrets(&mut json, &stored.unwrap_or_default()) {
            document = decode::<T>(json.clone()).map_err(RegistryError::Invalid)?.into_known();
        }
        Ok((document, json))
    }

    fn merge_into(&self, json: Result<Value, String>) -> Result<(T, Value), RegistryError> {
        let mut fields = json.iter().filter_map(Value::as_object).flat_map(Map::keys);
        let keeps_nothing =
            self.patch.is_none() || fields.all(|field| self.replaced.contains(&field.as_str()));
        if keeps_nothing && let Some(initial) = self.initial {
            // This also repairs a document that cannot be decoded.
            return Ok((initial.clone(), json!(initial)));
        }
        let json = json.map_err(RegistryError::Undecodable)?;
        let current = decode::<T>(json.clone()).map_err(RegistryError::Undecodable)?.into_known();
        let Some(patch) = self.patch else { return Ok((current, json)) };
        let patch = merge_patch::replacing(&json!(current), patch.document(), self.replaced);
        let patch = MergePatch::new(patch);
        let document = patch.apply(&current).map_err(RegistryError::Patch)?;
        Ok((document, patch.apply(&json).map_err(RegistryError::Patch)?))
    }
}

/// Executes `write` if `key` still has the mod revision `expected`, and then returns the new revision.
async fn swap(
    etcd: &Etcd,
    key: &str,
    expected: i64,
    write: TxnOp,
) -> Result<Option<i64>, RegistryError> {
    let request = TxnRequest {
        compare: vec![Compare::unchanged(key, expected)],
        success: vec![write],
        failure: Vec::new(),
    };
    let reply = etcd.txn(&request).await.map_err(write_error)?;
    Ok(reply.succeeded.then_some(reply.header.revision))
}

/// Returns the tag of a stored document. That of an invalid one matches no response.
fn stored_tag<T: Document>(stored: &[u8]) -> ETag {
    match parse_json(stored).map(T::from_stored).and_then(decode::<T>) {
        Ok(document) => ETag::of(&document.into_known()),
        Err(error) => ETag::of(&error),
    }
}

fn write_error(error: client::Error) -> RegistryError {
    match error.outcome {
        Outcome::NotDone => not_applied(error),
        Outcome::Unknown => RegistryError::Indeterminate(error),
    }
}

/// Classifies a failed read, or a write that certainly had no effect.
fn not_applied(error: client::Error) -> RegistryError {
    match error.status {
        Some(_) => RegistryError::Rejected(error),
        None => RegistryError::Unreachable(error),
    }
}

fn credentials_hint(error: &client::Error) -> &'static str {
    match error.status {
        Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            " (check the gateway's coordinator.token_file or coordinator.user)"
        }
        _ => "",
    }
}

async fn follow<T: Document>(
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    prefix: &'static str,
    features: Features,
    invalid: Gauge,
    publish: watch::Sender<Arc<Documents<T>>>,
) {
    let mut before = Arc::default();
    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        let documents = decode_snapshot(&snapshot, prefix, features, &before, &publish.borrow());
        before = snapshot;
        invalid.set_count(documents.invalid.len() as u64);
        publish.send_if_modified(|current| {
            let changed = **current != documents;
            *current = Arc::new(documents);
            changed
        });
        if snapshots.changed().await.is_err() {
            return;
        }
    }
}

/// Decodes a snapshot. Entries that are unchanged since `before` are taken from `previous`.
fn decode_snapshot<T: Document>(
    snapshot: &Snapshot,
    prefix: &str,
    features: Features,
    before: &Snapshot,
    previous: &Documents<T>,
) -> Documents<T> {
    let Snapshot { revision, connected, .. } = *snapshot;
    let mut documents = Documents { revision, connected, ..Documents::default() };
    for (key, kv) in &snapshot.entries {
        let name = String::from_utf8_lossy(key.strip_prefix(prefix.as_bytes()).unwrap_or(key));
        if before.entries.get(key) == Some(kv) {
            documents.copy_from(previous, &name);
            continue;
        }
        match decode_document::<T>(&name, &kv.value, features) {
            Ok(document) => {
                if !document.unknown_fields().is_empty() {
                    documents.ignored.insert(name.to_string(), document.unknown_fields().to_vec());
                }
                documents.entries.insert(name.into_owned(), document.into_known());
            }
            Err(error) => {
                // The last valid version stays in effect, unless that would be unsafe.
                let substitute = safe_substitute::<T>(&name, &kv.value);
                let last_valid = previous.entries.get(&*name);
                let keeps_previous = substitute.is_none() && last_valid.is_some();
                tracing::error!(prefix, %name, error, keeps_previous, "ignoring an invalid definition");
                if let Some(document) = substitute.or_else(|| last_valid.cloned()) {
                    documents.entries.insert(name.to_string(), document);
                }
                documents.invalid.insert(name.into_owned(), error);
            }
        }
    }
    documents
}

/// Returns the document that [`Document::in_place_of`] puts in place of an invalid one.
fn safe_substitute<T: Document>(name: &str, invalid: &[u8]) -> Option<T> {
    if T::check_key(name).is_err() {
        return None;
    }
    let json = parse_json(invalid).map(T::from_stored).unwrap_or_default();
    T::in_place_of(&json)
}

fn decode_document<T: Document>(
    name: &str,
    text: &[u8],
    features: Features,
) -> Result<WithUnknownFields<T>, String> {
    T::check_key(name)?;
    let document = decode::<T>(T::from_stored(parse_json(text)?))?;
    document.check(features)?;
    if let Some(reason) = document.warning() {
        tracing::warn!(name, reason, "a stored definition is probably wrong");
    }
    Ok(document)
}

fn parse_json(text: &[u8]) -> Result<Value, String> {
    decode_json(text).map_err(|problem| problem.details().detail.clone())
}

/// Decodes a document that a newer version may have stored. The error names the invalid field.
fn decode<T: Document>(json: Value) -> Result<WithUnknownFields<T>, String> {
    let document = WithUnknownFields::<T>::from_value(json).map_err(|error| error.to_string())?;
    for field in document.unknown_fields() {
        let mut parents = field.parents();
        if parents.next().is_some_and(|object| T::STRICT_OBJECTS.contains(&object)) {
            return Err(format!("{field}: unknown field `{}`", field.name()));
        }
    }
    Ok(document)
}

#[cfg(test)]
mod tests {
    use api::gateway::latest::RouteSpec;

    use super::*;

    #[test]
    fn unknown_field_is_ignored_unless_it_may_restrict_access() {
        let known = json!({
            "match": { "host": "a" }, "dns": "https://b:1", "tls": {}, "auth": { "tokens": {} },
            "policy": { "split": [{ "service": "t", "weight": 5 }] },
        });
        let with_unknown_field_in = |object: &str| {
            let mut route = known.clone();
            route.pointer_mut(object).unwrap()["new"] = json!(1);
            decode::<RouteSpec>(route).map(WithUnknownFields::into_known)
        };
        let expected: RouteSpec = serde_json::from_value(known.clone()).unwrap();
        for object in ["", "/policy", "/policy/split/0"] {
            assert_eq!(with_unknown_field_in(object), Ok(expected.clone()), "{object}");
        }
        for object in ["/match", "/tls", "/auth", "/auth/tokens"] {
            let error = with_unknown_field_in(object).unwrap_err();
            assert!(error.ends_with(".new: unknown field `new`"), "{object}: {error}");
        }
    }
}
