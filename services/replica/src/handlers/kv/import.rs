//! `POST /v1/import`: writes or compares one key of an archive.

use std::sync::Arc;

use api::problem::Code;
use api::replica::{AckLevel, MAX_NAME_BYTES, Written};
use archive::extract::KeyImport;
use archive::partial::LargeKeyStep;
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use chassis::extract::Body;
use chassis::problem::Problem;
use http::HeaderValue;
use http::request::Parts;
use redis::elements::is_header;
use replication::command::{Record, Space};

use super::write::{WriteCall, execute, idempotent_request, single_key_write};
use crate::archiving::import::{Import, MALFORMED, NO_UPLOAD, stored_record};
use crate::handlers::Result;
use crate::handlers::archive::ArchiveFrames;
use crate::handlers::input::{self, Call, Key};
use crate::handlers::openapi::{ConditionProblem, WriteHeaders, WriteProblems};
use crate::replica::ReplicaHandle;
use crate::write::Action;

/// Import a key of an archive
///
/// Writes one key in its stored form, uploads elements of a Redis collection, or compares them with the
/// stored ones. `quartet backup restore-into` calls it. The request is a binary frame of the archive
/// protocol.
#[utoipa::path(
    post, path = "/v1/import", tag = "replication", operation_id = "import_key",
    request_body(content = ArchiveFrames, content_type = "application/octet-stream",
        description = "The key, and the step of its import."),
    params(WriteHeaders),
    responses(
        (status = 200, body = bool, content_type = "application/json",
            description = "`true`, unless a comparison has found a difference."),
        WriteProblems, ConditionProblem
    )
)]
pub(crate) async fn import(
    State(replica): State<ReplicaHandle>,
    parts: Parts,
    Body(body): Body,
) -> Result<Response> {
    let request: KeyImport = archive::read(&mut &body[..]).map_err(|_undecodable| malformed())?;
    let (KeyImport::Compare { record, .. }
    | KeyImport::Stage { record, .. }
    | KeyImport::Put { record, .. }
    | KeyImport::Large { record, .. }) = &request
    else {
        return Err(malformed());
    };
    let key = Key::parse(&input::encode(&record.key))?;
    let skew = replica.shared.time.skew();
    let expires_at_ms = record.expires_at_ms.map(|at| skew.to_service(at));
    let record = Record { expires_at_ms, ..stored_record(record) };
    let import = Import { key: Space::User.key(&key.0), record, request };
    check(&import)?;
    check_support(&replica, &import)?;

    let retry = idempotent_request(&parts, &[b"import", &body])?;
    let action = Action::Run(Arc::new(import));
    let ack = AckLevel::Quorum;
    let write = single_key_write(&parts, ack, &key, action, retry)?;
    let call = Call::new(&replica, &parts);
    execute(WriteCall { call, ack, body: &|| body.clone(), render: &render }, write).await
}

fn malformed() -> Problem {
    input::invalid("the body is not a request of `quartet backup restore-into`")
}

fn check(import: &Import) -> Result<()> {
    let record = &import.record;
    input::check_value(&record.value)?;
    let content_type = record.content_type.as_deref().unwrap_or_default();
    let mut is_valid = content_type.len() <= MAX_NAME_BYTES && import.is_valid();
    if !is_header(record) {
        input::check_content_type(content_type)?;
        is_valid &= HeaderValue::from_bytes(content_type.as_bytes()).is_ok();
    }
    if is_valid { Ok(()) } else { Err(malformed()) }
}

/// Fails if the group cannot store what the request writes.
fn check_support(replica: &ReplicaHandle, import: &Import) -> Result<()> {
    let budget = replica.shared.config.base.limits.max_buffered_bytes;
    match &import.request {
        KeyImport::Compare { .. }
        | KeyImport::Large { step: LargeKeyStep::CompareElement { .. }, .. } => Ok(()),
        KeyImport::Large { .. } if !replica.shared.features.allows_parts() => {
            let detail = "cannot import a value above 4 MiB: a node runs 0.3.0; upgrade it";
            Err(Problem::new(Code::Conflict, detail))
        }
        KeyImport::Large { step: LargeKeyStep::Execute { bytes, .. }, .. }
            if *bytes as u64 > budget =>
        {
            let detail = format!("cannot import {bytes} bytes; raise limits.max_buffered_bytes");
            Err(Problem::new(Code::TooLarge, detail).with("max_bytes", budget))
        }
        _ if is_header(&import.record) => check_collection_support(replica),
        _ => Ok(()),
    }
}

fn check_collection_support(replica: &ReplicaHandle) -> Result<()> {
    let cause = if replica.tag().is_some() {
        "a sharded store cannot create them"
    } else if replica.shared.features.allows_elements() {
        return Ok(());
    } else {
        "a node runs 0.2.0 or earlier; upgrade it"
    };
    let detail = format!("cannot import a large Redis collection or a stream: {cause}");
    Err(Problem::new(Code::Conflict, detail))
}

fn render(_: Written, reply: &[u8]) -> Result<Bytes> {
    if reply == MALFORMED {
        return Err(malformed());
    }
    if reply == NO_UPLOAD {
        let detail = "the upload of the key has expired or was evicted; restore it again";
        return Err(Problem::new(Code::Conflict, detail));
    }
    Ok(Bytes::copy_from_slice(reply))
}
