//! `quartet coordinator snapshot`.

use std::path::Path;

use api::coordinator::SNAPSHOT;
use serde_json::json;

use super::super::Session;
use super::super::download::{self, ChecksumVerifier};
use crate::cluster::Service;
use crate::url::query;

/// The start of a coordinator backup, without its format version.
const MAGIC: &[u8] = b"QTCOORD";

pub(super) async fn save(session: &Session, file: &Path, stale: bool) -> anyhow::Result<()> {
    let url =
        session.url(Service::Coordinator, SNAPSHOT) + &query(&[download::stale_parameter(stale)]);
    let saved =
        download::save(session, &url, file, ChecksumVerifier::new("coordinator", MAGIC)).await?;
    let text = format!("saved a snapshot to {}", file.display());
    saved.report(session, &text, &json!({ "file": file.to_string_lossy() }))
}
