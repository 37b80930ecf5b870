//! The KV service: range reads, puts, deletes, transactions and compaction.

use api::etcd::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderOnly, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};

use super::super::App;
use super::super::json_body::{self, JsonBody};
use super::grpc::body::ProtobufBody;
use super::protocol::Protocol;
use super::request_body::Message;
use super::require_leader::EtcdClient;
use super::response::Reply;
use super::{EtcdError, convert, grpc, streamed};
use crate::store::{Op, OpResult, Overlaps, RangeReads, Revision, Txn};

pub(super) async fn range(
    EtcdClient(app): EtcdClient,
    Message(request): Message<RangeRequest>,
) -> Result<Reply<RangeResponse>, EtcdError> {
    let serializable = request.serializable;
    let query = convert::range_query(request)?;
    crate::trace::read(&query.range);
    chassis::budget::mark_read_only();
    let store = app.read(serializable).await?;
    app.coordinator().may_read(&store, &query.range)?;
    app.coordinator().metrics().ranges.inc();
    let mut reads = RangeReads::deferring();
    let result = reads.read(&store.mvcc, &query)?;
    let header = app.header(result.revision);
    if reads.is_complete() && json_body::are_few(&result.records) && !omits_leases(&app, &reads) {
        return Ok(app.reply(convert::range_response(header, &result)));
    }
    if app.protocol == Protocol::Grpc {
        let body = measure(reads, move |reads| grpc::kv::range(header, result, reads)).await?;
        return Ok(Reply::grpc(&app, store.revision(), body));
    }
    let mut body = JsonBody::default();
    streamed::range(&mut body, header, result, &mut reads);
    Ok(Reply::json(&app, store.revision(), body))
}

pub(super) async fn put(
    EtcdClient(app): EtcdClient,
    Message(request): Message<PutRequest>,
) -> Result<Reply<PutResponse>, EtcdError> {
    let result = app.coordinator().txn(Txn::always(Op::Put(convert::put(request)?))).await?;
    let header = app.header(result.revision);
    let prev_kv = result.results.first().and_then(|result| match result {
        OpResult::Put { previous, .. } => previous.as_deref().map(convert::key_value),
        OpResult::Range(_) | OpResult::Delete { .. } | OpResult::Txn(_) => None,
    });
    Ok(app.reply(PutResponse { header, prev_kv }))
}

pub(super) async fn delete_range(
    EtcdClient(app): EtcdClient,
    Message(request): Message<DeleteRangeRequest>,
) -> Result<Reply<DeleteRangeResponse>, EtcdError> {
    let mut result =
        app.coordinator().txn(Txn::always(Op::Delete(convert::delete(request)?))).await?;
    let header = app.header(result.revision);
    let Some(OpResult::Delete { deleted, previous, .. }) = result.results.pop() else {
        unreachable!("a delete operation returns a delete result")
    };
    if app.protocol == Protocol::Grpc {
        return Ok(Reply::grpc(
            &app,
            result.revision,
            grpc::kv::delete(header, deleted, previous)?,
        ));
    }
    let mut body = JsonBody::default();
    streamed::delete(&mut body, header, deleted, previous);
    Ok(Reply::json(&app, result.revision, body))
}

pub(super) async fn txn(
    EtcdClient(app): EtcdClient,
    Message(request): Message<TxnRequest>,
) -> Result<Reply<TxnResponse>, EtcdError> {
    let serializable = request.is_serializable();
    let txn = convert::txn(request, app.max_txn_ops())?;
    txn.check_overlaps(Overlaps::AsInEtcd)?;
    if txn.is_read_only() {
        chassis::budget::mark_read_only();
    }
    let (result, mut reads) = if serializable && txn.is_read_only() {
        let store = app.read(serializable).await?;
        app.coordinator().check_txn(&store, &txn)?;
        let mut reads = RangeReads::deferring();
        (store.read_with(&txn, &mut reads)?, reads)
    } else {
        app.coordinator().once(None).txn_deferring(txn).await?
    };
    let header = app.header(result.revision);
    let revision = result.revision;
    if json_body::is_small(&result, &reads) && !omits_leases(&app, &reads) {
        return Ok(app.reply(convert::txn_response(header, &result)));
    }
    if app.protocol == Protocol::Grpc {
        let body = measure(reads, move |reads| grpc::kv::txn(header, result, reads)).await?;
        return Ok(Reply::grpc(&app, revision, body));
    }
    let mut body = JsonBody::default();
    streamed::txn(&mut body, header, result, &mut reads);
    Ok(Reply::json(&app, revision, body))
}

/// Returns true if the response must be built by [`grpc::kv`], which omits some leases.
fn omits_leases(app: &App, reads: &RangeReads) -> bool {
    app.protocol == Protocol::Grpc && reads.has_key_listing()
}

/// Builds a large gRPC response. Measuring deferred reads may scan the whole store, so that runs on
/// a blocking thread.
async fn measure(
    mut reads: RangeReads,
    build: impl FnOnce(&mut RangeReads) -> Result<ProtobufBody, EtcdError> + Send + 'static,
) -> Result<ProtobufBody, EtcdError> {
    if reads.is_complete() {
        return build(&mut reads);
    }
    let built = runtime::spawn_blocking("build_response", move || build(&mut reads)).await;
    built.map_err(|error| EtcdError::internal(&error))?
}

pub(super) async fn compaction(
    EtcdClient(app): EtcdClient,
    Message(request): Message<CompactionRequest>,
) -> Result<Reply<HeaderOnly>, EtcdError> {
    let Ok(revision) = u64::try_from(request.revision.0) else {
        return Err(app.coordinator().reject_compaction().await.into());
    };
    app.coordinator().compact(Revision(revision)).await?;
    Ok(app.reply(HeaderOnly { header: app.header_now().await }))
}
