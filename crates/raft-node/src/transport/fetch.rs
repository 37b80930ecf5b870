//! Fetches a snapshot from a peer, across broken connections.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use consensus::{GroupId, Index, NodeId, Term};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming as IncomingBody;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use storage::snapshot::{SnapshotError, SnapshotStore, StagedSnapshot};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::backoff::Backoff;
use super::connect::{Address, LinkError, words};
use super::idle_timeout::heard_within;
use super::{Transport, service, snapshots};
use crate::state_machine::snapshot_data::FetchedSnapshot;

/// Attempts in a row that bring nothing new before the fetch is given up.
const FRUITLESS_MAX: u32 = 8;
/// Times that a whole snapshot may arrive damaged.
const DAMAGED_MAX: u32 = 2;
/// The longest wait before the second attempt.
const BACKOFF_FIRST: Duration = Duration::from_millis(50);
/// Received bytes that are held in memory. A larger snapshot is staged in a file.
const MAX_BUFFER_BYTES: usize = 4 << 20;

/// Why a snapshot was not fetched.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    /// The source is no peer (any more).
    #[error("node {0} is not a peer")]
    UnknownPeer(NodeId),
    /// The source does not have this snapshot (any more). A newer one will be offered.
    #[error("the peer does not have the snapshot: {detail}")]
    Gone {
        /// What it says.
        detail: String,
    },
    /// The source will not serve it.
    #[error("the peer rejected the request with status {status}: {detail}")]
    Refused {
        /// Its answer.
        status: u16,
        /// What it says.
        detail: String,
    },
    /// It exceeds `max_snapshot_bytes`.
    #[error("the snapshot is {len} bytes, but the limit is {max}")]
    TooLarge {
        /// Its length in bytes.
        len: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// It does not have its checksum, more than once.
    #[error("the snapshot repeatedly failed its checksum; the peer's disk may be failing")]
    Damaged,
    /// The staged file cannot be written.
    #[error(transparent)]
    Disk(#[from] SnapshotError),
    /// This node stops.
    #[error("this node is shutting down")]
    Stopped,
    /// Connections fail or break, without progress.
    #[error("the snapshot transfer made no progress in {FRUITLESS_MAX} attempts")]
    GaveUp {
        /// The last one's end.
        #[source]
        cause: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// How one attempt ended, if not with the whole snapshot.
enum Broken {
    /// For good.
    Final(FetchError),
    /// What has come so far is of another snapshot.
    Changed,
    /// Another attempt may go on from here.
    Retry(Box<dyn std::error::Error + Send + Sync>),
}

impl From<LinkError> for Broken {
    fn from(error: LinkError) -> Self {
        Self::Retry(error.into())
    }
}

/// What has come so far.
#[derive(Default)]
struct Partial {
    staged: Option<StagedSnapshot>,
    /// The bytes that follow those in `staged`.
    buffer: BytesMut,
    about: Option<About>,
}

/// What the source says about the snapshot.
struct About {
    etag: HeaderValue,
    term: Term,
    len: u64,
    crc: u32,
}

impl Transport {
    /// Fetches the snapshot of a group as of `index` from a peer. Goes on where a
    /// connection broke off, and checks the whole. It may take long; dropping the future ends it.
    ///
    /// # Errors
    ///
    /// When the peer does not have it, or there is no progress.
    pub(crate) async fn fetch(
        &self,
        from: NodeId,
        group: GroupId,
        index: Index,
    ) -> Result<FetchedSnapshot, FetchError> {
        tokio::select! {
            biased;
            () = self.shared.stop.cancelled() => Err(FetchError::Stopped),
            fetched = self.fetch_whole(from, group, index) => fetched,
        }
    }

    async fn fetch_whole(
        &self,
        from: NodeId,
        group: GroupId,
        index: Index,
    ) -> Result<FetchedSnapshot, FetchError> {
        let mut partial = Partial::default();
        let mut backoff = Backoff::default();
        let (mut fruitless, mut damaged) = (0, 0);
        loop {
            let before = partial.len();
            let cause = match self.attempt(from, (group, index), &mut partial).await {
                Ok(()) => match std::mem::take(&mut partial).finish(index).await? {
                    Some(snapshot) => return Ok(snapshot),
                    None if damaged == DAMAGED_MAX => return Err(FetchError::Damaged),
                    None => {
                        damaged += 1;
                        tracing::warn!(peer = %from, %group, "fetched snapshot is corrupt");
                        continue;
                    }
                },
                Err(Broken::Final(error)) => return Err(error),
                Err(Broken::Changed) => {
                    partial = Partial::default();
                    "the snapshot changed during the transfer".into()
                }
                Err(Broken::Retry(cause)) => cause,
            };
            fruitless = if before < partial.len() { 0 } else { fruitless + 1 };
            if fruitless == FRUITLESS_MAX {
                return Err(FetchError::GaveUp { cause });
            }
            if fruitless == 0 {
                backoff.reset();
            }
            let got = partial.len();
            tracing::info!(peer = %from, %group, got, %cause, "snapshot transfer interrupted");
            let wait = backoff.next(BACKOFF_FIRST, self.shared.config.backoff_max);
            tokio::time::sleep(wait).await;
        }
    }

    /// One connection's worth.
    async fn attempt(
        &self,
        from: NodeId,
        (group, index): (GroupId, Index),
        partial: &mut Partial,
    ) -> Result<(), Broken> {
        let peer = self.shared.peer(from);
        let peer = peer.ok_or(Broken::Final(FetchError::UnknownPeer(from)))?;
        let address = Address::of(&peer.url.borrow())?;
        let limit = self.shared.config.connect_timeout;
        let socket = address.dial(&self.shared.config.trust, limit).await?;
        let opened = http1::handshake(TokioIo::new(socket)).await;
        let (mut sender, connection) = opened.map_err(LinkError::from)?;
        let _connection = AbortOnDropHandle::new(self.shared.tasks.spawn(async move {
            // Its end shows at the body.
            let _ = connection.await;
        }));
        let request =
            self.request(from, &address.authority, snapshots::path(group, index), partial);
        let answer = timeout(limit, sender.send_request(request)).await;
        let answer = answer.map_err(|_elapsed| LinkError::Timeout)?.map_err(LinkError::from)?;
        let mut body = self.begin(answer, partial).await?;
        loop {
            let next = heard_within(self.shared.config.silence, body.frame()).await;
            let Some(frame) = next.ok_or(LinkError::Silent)? else { break };
            let data = frame.map_err(LinkError::from)?.into_data().unwrap_or_default();
            self.shared.taken.take(data.len()).await;
            partial.buffer.extend_from_slice(&data);
            if partial.buffer.len() >= MAX_BUFFER_BYTES {
                partial.spill(&self.shared.snapshots, group).await.map_err(Broken::Final)?;
            }
            peer.metrics.snapshot_received_bytes.add(data.len() as u64);
        }
        let len = partial.about.as_ref().map_or(0, |about| about.len);
        match partial.len().cmp(&len) {
            std::cmp::Ordering::Equal => Ok(()),
            std::cmp::Ordering::Less => Err(Broken::Retry("the response body is truncated".into())),
            std::cmp::Ordering::Greater => Err(Broken::Changed),
        }
    }

    fn request(
        &self,
        to: NodeId,
        authority: &str,
        path: String,
        partial: &Partial,
    ) -> Request<Empty<Bytes>> {
        let config = &self.shared.config;
        let mut request = Request::get(path)
            .header(header::HOST, authority)
            .header(service::CLUSTER, format!("{:016x}", config.cluster))
            .header(service::TO, format!("{:016x}", to.0))
            .header(snapshots::FROM, format!("{:016x}", config.node.0));
        if let Some(about) = partial.about.as_ref().filter(|_| partial.len() > 0) {
            request = request
                .header(header::RANGE, format!("bytes={}-", partial.len()))
                .header(header::IF_MATCH, &about.etag);
        }
        request.body(Empty::new()).expect("the request parts are valid")
    }

    /// Looks at the head of an answer.
    async fn begin(
        &self,
        answer: Response<IncomingBody>,
        partial: &mut Partial,
    ) -> Result<IncomingBody, Broken> {
        let (head, body) = answer.into_parts();
        let malformed = || Broken::Retry("the snapshot response headers are invalid".into());
        match head.status {
            StatusCode::OK => {
                let about = About::parse(&head.headers).ok_or_else(malformed)?;
                let max = self.shared.config.max_snapshot_bytes;
                if about.len > max {
                    return Err(Broken::Final(FetchError::TooLarge { len: about.len, max }));
                }
                *partial = Partial { about: Some(about), ..Partial::default() };
                Ok(body)
            }
            // It was asked to be the same snapshot, from here on.
            StatusCode::PARTIAL_CONTENT if partial.len() > 0 => Ok(body),
            StatusCode::PRECONDITION_FAILED | StatusCode::RANGE_NOT_SATISFIABLE => {
                Err(Broken::Changed)
            }
            status => {
                let limit = self.shared.config.connect_timeout;
                let detail = timeout(limit, words(body)).await.unwrap_or_default();
                Err(match status {
                    StatusCode::NOT_FOUND | StatusCode::GONE => {
                        Broken::Final(FetchError::Gone { detail })
                    }
                    status if status.is_client_error() => {
                        let status = status.as_u16();
                        Broken::Final(FetchError::Refused { status, detail })
                    }
                    status => LinkError::Status { status, detail }.into(),
                })
            }
        }
    }
}

impl About {
    fn parse(headers: &HeaderMap) -> Option<Self> {
        let text = |name| headers.get(name)?.to_str().ok();
        Some(Self {
            etag: headers.get(header::ETAG)?.clone(),
            term: Term(text(snapshots::TERM)?.parse().ok()?),
            len: text(header::CONTENT_LENGTH)?.parse().ok()?,
            crc: u32::from_str_radix(text(snapshots::CRC)?, 16).ok()?,
        })
    }
}

impl Partial {
    fn len(&self) -> u64 {
        self.staged.as_ref().map_or(0, StagedSnapshot::body_len) + self.buffer.len() as u64
    }

    /// Moves the buffer to the staged file.
    async fn spill(
        &mut self,
        store: &Arc<SnapshotStore>,
        group: GroupId,
    ) -> Result<(), FetchError> {
        let (store, staged) = (Arc::clone(store), self.staged.take());
        let bytes = self.buffer.split();
        let append = move || {
            let mut staged = staged.map_or_else(|| store.stage(group), Ok)?;
            staged.append(&bytes)?;
            Ok(staged)
        };
        self.staged = Some(on_disk(append).await?);
        Ok(())
    }

    /// The snapshot, or `None` if its checksum differs from that of the source.
    async fn finish(self, index: Index) -> Result<Option<FetchedSnapshot>, FetchError> {
        let Self { buffer, staged, about } = self;
        let Some(About { term, crc, .. }) = about else { return Ok(None) };
        let Some(mut staged) = staged else {
            let is_intact = crc32c::crc32c(&buffer) == crc;
            return Ok(is_intact.then(|| FetchedSnapshot::Memory(buffer.freeze())));
        };
        let seal = move || {
            staged.append(&buffer)?;
            if staged.crc() != crc {
                return Ok(None);
            }
            let file = staged.seal(index, term)?;
            Ok(Some(FetchedSnapshot::Staged(Arc::new(staged), file)))
        };
        on_disk(seal).await
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, FetchError> {
    Ok(tokio::task::spawn_blocking(work).await.map_err(|_stopping| FetchError::Stopped)??)
}
