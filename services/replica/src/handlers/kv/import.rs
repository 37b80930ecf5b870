//! `POST /v1/import`: writes or compares one key of an archive.

use std::sync::Arc;

use api::problem::Code;
use api::replica::{AckLevel, MAX_NAME_BYTES, Written};
use archive::extract::{BATCH_LEN, KeyImport};
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use chassis::extract::Body;
use chassis::problem::Problem;
use http::HeaderValue;
use http::request::Parts;
use redis::elements::{CollectionId, is_header};
use replication::command::{Record, Space};

use super::write::{WriteCall, execute, idempotent_request, single_key_write};
use crate::archiving::import::{Import, NO_UPLOAD, stored_record};
use crate::handlers::Result;
use crate::handlers::archive::ArchiveFrames;
use crate::handlers::input::{self, Call, Key};
use crate::handlers::openapi::{ConditionProblem, WriteHeaders, WriteProblems};
use crate::replica::ReplicaHandle;
use crate::write::Action;

/// No subkey is that long. The engine panics at a key of 64 KiB.
const MAX_SUBKEY_BYTES: usize = 4096;
const MAX_UPLOAD_ID_BYTES: usize = 64;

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
    | KeyImport::Put { record, .. }) = &request
    else {
        return Err(malformed());
    };
    let key = Key::parse(&input::encode(&record.key))?;
    let skew = replica.shared.time.skew();
    let expires_at_ms = record.expires_at_ms.map(|at| skew.to_service(at));
    let record = Record { expires_at_ms, ..stored_record(record) };
    check(&request, &record)?;
    if is_header(&record) && !matches!(request, KeyImport::Compare { .. }) {
        check_collection_support(&replica)?;
    }

    let retry = idempotent_request(&parts, &[b"import", &body])?;
    let action = Action::Run(Arc::new(Import { key: Space::User.key(&key.0), record, request }));
    let ack = AckLevel::Quorum;
    let write = single_key_write(&parts, ack, &key, action, retry)?;
    let call = Call::new(&replica, &parts);
    execute(WriteCall { call, ack, body: &|| body.clone(), render: &render }, write).await
}

fn malformed() -> Problem {
    input::invalid("the body is not a request of `quartet backup restore-into`")
}

fn check(request: &KeyImport, record: &Record) -> Result<()> {
    input::check_value(&record.value)?;
    let content_type = record.content_type.as_deref().unwrap_or_default();
    let mut is_valid = content_type.len() <= MAX_NAME_BYTES;
    if is_header(record) {
        is_valid &= CollectionId::FIRST.assign_to(&record.value).is_some();
    } else {
        input::check_content_type(content_type)?;
        is_valid &= HeaderValue::from_str(content_type).is_ok();
    }
    if let KeyImport::Compare { elements, .. } | KeyImport::Stage { elements, .. } = request {
        is_valid &= elements.len() <= BATCH_LEN;
        is_valid &= elements.iter().all(|(key, _)| (1..=MAX_SUBKEY_BYTES).contains(&key.len()));
    }
    let has_id = CollectionId::of_header(record).is_some();
    is_valid &= match request {
        KeyImport::Stage { upload, .. } | KeyImport::Put { upload: Some(upload), .. } => {
            has_id && upload.len() <= MAX_UPLOAD_ID_BYTES
        }
        KeyImport::Put { upload: None, .. } => !has_id,
        _ => true,
    };
    if is_valid { Ok(()) } else { Err(malformed()) }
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
    if reply == NO_UPLOAD {
        let detail = "the upload of the collection has expired or was evicted; restore it again";
        return Err(Problem::new(Code::Conflict, detail));
    }
    Ok(Bytes::copy_from_slice(reply))
}
