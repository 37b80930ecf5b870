//! `/v1/snapshot`: downloads a backup.

use api::coordinator::REVISION_HEADER;
use api::problem::Code;
use axum::Router;
use axum::body::Body;
use axum::extract::RawQuery;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use chassis::problem::Problem;
use chassis::routing::get;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};

use super::openapi_parts::{Binary, ConsistencyQuery};
use super::params::{Params, invalid};
use super::{App, Authenticated};
use crate::backup::source::{self, Freshness};
use crate::backup::{Backup, BackupStartError, Chunk, Interrupted, Padding};

/// The SHA-256 of the backup, which also is its last 32 bytes.
const CHECKSUM_HEADER: &str = "x-checksum-sha256";

pub(super) fn router() -> Router<App> {
    Router::new().route(api::coordinator::SNAPSHOT, get(snapshot))
}

/// Download a backup
///
/// Streams the whole store at one revision, for `quartet-coordinator restore`, without blocking
/// writes. The backup includes users and password hashes.
///
/// The last 32 bytes are the SHA-256 of everything before them, which is also sent in
/// `x-checksum-sha256`. `restore` rejects an incomplete backup.
///
/// The backup contains every acknowledged write. A node that cannot confirm this with a quorum
/// rejects the request, unless it asks for a stale backup.
#[utoipa::path(get, path = "/v1/snapshot", tag = "cluster",
    params(
        ("stale" = Option<bool>, Query,
            description = "Return this node's own state without contacting other members. It may \
            lack acknowledged writes. Default: false."),
        ConsistencyQuery,
    ),
    responses(
        (status = 200, body = inline(Binary), content_type = "application/octet-stream",
            description = "The backup. `x-revision` has its revision."),
        (status = 503, description = "`no-leader`: this node cannot reach a quorum, and either the \
            request is not for a stale backup or the node has no data. `overloaded`: this node is \
            already streaming 4 backups."),
    ))]
pub(super) async fn snapshot(
    Authenticated(app): Authenticated,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let backup = start(&app, freshness(query.as_deref())?, Padding::None).await?;
    let checksum: String = backup.checksum.iter().map(|byte| format!("{byte:02x}")).collect();
    let name = format!("attachment; filename=\"coordinator-{}.backup\"", backup.revision);
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, backup.len().to_string()),
        (header::CONTENT_DISPOSITION, name),
    ];
    let backup_headers =
        [(REVISION_HEADER, backup.revision.to_string()), (CHECKSUM_HEADER, checksum)];
    let body = Body::from_stream(chunks(&app, backup).map_ok(|chunk| chunk.bytes));
    Ok((headers, backup_headers, body).into_response())
}

/// Authorizes the caller and starts a backup.
pub(super) async fn start(
    app: &App,
    freshness: Freshness,
    padding: Padding,
) -> Result<Backup, BackupStartError> {
    let store = source::select(app.coordinator(), app.groups(), freshness).await?;
    Backup::start(&app.inner.backups, store, padding).await
}

/// Streams the contents of a backup. The stream fails if it keeps too much compacted history in
/// memory.
pub(super) fn chunks(
    app: &App,
    backup: Backup,
) -> impl Stream<Item = Result<Chunk, Interrupted>> + Send + use<> {
    let chunks = app.coordinator().pins().abortable(backup.revision, backup.chunks());
    chunks.map(|chunk| chunk.unwrap_or(Err(Interrupted)))
}

/// Reads `stale` and `consistency`. Other parameters are ignored, for compatibility.
pub(super) fn freshness(query: Option<&str>) -> Result<Freshness, Problem> {
    let params = Params::parse_known(query, &["stale", "consistency"])?;
    let is_stale = params.flag("stale")?;
    let is_serializable = params.is_serializable()?;
    if is_stale && !is_serializable && params.bytes("consistency").is_some() {
        return Err(invalid("stale=true contradicts a linearizable `consistency`; send only one"));
    }
    Ok(if is_stale || is_serializable { Freshness::Stale } else { Freshness::Linearizable })
}

impl From<BackupStartError> for Problem {
    fn from(error: BackupStartError) -> Self {
        match &error {
            BackupStartError::TooMany => Self::from_error(Code::Overloaded, &error),
            BackupStartError::NotCaughtUp | BackupStartError::NoData => {
                Self::from_error(Code::NoLeader, &error)
            }
            BackupStartError::Coordinator(failure) => (*failure).into(),
            BackupStartError::Failed(_) | BackupStartError::Log(_) => Self::internal(&error),
        }
    }
}
