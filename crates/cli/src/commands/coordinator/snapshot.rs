//! `quartet coordinator snapshot`.

use std::path::Path;

use serde_json::json;

use super::super::Session;
use super::super::download::{self, ChecksumVerifier};

/// The start of a coordinator backup, without its format version.
const MAGIC: &[u8] = b"QTCOORD";

pub(super) async fn save(session: &Session, file: &Path, stale: bool) -> anyhow::Result<()> {
    let request = session.coordinator()?.requests().snapshot(stale);
    let saved = download::save(request, file, ChecksumVerifier::new("coordinator", MAGIC)).await?;
    let text = format!("saved a snapshot to {}", file.display());
    saved.report(session, &text, &json!({ "file": file.to_string_lossy() }))
}
