//! The Maintenance service: status, alarms, hashes, backups and leadership transfer.

use api::etcd::{
    Alarm, AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, Blob, DowngradeAction,
    DowngradeRequest, Empty, Enum, HashKvRequest, HashKvResponse, HashResponse, Int,
    MoveLeaderRequest, SnapshotResponse, StatusResponse, Uint,
};
use axum::Extension;
use axum::body::Body;
use axum::extract::RawQuery;
use axum::response::Response;
use consensus::{NodeId, RoleName};
use futures_util::TryStreamExt as _;
use raft_node::MemberRequest;

use super::super::{App, ETCD_VERSION, audit, snapshot};
use super::error::GrpcCode;
use super::protocol::Protocol;
use super::request_body::{Message, NoMessage};
use super::require_leader::EtcdClient;
use super::response::{Reply, success};
use super::{EtcdError, convert, credentials, error, grpc};
use crate::backup::{BackupStartError, Padding};
use crate::store::{AlarmKind, Snapshot, Store};

pub(super) async fn status(
    EtcdClient(app): EtcdClient,
    _: NoMessage,
) -> Result<Reply<StatusResponse>, EtcdError> {
    credentials::require_for_grpc(&app).await?;
    let store = app.read(true).await?;
    let applied = app.coordinator().applied_index();
    let group = app.coordinator().status().await?;
    let size = Int(store.charged_bytes().cast_signed());
    let leader = app.coordinator().leader();
    let mut errors = Vec::new();
    if leader == 0 {
        errors.push(error::NO_LEADER.message.into_owned());
    }
    errors.extend(alarms(&app, &store, Alarm::None).iter().map(AlarmMember::to_string));
    Ok(app.reply(StatusResponse {
        header: app.header(store.revision()),
        version: ETCD_VERSION.to_owned(),
        db_size: size,
        leader: Uint(leader),
        raft_index: Uint(group.commit.0.max(applied)),
        raft_term: Uint(app.coordinator().term()),
        raft_applied_index: Uint(applied),
        errors,
        db_size_in_use: size,
        is_learner: group.role == RoleName::Learner,
    }))
}

pub(super) async fn alarm(
    EtcdClient(app): EtcdClient,
    Message(request): Message<AlarmRequest>,
) -> Result<(Option<Extension<audit::ReadOnly>>, Reply<AlarmResponse>), EtcdError> {
    let member = request.member_id.0;
    let alarm = request.alarm.0;
    let requested = AlarmMember { member_id: Uint(member), alarm: Enum(alarm) };
    let listed = match (request.action.0, convert::alarm_kind(alarm)) {
        (AlarmAction::Get, _) => {
            credentials::require_for_grpc(&app).await?;
            None
        }
        (AlarmAction::Activate, Some(kind)) => {
            app.coordinator().set_alarm(member, kind, true).await?;
            Some(vec![requested])
        }
        (AlarmAction::Deactivate, Some(kind)) => {
            let changed = app.coordinator().set_alarm(member, kind, false).await?;
            Some(if changed { vec![requested] } else { Vec::new() })
        }
        // The type `NONE` changes nothing.
        (AlarmAction::Activate | AlarmAction::Deactivate, None) => {
            if app.protocol == Protocol::Grpc {
                admin_snapshot(&app).await?;
            }
            Some(Vec::new())
        }
    };
    if let Some(alarms) = listed {
        return Ok((None, app.reply(AlarmResponse { header: app.header_now().await, alarms })));
    }
    let store = app.coordinator().snapshot().await?;
    let alarms = alarms(&app, &store, alarm);
    let listed = app.reply(AlarmResponse { header: app.header(store.revision()), alarms });
    Ok((Some(Extension(audit::ReadOnly)), listed))
}

/// Returns the active alarms, including this node's automatic NOSPACE. `Alarm::None` lists every
/// kind.
fn alarms(app: &App, store: &Store, filter: Alarm) -> Vec<AlarmMember> {
    let automatic = (store.is_out_of_space() && !store.has_alarm(AlarmKind::NoSpace))
        .then(|| (app.member_id(), AlarmKind::NoSpace));
    store
        .alarms()
        .chain(automatic)
        .map(|(member, kind)| AlarmMember {
            member_id: Uint(member),
            alarm: Enum(convert::alarm(kind)),
        })
        .filter(|member| filter == Alarm::None || filter == member.alarm.0)
        .collect()
}

/// Does nothing, because the store does not fragment.
pub(super) async fn defragment(
    EtcdClient(app): EtcdClient,
    _: NoMessage,
) -> Result<Reply<Empty>, EtcdError> {
    admin_snapshot(&app).await?;
    Ok(app.reply(Empty {}))
}

/// Returns a linearizable snapshot if the caller is an administrator.
pub(super) async fn admin_snapshot(app: &App) -> Result<Snapshot, EtcdError> {
    let store = app.coordinator().snapshot().await?;
    app.coordinator().may_administer(&store)?;
    Ok(store)
}

pub(super) async fn hash(
    EtcdClient(app): EtcdClient,
    _: NoMessage,
) -> Result<Reply<HashResponse>, EtcdError> {
    let store = admin_snapshot(&app).await?;
    let header = app.header(store.revision());
    let hash = runtime::spawn_blocking("hash_store", move || store.digest())
        .await
        .map_err(|error| EtcdError::internal(&error))?;
    Ok(app.reply(HashResponse { header, hash }))
}

pub(super) async fn hash_kv(
    EtcdClient(app): EtcdClient,
    Message(request): Message<HashKvRequest>,
) -> Result<Reply<HashKvResponse>, EtcdError> {
    let store = admin_snapshot(&app).await?;
    let header = app.header(store.revision());
    let revision = convert::revision(request.revision);
    let compact_revision = Int(store.last_compaction().map_or(-1, |at| at.0.cast_signed()));
    let hashed = runtime::spawn_blocking("hash_keys", move || store.mvcc.keys_hash(revision))
        .await
        .map_err(|error| EtcdError::internal(&error))??;
    Ok(app.reply(HashKvResponse {
        header,
        hash: hashed.hash,
        compact_revision,
        hash_revision: Int(hashed.revision.0.cast_signed()),
    }))
}

/// Streams a backup for `quartet-coordinator restore`. Unlike etcd, which returns any member's
/// local state, it needs a quorum unless the query has `stale=true`.
pub(super) async fn snapshot(
    EtcdClient(app): EtcdClient,
    RawQuery(query): RawQuery,
    _: NoMessage,
) -> Result<Response, EtcdError> {
    let padding = match app.protocol {
        Protocol::Json => Padding::None,
        Protocol::Grpc => Padding::Aligned,
    };
    let started = snapshot::start(&app, snapshot::freshness(query.as_deref())?, padding).await;
    let backup = started.map_err(|cause| match cause {
        BackupStartError::TooMany => error::TOO_MANY_REQUESTS,
        BackupStartError::NotCaughtUp | BackupStartError::NoData => {
            let text = format!("{}: {cause}", error::NO_LEADER.message);
            EtcdError::with_text(error::NO_LEADER.code, text)
        }
        BackupStartError::Coordinator(failure) => failure.into(),
        BackupStartError::Failed(_) | BackupStartError::Log(_) => EtcdError::internal(&cause),
    })?;
    let encoder = app.clone();
    let messages = snapshot::chunks(&app, backup).map_ok(move |part| {
        let remaining_bytes = Uint(part.remaining);
        let blob = Blob(part.bytes);
        encoder.stream_message(&SnapshotResponse { remaining_bytes, blob })
    });
    // An interrupted JSON stream is aborted, because clients may not look for an error message.
    Ok(match app.protocol {
        Protocol::Json => success(Body::from_stream(messages)),
        Protocol::Grpc => grpc::streaming(
            messages.map_err(|cause| EtcdError::with_text(GrpcCode::Unavailable, cause)),
        ),
    })
}

pub(super) async fn transfer_leadership(
    EtcdClient(app): EtcdClient,
    Message(request): Message<MoveLeaderRequest>,
) -> Result<Reply<Empty>, EtcdError> {
    admin_snapshot(&app).await?;
    let to = NodeId(request.target_id.0);
    app.members().change(&MemberRequest::Transfer { to }).await?;
    Ok(app.reply(Empty {}))
}

/// Always fails, because there is no older format to downgrade to.
pub(super) async fn downgrade(
    EtcdClient(app): EtcdClient,
    Message(request): Message<DowngradeRequest>,
) -> Result<Reply<Empty>, EtcdError> {
    admin_snapshot(&app).await?;
    if request.action.0 == DowngradeAction::Cancel {
        return Err(error::NO_DOWNGRADE);
    }
    let parts: Option<Vec<u32>> =
        request.version.split('.').map(|part| part.parse().ok()).collect();
    Err(match parts.as_deref() {
        Some([3, 4] | [3, 4, 0]) => error::NOT_CAPABLE,
        Some([_, _] | [_, _, _]) => error::WRONG_TARGET,
        _ => error::BAD_VERSION,
    })
}
