//! The Election service.

use api::etcd::{
    Blob, CampaignRequest, CampaignResponse, HeaderOnly, Int, LeaderKey, LeaderRequest,
    LeaderResponse, ProclaimRequest, ResignRequest,
};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;

use super::super::App;
use super::EtcdError;
use super::convert::key_value;
use super::error::{self, GrpcCode};
use super::lock::SESSION_TTL_SECONDS;
use super::request_body::Message;
use super::require_leader::EtcdClient;
use super::response::Reply;
use crate::locks::election_observer::Observer;
use crate::locks::wait_queue::WaitLimit;
use crate::store::{
    Compare, Delete, Enqueue, KeyRange, LeaseId, Op, Operand, Put, Relation, Txn, waiter_keys,
};

const NO_LEADER: EtcdError = EtcdError::new(GrpcCode::Unknown, "election: no leader");
const NOT_LEADER: EtcdError = EtcdError::new(GrpcCode::Unknown, "election: not leader");
const NO_LEADER_FIELD: EtcdError =
    EtcdError::new(GrpcCode::Unknown, "\"leader\" field must be provided");

/// Waits until the client is the leader. An existing candidate gets the new value.
pub(super) async fn campaign(
    EtcdClient(app): EtcdClient,
    Message(request): Message<CampaignRequest>,
) -> Result<Reply<CampaignResponse>, EtcdError> {
    let CampaignRequest { name, lease, value } = request;
    let enqueue = Enqueue {
        name: name.0.clone(),
        value: value.0,
        lease: LeaseId(lease.0),
        ttl_seconds: SESSION_TTL_SECONDS,
        replace: true,
    };
    let waiter = app.wait_queue().acquire(None, enqueue, WaitLimit::Unlimited).await?.waiter;
    Ok(app.reply(CampaignResponse {
        // The header has the revision at which the candidate was enqueued.
        header: app.header(waiter.revision),
        leader: LeaderKey {
            name,
            key: Blob(waiter.key),
            rev: Int(waiter.token.0.cast_signed()),
            lease: Int(waiter.lease.0),
        },
    }))
}

pub(super) async fn proclaim(
    EtcdClient(app): EtcdClient,
    Message(request): Message<ProclaimRequest>,
) -> Result<Reply<HeaderOnly>, EtcdError> {
    let leader = request.leader.ok_or(NO_LEADER_FIELD)?;
    // Without a lease, the key keeps its current one.
    let lease = Some(LeaseId(leader.lease.0)).filter(|lease| *lease != LeaseId::NONE);
    let key = leader.key.0.clone();
    let put = Op::Put(Put { key, value: Some(request.value.0), lease, previous: false });
    let result = app.coordinator().txn(as_leader(&leader, put)?).await?;
    if !result.succeeded {
        return Err(NOT_LEADER);
    }
    Ok(app.reply(HeaderOnly { header: app.header(result.revision) }))
}

/// Resigns. This also succeeds for a client that is not the leader.
pub(super) async fn resign(
    EtcdClient(app): EtcdClient,
    Message(request): Message<ResignRequest>,
) -> Result<Reply<HeaderOnly>, EtcdError> {
    let leader = request.leader.ok_or(NO_LEADER_FIELD)?;
    let range = KeyRange::One(leader.key.0.clone());
    let delete = Op::Delete(Delete { range, previous: false });
    let result = app.coordinator().txn(as_leader(&leader, delete)?).await?;
    Ok(app.reply(HeaderOnly { header: app.header(result.revision) }))
}

/// Returns a transaction that runs `op` only if the key still belongs to this leader.
fn as_leader(leader: &LeaderKey, op: Op) -> Result<Txn, EtcdError> {
    if leader.key.0.is_empty() {
        return Err(error::EMPTY_KEY.as_unknown());
    }
    let is_leader = Compare {
        range: KeyRange::One(leader.key.0.clone()),
        relation: Relation::Equal,
        operand: Operand::Create(leader.rev.0),
    };
    Ok(Txn { compares: vec![is_leader], success: vec![op], failure: vec![] })
}

pub(super) async fn leader(
    EtcdClient(app): EtcdClient,
    Message(request): Message<LeaderRequest>,
) -> Result<Reply<LeaderResponse>, EtcdError> {
    let store = app.snapshot_to_read(&waiter_keys(&request.name.0)).await?;
    let candidates = store.mvcc.wait_queue(&request.name.0);
    let leader = candidates.first().ok_or(NO_LEADER)?;
    let header = app.header(store.revision());
    Ok(app.reply(LeaderResponse { header, kv: key_value(leader) }))
}

/// Streams the current leader, if there is one, then every new leader and proclaimed value.
pub(super) async fn observe(
    EtcdClient(app): EtcdClient,
    Message(request): Message<LeaderRequest>,
) -> Result<Response, EtcdError> {
    let observer = Observer::open(app.coordinator(), request.name.0).await?;
    let messages = stream::unfold((app.clone(), observer), async |(app, mut observer)| {
        Some((next_leader(&app, &mut observer).await, (app, observer)))
    });
    Ok(app.endless_stream(messages))
}

async fn next_leader(app: &App, observer: &mut Observer) -> Result<Bytes, EtcdError> {
    loop {
        let observed = app.draining().run_until_cancelled(observer.next()).await;
        let observed = observed.flatten().ok_or(error::STOPPED)?;
        // etcd sends nothing while there is no leader.
        if let Some(leader) = observed.leader {
            let header = app.header(observed.revision);
            return Ok(app.stream_message(&LeaderResponse { header, kv: key_value(&leader) }));
        }
    }
}
