//! Methods and routes: documents in the coordinator, so that every gateway has the same ones.
//!
//! A document is acknowledged when the coordinator has it on disk; this gateway then waits until
//! it sees the change itself, so that a caller's next request finds it.
//!
//! Others may write there, too, such as gateways of another version. A document that cannot be used changes
//! nothing: the last one under its key that could be stays.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::Name;
use chassis::extract::MergePatch;
use chassis::problem::Problem;
use client::Outcome;
use client::etcd::{Compare, DeleteRequest, Etcd, Mirror, PutRequest, Snapshot, TxnOp, TxnRequest};
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use telemetry::metrics::Gauge;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::routing::lenient;

/// How long a writer waits to see its own write.
const VISIBLE_WITHIN: Duration = Duration::from_secs(2);
/// How long a first reader waits for the coordinator's first answer.
const FIRST_WITHIN: Duration = Duration::from_secs(2);
/// Compare-and-swap attempts of one patch. Each lost attempt means that another write succeeded.
const PATCH_ATTEMPTS: usize = 100;
/// Most documents of one kind.
pub(crate) const MAX_DOCUMENTS: usize = 10_000;

/// The documents under one prefix, as of one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Documents<T> {
    /// Zero until the coordinator answered.
    pub revision: i64,
    /// Whether this is up to date.
    pub connected: bool,
    pub entries: BTreeMap<String, T>,
    /// Why the newest document of a name has no effect.
    pub refused: BTreeMap<String, String>,
}

impl<T> Default for Documents<T> {
    fn default() -> Self {
        let (entries, refused) = (BTreeMap::new(), BTreeMap::new());
        Self { revision: 0, connected: false, entries, refused }
    }
}

/// Reads and writes the documents of one kind. Clones share them.
pub(crate) struct Registry<T> {
    prefix: &'static str,
    etcd: Option<Etcd>,
    documents: watch::Receiver<Arc<Documents<T>>>,
}

impl<T> Clone for Registry<T> {
    fn clone(&self) -> Self {
        Self { prefix: self.prefix, etcd: self.etcd.clone(), documents: self.documents.clone() }
    }
}

/// Why a document was not read, written or deleted.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error(
        "routes and methods are stored in the coordinator, but none is configured; set \
         coordinator.endpoints and restart the gateway (routes can also be defined in routes_file)"
    )]
    NoCoordinator,
    #[error("cannot reach the coordinator: {0}")]
    Unreachable(client::Error),
    #[error("the coordinator rejected the gateway's request{}: {}", credentials_hint(.0), .0)]
    Rejected(client::Error),
    #[error("the gateway has not yet loaded its state from the coordinator; retry shortly")]
    NotYetKnown,
    #[error("the coordinator may or may not have stored the change; retry it: {0}")]
    Indeterminate(client::Error),
    #[error("the limit of {MAX_DOCUMENTS} routes or methods is reached; delete unused ones first")]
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

/// What a write did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Written {
    Created,
    Replaced,
}

/// What a document can be.
pub(crate) trait Document:
    Serialize + DeserializeOwned + Clone + PartialEq + Send + Sync + 'static
{
    /// Checks what the type cannot say, whoever has written it.
    ///
    /// # Errors
    ///
    /// What is wrong with it.
    fn check(&self) -> Result<(), String>;

    /// Checks what is to be stored, which may have to fulfil more than what is there.
    ///
    /// # Errors
    ///
    /// What is wrong with it.
    fn check_new(&self) -> Result<(), String> {
        self.check()
    }
}

impl<T: Document> Registry<T> {
    /// Follows the documents under `prefix`, which `mirror` has. Without a coordinator there are none.
    /// `refused` shows how many have no effect.
    pub(crate) fn start(
        (etcd, mirror): (Option<Etcd>, Option<Mirror>),
        (prefix, refused): (&'static str, Gauge),
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        let (publish, documents) = watch::channel(Arc::default());
        if let Some(mirror) = mirror {
            let stop = stop.clone();
            tasks.spawn(async move {
                let following = follow(mirror.watch(), (prefix, refused), publish);
                stop.run_until_cancelled(following).await;
            });
        }
        Self { prefix, etcd, documents }
    }

    /// The newest state, and every one after it.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Documents<T>>> {
        self.documents.clone()
    }

    /// The newest state.
    pub(crate) fn now(&self) -> Arc<Documents<T>> {
        self.documents.borrow().clone()
    }

    /// The documents, once the coordinator has answered for the first time.
    ///
    /// # Errors
    ///
    /// When it has not, and nobody can say whether there are any.
    pub(crate) async fn known(&self) -> Result<Arc<Documents<T>>, RegistryError> {
        let Some(etcd) = &self.etcd else { return Ok(self.now()) };
        let mut documents = self.documents.clone();
        let known = documents.wait_for(|documents| documents.revision > 0);
        // The mirror only logs its failures, so a direct read finds the cause to report.
        let mut cause = None;
        let probe = async {
            cause = Box::pin(etcd.get(self.prefix.as_bytes())).await.err();
            std::future::pending().await
        };
        let known = tokio::select! {
            biased;
            known = tokio::time::timeout(FIRST_WITHIN, known) => {
                known.ok().and_then(|known| Some(known.ok()?.clone()))
            }
            never = probe => never,
        };
        known.ok_or_else(|| cause.map_or(RegistryError::NotYetKnown, not_applied))
    }

    /// Stores a document. It is durable, and visible here, when this returns.
    ///
    /// # Errors
    ///
    /// See [`RegistryError`].
    pub(crate) async fn put(&self, name: &Name, document: &T) -> Result<Written, RegistryError> {
        document.check_new().map_err(RegistryError::Invalid)?;
        let etcd = self.etcd.as_ref().ok_or(RegistryError::NoCoordinator)?;
        let known = self.known().await?;
        let existed = known.entries.contains_key(name.as_str());
        if !existed && known.entries.len() >= MAX_DOCUMENTS {
            return Err(RegistryError::TooMany);
        }
        let text = serde_json::to_vec(document).expect("documents serialize to JSON");
        let request = PutRequest::new(self.key(name), text);
        let header = etcd.put(&request).await.map_err(failed)?;
        self.visible(header.revision).await;
        Ok(if existed { Written::Replaced } else { Written::Created })
    }

    /// Applies a merge patch atomically and returns the result, or `None` if the document does not
    /// exist. If another writer gets in between, the patch is applied again to its version.
    ///
    /// # Errors
    ///
    /// See [`RegistryError`].
    pub(crate) async fn patch(
        &self,
        name: &Name,
        patch: &MergePatch,
    ) -> Result<Option<T>, RegistryError> {
        let etcd = self.etcd.as_ref().ok_or(RegistryError::NoCoordinator)?;
        let key = self.key(name);
        for _ in 0..PATCH_ATTEMPTS {
            let Some(stored) = etcd.get(key.as_bytes()).await.map_err(not_applied)? else {
                return Ok(None);
            };
            let (document, json) = patched(&stored.value, patch)?;
            let request = TxnRequest {
                compare: vec![Compare::unchanged(key.as_str(), stored.mod_revision)],
                success: vec![TxnOp::Put(PutRequest::new(key.as_str(), json.to_string()))],
                failure: Vec::new(),
            };
            let reply = etcd.txn(&request).await.map_err(failed)?;
            if reply.succeeded {
                self.visible(reply.header.revision).await;
                return Ok(Some(document));
            }
        }
        Err(RegistryError::Contended)
    }

    /// Deletes a document. `false`: there was none.
    ///
    /// # Errors
    ///
    /// See [`RegistryError`].
    pub(crate) async fn delete(&self, name: &str) -> Result<bool, RegistryError> {
        let etcd = self.etcd.as_ref().ok_or(RegistryError::NoCoordinator)?;
        let existed = self.now().entries.contains_key(name);
        let request = DeleteRequest::key(format!("{}{name}", self.prefix));
        let reply = etcd.delete(&request).await.map_err(failed)?;
        if reply.deleted > 0 {
            self.visible(reply.header.revision).await;
        }
        // When its first answer was lost and it was sent again, it deleted nothing.
        Ok(reply.deleted > 0 || existed)
    }

    fn key(&self, name: &Name) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Waits until this gateway sees `revision`. If its watch is broken, the others may already.
    async fn visible(&self, revision: i64) {
        let mut documents = self.documents.clone();
        let seen = documents.wait_for(|documents| revision <= documents.revision);
        if tokio::time::timeout(VISIBLE_WITHIN, seen).await.is_err() {
            tracing::warn!(
                revision,
                "the coordinator stored a change, but its watch event has not arrived"
            );
        }
    }
}

/// Returns the patched document and the JSON to store. The JSON is patched separately so that it
/// keeps the fields that a newer version has written.
fn patched<T: Document>(stored: &[u8], patch: &MergePatch) -> Result<(T, Value), RegistryError> {
    let current: T = lenient::read(stored).map_err(RegistryError::Undecodable)?;
    let document: T = patch.apply(&current).map_err(RegistryError::Patch)?;
    document.check_new().map_err(RegistryError::Invalid)?;
    let json: Value = lenient::read(stored).map_err(RegistryError::Undecodable)?;
    Ok((document, patch.apply(&json).map_err(RegistryError::Patch)?))
}

/// Classifies a failed write.
fn failed(error: client::Error) -> RegistryError {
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
    (prefix, refused): (&'static str, Gauge),
    publish: watch::Sender<Arc<Documents<T>>>,
) {
    let mut before = Arc::default();
    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        let documents = read(&snapshot, prefix, (&before, &publish.borrow()));
        before = snapshot;
        refused.set_count(documents.refused.len() as u64);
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

/// The documents of a snapshot, given the one `before` and what was `known` then.
fn read<T: Document>(
    snapshot: &Snapshot,
    prefix: &str,
    (before, known): (&Snapshot, &Documents<T>),
) -> Documents<T> {
    let Snapshot { revision, connected, .. } = *snapshot;
    let mut documents = Documents { revision, connected, ..Documents::default() };
    for (key, kv) in &snapshot.entries {
        let name = String::from_utf8_lossy(key.strip_prefix(prefix.as_bytes()).unwrap_or(key));
        let is_new = before.entries.get(key) != Some(kv);
        let fault = match is_new.then(|| document(&name, &kv.value)) {
            Some(Ok(document)) => {
                documents.entries.insert(name.into_owned(), document);
                continue;
            }
            Some(Err(fault)) => {
                let has_old = known.entries.contains_key(&*name);
                tracing::error!(prefix, %name, error = fault, keeps_previous = has_old, "ignoring an invalid definition");
                Some(fault)
            }
            None => known.refused.get(&*name).cloned(),
        };
        let last = known.entries.get(&*name).cloned();
        documents.entries.extend(last.map(|last| (name.to_string(), last)));
        documents.refused.extend(fault.map(|fault| (name.into_owned(), fault)));
    }
    documents
}

fn document<T: Document>(name: &str, text: &[u8]) -> Result<T, String> {
    name.parse::<Name>().map_err(|error| error.to_string())?;
    let document: T = lenient::read(text)?;
    document.check()?;
    Ok(document)
}
